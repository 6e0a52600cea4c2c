package offline

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/states"
)

// Unreadable lists the accounts with mail that the keys in the directory do not open, by address,
// or by id if the address cannot be read either.
//
// A lock, an unlock and a theft give an account new keys, and then reseal its mail. The directory
// can be from before that and the mail group from after it: a survivor's replicas lag independently,
// and a restore to a time cuts each log by the clock of its own leader.
type Unreadable []string

// Describe returns a sentence without a full stop for the operator.
func (u Unreadable) Describe() string {
	return "the directory lacks keys of these accounts, so some of their mail cannot be read: " + strings.Join(u, ", ")
}

func listUnreadable(ctx context.Context, ring *keyring.Ring, s *states.Set) (Unreadable, error) {
	reader := restore.NewLookup(ring, s, nil)
	queued := map[mailstore.AccountID]bool{}
	for _, g := range s.ListMailGroups() {
		accounts, err := reader.FindQueuedWithoutKeys(ctx, g)
		if err != nil {
			return nil, fmt.Errorf("check the keys of the queue of group %v: %w", g, err)
		}
		maps.Copy(queued, accounts)
	}
	found := Unreadable{}
	r := s.Directory().Read()
	err := r.Accounts(func(row *directory.AccountRow) error {
		_, isHeld := s.Mail(row.Group)
		if !isHeld || lookup.Status(row.Status) >= lookup.Closing {
			return nil
		}
		a, err := reader.Open(ctx, row.ID)
		if err != nil { // one damaged account must not keep all others from being restored
			found = append(found, row.ID.String())
			return ctx.Err()
		}
		v := a.Read()
		defer v.Close()
		lacksKeys, err := v.LacksKeys()
		isDamaged := errors.Is(err, machine.ErrCorrupt)
		if err != nil && !isDamaged {
			return fmt.Errorf("check the keys of account %v: %w", row.ID, err)
		}
		if lacksKeys || isDamaged || queued[row.ID] {
			found = append(found, a.Address())
		}
		return ctx.Err()
	})
	return found, errors.Join(err, r.Close())
}
