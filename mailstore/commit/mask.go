package commit

import (
	"context"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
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
	if len(clean) == 0 {
		clean = nil // an empty record
	}
	return ChangeAccountRecord(ctx, w, id, lookup.RecordMask, func(mask *[]string) error {
		*mask = clean
		return nil
	})
}
