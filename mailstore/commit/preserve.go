package commit

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
)

// copyPreservation begins or ends an account's preservation in its mail group, as the directory has
// it, because apply reads only its own group (R15). It confirms a preservation that the group has
// already, which voids any end that is still on its way.
func (w *Writer) copyPreservation(ctx context.Context, row *directory.AccountRow) error {
	for {
		copied, err := w.readPreservation(ctx, row)
		if err != nil {
			return err
		}
		if !row.Preserved && !copied.Active {
			return nil
		}
		// The directory is read after the mail group, so it is at least as new as the version.
		if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
			return err
		}
		current, _, err := w.readAccountRow(row.ID)
		if err != nil {
			return err
		}
		c := &commandpb.SetPreserved{Account: uint64(row.ID), Preserved: current.Preserved, Version: copied.Version}
		cmd := &commandpb.Command{Op: &commandpb.Command_SetPreserved{SetPreserved: c}}
		_, err = w.propose(ctx, row.Group, NewOp(), cmd, nil)
		if !errors.Is(err, mailstore.ErrConflict) {
			w.Wake() // there may be something to purge
			return err
		}
	}
}

// readPreservation reads an account's preservation in its mail group, after a read index.
func (w *Writer) readPreservation(ctx context.Context, row *directory.AccountRow) (state.PreservationRow, error) {
	if err := w.cfg.Lookup.Sync(ctx, row.Group); err != nil {
		return state.PreservationRow{}, err
	}
	m, ok := w.cfg.States.Mail(row.Group)
	if !ok {
		return state.PreservationRow{}, fmt.Errorf("%w: group %v is not on this node", cluster.ErrUnavailable, row.Group)
	}
	r := m.Read()
	copied, err := r.Preservation(row.ID)
	return copied, errors.Join(err, r.Close())
}

// FinishPurges does the work that the driver has left in an account's mail group. Afterwards, all that
// the account had deleted before the call is either recoverable, preserved or gone.
func (w *Writer) FinishPurges(ctx context.Context, a *lookup.Account) error {
	cmd := &commandpb.Command{Op: &commandpb.Command_Purge{Purge: &commandpb.Purge{Limit: purgeLimit}}}
	return w.proposeUntilDone(ctx, a, cmd, func(*commandpb.Result) {})
}
