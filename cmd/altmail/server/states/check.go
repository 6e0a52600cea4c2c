package states

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
)

// Check runs the consistency check of every machine, and checks every body they refer to.
func (s *Set) Check(ctx context.Context, bodies *BodyCheck) (*adminpb.CheckResponse, error) {
	problems, err := s.CheckRows(ctx)
	if err != nil {
		return nil, err
	}
	out, dir, mail := &adminpb.CheckResponse{Problems: problems}, s.Directory(), s.listMail()
	var accounts []directory.AccountRow
	rd := dir.Read()
	err = rd.Accounts(func(a *directory.AccountRow) error {
		accounts = append(accounts, *a)
		return nil
	})
	if err := errors.Join(err, rd.Close()); err != nil {
		return nil, err
	}
	for g, m := range mail {
		for ref, err := range m.BodiesAfter(cluster.BodyID{}) {
			if err != nil {
				return nil, err
			}
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			out.Bodies++
			what, err := bodies.checkBody(ctx, g, ref.ID)
			if err != nil {
				return nil, err
			}
			if what != "" {
				out.Problems = append(out.Problems, fmt.Sprintf("group %s: body %s %s", g, ref.ID, what))
			}
		}
	}
	for _, a := range accounts {
		if st := lookup.Status(a.Status); st != lookup.Active && st != lookup.Suspended {
			continue
		}
		m, ok := mail[a.Group]
		if !ok {
			continue
		}
		r := m.Read()
		row, found, err := r.Account(a.ID)
		var boxes []state.MailboxRow
		if err == nil {
			boxes, err = r.Mailboxes(a.ID)
		}
		if err := errors.Join(err, r.Close()); err != nil {
			return nil, err
		}
		if !found {
			out.Problems = append(out.Problems, fmt.Sprintf("group %s: account %s is not in its mail group", a.Group, a.ID))
			continue
		}
		out.Accounts++
		out.Mailboxes += uint64(len(boxes))
		out.Messages += row.UsedMessages
	}
	return out, nil
}

// CountOffloaded adds the offloaded bodies and their missing objects to a check result.
func (s *Set) CountOffloaded(ring *keyring.Ring, out *adminpb.CheckResponse) error {
	records := lookup.New(lookup.Config{Ring: ring, Directory: s.Directory()})
	for g, m := range s.listMail() {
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
func (s *Set) CheckIndex(ctx context.Context, x *search.Index, ring *keyring.Ring, mail search.Mail, read bool, out *adminpb.CheckResponse) error {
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
	for deadline := time.Now().Add(lateBody); ; {
		has := c.Bodies.Has(g, id)
		if !has {
			what = "is missing"
		} else if !c.Read {
			return "", nil
		} else if err := c.Bodies.Verify(ctx, g, id); err != nil {
			what = fmt.Sprintf("cannot be read: %v", err)
		} else {
			return "", nil
		}
		// A body that was deleted during the check is not lost.
		if wanted, err := c.Live.Referenced(g, id); err != nil || !wanted {
			return "", err
		}
		if c.Wait = c.Wait && time.Now().Before(deadline); has || !c.Wait {
			return what, nil
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}
}
