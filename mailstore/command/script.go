package command

import pb "altmail.se/altmail/mailstore/command/commandpb"

// The bounds of a Sieve script's sealed name and text, in bytes.
const (
	maxScriptName = 1 << 10
	maxScriptText = 501 << 10
)

func checkScriptCommand(c *pb.Command) error {
	if p := c.GetPutScript(); p != nil {
		if err := checkScriptName(p.Hash, p.Name); err != nil {
			return err
		}
		if err := checkLength("text id", p.TextId, idLen); err != nil {
			return err
		}
		return checkBetween("script", len(p.Text), 1, maxScriptText)
	}
	o := c.GetChangeScript()
	switch o.GetAction() {
	case pb.ChangeScript_ACTIVATE:
		if len(o.Hash) == 0 {
			return nil
		}
	case pb.ChangeScript_RENAME:
		if err := checkScriptName(o.NewHash, o.NewName); err != nil {
			return err
		}
	case pb.ChangeScript_DELETE:
	default:
		return invalidError("action")
	}
	return checkLength("script hash", o.Hash, idLen)
}

func checkScriptName(hash, sealed []byte) error {
	if err := checkLength("script hash", hash, idLen); err != nil {
		return err
	}
	return checkBetween("script name", len(sealed), 1, maxScriptName)
}
