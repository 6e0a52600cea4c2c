package command

import pb "altmail.se/altmail/mailstore/command/commandpb"

// The bounds of a Sieve script's sealed name and text, in bytes.
const (
	maxScriptName = 1 << 10
	maxScriptText = 501 << 10
)

func checkScriptCommand(c *pb.Command) error {
	if p := c.GetPutScript(); p != nil {
		return firstError(scriptName(p.Hash, p.Name), checkLength("text id", p.TextId, 16), checkBetween("script", len(p.Text), 1, maxScriptText))
	}
	o := c.GetChangeScript()
	switch o.GetAction() {
	case pb.ChangeScript_ACTIVATE:
		if len(o.Hash) == 0 {
			return nil
		}
	case pb.ChangeScript_RENAME:
		if err := scriptName(o.NewHash, o.NewName); err != nil {
			return err
		}
	case pb.ChangeScript_DELETE:
	default:
		return invalidError("action")
	}
	return checkLength("script hash", o.Hash, 16)
}

func scriptName(hash, sealed []byte) error {
	return firstError(checkLength("script hash", hash, 16), checkBetween("script name", len(sealed), 1, maxScriptName))
}
