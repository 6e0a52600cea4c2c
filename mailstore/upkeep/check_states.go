package upkeep

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/states"
)

// Report is the result of a check of a node's stores.
type Report struct {
	// Problems has a sentence for each inconsistency, and Repaired one for each repair.
	Problems, Repaired []string
	// These count what was checked. Bodies leaves out the offloaded ones.
	Accounts, Mailboxes, Messages, Bodies uint64
	// MissingObjects counts the offloaded bodies that the sweeps have not found.
	OffloadedBodies, MissingObjects uint64
	// Dead is set only by Runner.CheckErased.
	Dead []DeadPart
}

// CheckStates runs the consistency check of every machine, and checks every body they refer to.
func CheckStates(ctx context.Context, s *states.Set, bodies *BodyCheck) (*Report, error) {
	problems, err := checkRows(ctx, s)
	if err != nil {
		return nil, err
	}
	out := &Report{Problems: problems}
	mail := s.ListMail()
	accounts, err := listOpenAccounts(s)
	if err != nil {
		return nil, err
	}
	for g, m := range mail {
		if err := bodies.checkGroup(ctx, g, m, out); err != nil {
			return nil, err
		}
	}
	for _, a := range accounts {
		m, ok := mail[a.Group]
		if !ok {
			continue
		}
		r := m.Read()
		err := countAccount(r, a, out)
		if err := errors.Join(err, r.Close()); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// listOpenAccounts returns the accounts that are active or suspended.
func listOpenAccounts(s *states.Set) ([]directory.AccountRow, error) {
	var accounts []directory.AccountRow
	r := s.Directory().Read()
	err := r.Accounts(func(a *directory.AccountRow) error {
		status := lookup.Status(a.Status)
		if status == lookup.Active || status == lookup.Suspended {
			accounts = append(accounts, *a)
		}
		return nil
	})
	return accounts, errors.Join(err, r.Close())
}

// countAccount adds an account's mailboxes and messages to a check result, or else the problem that
// its mail group lacks it.
func countAccount(r *state.Reader, a directory.AccountRow, out *Report) error {
	row, found, err := r.Account(a.ID)
	if err != nil {
		return err
	}
	boxes, err := r.Mailboxes(a.ID)
	if err != nil {
		return err
	}
	if !found {
		out.Problems = append(out.Problems, fmt.Sprintf("group %s: account %s is not in its mail group", a.Group, a.ID))
		return nil
	}
	out.Accounts++
	out.Mailboxes += uint64(len(boxes))
	out.Messages += row.UsedMessages
	return nil
}

// CountOffloaded adds the offloaded bodies and their missing objects to a check result.
func CountOffloaded(s *states.Set, ring *keyring.Ring, out *Report) error {
	records := lookup.New(lookup.Config{Ring: ring, Directory: s.Directory()})
	for g, m := range s.ListMail() {
		offloaded, missing, err := offload.CountBodies(records, g, m)
		if err != nil {
			return err
		}
		out.OffloadedBodies += offloaded
		out.MissingObjects += missing
	}
	return nil
}

// CheckIndex adds the problems of the search index to a check result. With read, it
// reads the whole index; with mail, it compares the index with the messages.
func CheckIndex(ctx context.Context, s *states.Set, x *search.Index, ring *keyring.Ring, mail search.Mail, read bool, out *Report) error {
	r := s.Directory().Read()
	err := r.Accounts(func(row *directory.AccountRow) error {
		if len(row.WrappedKeys) == 0 {
			return nil // shredded: any remains of its index are unreadable
		}
		keys, err := ring.UnwrapAccount(uint64(row.ID), row.WrappedKeys)
		if err != nil {
			return err
		}
		var m search.MailAccount
		if mail != nil {
			m, err = mail.Account(ctx, row.ID)
			if errors.Is(err, mailstore.ErrNoAccount) {
				return nil // its mail is locked: it has no index
			}
			if err != nil {
				return err
			}
		}
		return x.Verify(ctx, row.ID, keys, read, m, func(what string) { out.Problems = append(out.Problems, what) })
	})
	return errors.Join(err, r.Close())
}

// lateBody is how long a check waits for a body. A running node may apply an entry while
// its body is still in transit or waits for a sync.
const lateBody = 5 * time.Second

// BodyCheck checks the bodies that a state refers to.
type BodyCheck struct {
	Bodies *body.Store
	Live   body.Liveness
	Read   bool // verify the bytes, too
	Wait   bool // for late bodies; cleared when one does not arrive
}

// checkBody describes any problem with a body that the state referenced when the check
// began.
func (c *BodyCheck) checkBody(ctx context.Context, g cluster.GroupID, id cluster.BodyID) (what string, err error) {
	deadline := time.Now().Add(lateBody)
	for {
		isHere := c.Bodies.Has(g, id)
		what = "is missing"
		if isHere {
			what = c.readBody(ctx, g, id)
		}
		if what == "" {
			return "", nil
		}
		wanted, err := c.Live.Referenced(g, id)
		if err != nil {
			return "", err
		}
		if !wanted { // it was deleted during the check, and is not lost
			return "", nil
		}
		if !time.Now().Before(deadline) {
			c.Wait = false
		}
		if isHere || !c.Wait {
			return what, nil
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// readBody describes why a body cannot be read. It returns "" if it can, or if Read is not set.
func (c *BodyCheck) readBody(ctx context.Context, g cluster.GroupID, id cluster.BodyID) string {
	if !c.Read {
		return ""
	}
	if err := c.Bodies.Verify(ctx, g, id); err != nil {
		return fmt.Sprintf("cannot be read: %v", err)
	}
	return ""
}

// checkGroup counts the bodies of a group in a check result, and adds their problems.
func (c *BodyCheck) checkGroup(ctx context.Context, g cluster.GroupID, m *state.Mail, out *Report) error {
	for ref, err := range m.BodiesAfter(cluster.BodyID{}) {
		if err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		out.Bodies++
		what, err := c.checkBody(ctx, g, ref.ID)
		if err != nil {
			return err
		}
		if what != "" {
			out.Problems = append(out.Problems, fmt.Sprintf("group %s: body %s %s", g, ref.ID, what))
		}
	}
	return nil
}
