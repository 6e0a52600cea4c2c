package commit

import (
	"context"
	"errors"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state/directory"
)

// recordResealed names the cluster's record that holds the root key epoch up to which mail has
// been resealed after thefts.
const recordResealed = "mail/resealed"

// ResealAfterTheft reseals mail once the accounts have keys that a stolen node never had.
// Otherwise the thief's keys would open mail received between theft and eviction. It
// is for the directory's leader; after an interruption it starts over and skips finished
// messages.
func (r *Driver) ResealAfterTheft(ctx context.Context) error {
	rd := r.writer.cfg.Directory.Read()
	rows, err := rd.Roots()
	if err := errors.Join(err, rd.Close()); err != nil {
		return err
	}
	newest := uint64(0)
	for i := range rows {
		if !rows[i].Stolen {
			continue
		}
		if rows[i].State != directory.RootDestroyed {
			return nil // accounts are still getting their keys
		}
		newest = max(newest, uint64(rows[i].Epoch))
	}
	if newest == 0 {
		return nil
	}
	upTo, err := lookup.ReadRecord[uint64](r.writer.cfg.Lookup, recordResealed)
	if err != nil {
		return err
	}
	if upTo >= newest {
		return nil
	}
	n, err := r.resealAll(ctx)
	if err != nil {
		return err
	}
	if err := SetRecord(ctx, r.writer, recordResealed, newest); err != nil {
		return err
	}
	r.writer.cfg.Logger.Info("re-encrypted mail with keys that the stolen node does not have", "messages", n)
	return nil
}

// resealAll calls ResealMail for every unlocked account. A locked account opens only
// with its user's password.
func (r *Driver) resealAll(ctx context.Context) (n int, err error) {
	var ids []mailstore.AccountID
	rd := r.writer.cfg.Directory.Read()
	err = rd.Accounts(func(row *directory.AccountRow) error {
		if s := lookup.Status(row.Status); s == lookup.Active || s == lookup.Suspended {
			ids = append(ids, row.ID)
		}
		return nil
	})
	if err := errors.Join(err, rd.Close()); err != nil {
		return 0, err
	}
	accounts := job.NewBatch(ctx, "account", accountLimit)
	for _, id := range ids {
		accounts.Do(id, func(ctx context.Context) error {
			resealed, err := r.resealAccount(ctx, id)
			n += resealed
			if errors.Is(err, mailstore.ErrNoAccount) {
				return nil
			}
			return err
		})
	}
	return n, accounts.Err()
}

// resealAccount calls ResealMail for an account, unless it is locked.
func (r *Driver) resealAccount(ctx context.Context, id mailstore.AccountID) (int, error) {
	a, err := r.writer.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return 0, err
	}
	if a.Locked() {
		return 0, nil
	}
	return r.writer.ResealMail(ctx, a)
}
