package commit

import (
	"context"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
)

// SetMask sets the IMAP capabilities to hide from an account's clients, starting with
// their next login. A "+" prefix enables a capability that is off by default. An empty
// list removes the mask. Errors are mailstore.ErrBadName, ErrLimit, ErrNoAccount and
// those of cluster.
func (w *Writer) SetMask(ctx context.Context, id mailstore.AccountID, caps []string) error {
	clean, err := lookup.CleanMask(caps)
	if err != nil {
		return err
	}
	a, err := w.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	name := rowseal.MaskSetting(a.ID())
	sealed := a.Keys().SealMask(name, clean)
	_, err = w.proposeToDirectory(ctx, &commandpb.Command{Op: &commandpb.Command_PutSetting{PutSetting: &commandpb.PutSetting{Name: name, Value: sealed}}})
	return err
}
