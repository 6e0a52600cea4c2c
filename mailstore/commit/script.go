package commit

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

// ErrScriptActive means that the active script cannot be deleted (RFC 5804 section
// 2.10).
var ErrScriptActive = errors.New("the script is active")

// PutScript stores a Sieve script, or a new version of one. It does not check the text.
// Errors are lookup.ErrScriptName, mailstore.ErrTooBig (this script), ErrLimit (their
// number), ErrOverQuota (their total size) and those of cluster.
func (w *Writer) PutScript(ctx context.Context, a *lookup.Account, name string, src []byte) error {
	if err := lookup.CheckScriptName(name); err != nil {
		return err
	}
	if len(src) > lookup.MaxScriptSize {
		return fmt.Errorf("%w: a script has at most %d bytes", mailstore.ErrTooBig, lookup.MaxScriptSize)
	}
	var id mailstore.Hash
	fillRandom(id[:])
	n := a.Keys().SealScriptName(name)
	c := &commandpb.PutScript{
		Account: uint64(a.ID()),
		Hash:    n.Hash[:],
		Name:    n.Sealed,
		TextId:  id[:],
		Text:    a.Keys().SealScript(id, src),
	}
	return w.proposeScript(ctx, a, &commandpb.Command{Op: &commandpb.Command_PutScript{PutScript: c}})
}

// ActivateScript makes a script the active one, or none if name is empty. A missing
// script is lookup.ErrNoScript.
func (w *Writer) ActivateScript(ctx context.Context, a *lookup.Account, name string) error {
	c := &commandpb.ChangeScript{Action: commandpb.ChangeScript_ACTIVATE}
	if name != "" {
		c.Hash = hashScriptName(a, name)
	}
	return w.changeScript(ctx, a, c)
}

// RenameScript renames a script, which keeps its versions and stays active if it is.
// Errors are lookup.ErrNoScript, ErrScriptName and mailstore.ErrExists.
func (w *Writer) RenameScript(ctx context.Context, a *lookup.Account, from, to string) error {
	if err := lookup.CheckScriptName(to); err != nil {
		return err
	}
	n := a.Keys().SealScriptName(to)
	return w.changeScript(ctx, a, &commandpb.ChangeScript{
		Action:  commandpb.ChangeScript_RENAME,
		Hash:    hashScriptName(a, from),
		NewHash: n.Hash[:],
		NewName: n.Sealed,
	})
}

// DeleteScript deletes a script with all its versions. Errors are lookup.ErrNoScript and
// ErrScriptActive.
func (w *Writer) DeleteScript(ctx context.Context, a *lookup.Account, name string) error {
	return w.changeScript(ctx, a, &commandpb.ChangeScript{
		Action: commandpb.ChangeScript_DELETE,
		Hash:   hashScriptName(a, name),
	})
}

func hashScriptName(a *lookup.Account, name string) []byte {
	h := a.Keys().ScriptHash(name)
	return h[:]
}

func (w *Writer) changeScript(ctx context.Context, a *lookup.Account, c *commandpb.ChangeScript) error {
	c.Account = uint64(a.ID())
	return w.proposeScript(ctx, a, &commandpb.Command{Op: &commandpb.Command_ChangeScript{ChangeScript: c}})
}

func (w *Writer) proposeScript(ctx context.Context, a *lookup.Account, c *commandpb.Command) error {
	if _, shared := a.Actor(); shared {
		return mailstore.ErrNotPermitted
	}
	// A script that a thief has left can always be turned off.
	change := c.GetChangeScript()
	turnsOff := change.GetAction() == commandpb.ChangeScript_ACTIVATE && change.GetHash() == nil
	if err := a.CheckWritable(); err != nil && !turnsOff {
		return err
	}
	_, err := w.propose(ctx, a.Group(), NewOp(), c, nil)
	switch {
	case errors.Is(err, ErrNoSuch):
		return lookup.ErrNoScript
	case errors.Is(err, mailstore.ErrConflict):
		return ErrScriptActive
	}
	return err
}
