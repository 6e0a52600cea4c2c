package provision

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// The values of lookup.Closure.By. Frozen.
const (
	byOperator   = "operator"
	byUser       = "user"
	byNonPayment = "non-payment"
)

// recordClosure closes an account in its terms. A second close keeps the time of erasure, but a
// payment no longer undoes it.
func (s *Service) recordClosure(t *lookup.Terms, by string) {
	switch now, incarnation := s.readClock(); t.Closure.By {
	case "":
		t.Closure = lookup.Closure{By: by, Erasure: now.Add(s.readPolicy().UndoClose), Incarnation: incarnation}
	case byNonPayment:
		t.Closure.By = by
	}
}

// CloseAccount closes an account that has no queued mail, and returns when its erasure begins.
// With erase, or without Policy.UndoClose, it has begun, and the time is zero.
func (s *Service) CloseAccount(ctx context.Context, address string, erase bool) (erasure time.Time, notes []string, err error) {
	policy := s.readPolicy()
	err = s.changeAndDisconnect(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		if err := s.refuseIfQueued(ctx, id, address); err != nil {
			return err
		}
		if t, err := s.Lookup.Postmaster(); err == nil && t.Account == id {
			notes = []string{"this account was the default postmaster; choose another with: altmail domain postmaster ADDRESS"}
		}
		if erase || policy.UndoClose == 0 {
			return s.Commit.EraseAccount(ctx, id, policy.Hold)
		}
		return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
			s.recordClosure(&c.Terms, byOperator)
			erasure = c.Terms.Closure.Erasure
			return nil
		})
	})
	switch {
	case errors.Is(err, commit.ErrUnsupported):
		err = newError(err, "a close can be undone only once every node is upgraded; to erase the account at once, add --now")
	case errors.Is(err, mailstore.ErrNoAddress):
		if former, ferr := s.findFormerOwner(address); ferr == nil && former.Status == lookup.Closed {
			return time.Time{}, nil, audit.About(ctx, former.ID, address)
		}
	}
	return erasure, notes, err
}

// findFormerOwner returns the account for which an address is held, or mailstore.ErrNoAccount.
func (s *Service) findFormerOwner(address string) (lookup.AccountInfo, error) {
	hold, err := s.Lookup.FindHold(address)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	return s.Lookup.AccountByID(hold.Account)
}

// CloseOwnAccount closes an account for its user, also a read-only one, and returns when its
// erasure begins. Only the operator can undo it. Queued mail is still sent.
func (s *Service) CloseOwnAccount(ctx context.Context, id mailstore.AccountID) (erasure time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err = s.changeAccount(ctx, id, func(c *commit.AccountChange) error {
		switch {
		case c.Terms.Closure.By == byUser:
		case c.Info.Status != lookup.Active:
			return errDisabled
		case s.isPostmaster(id):
			return newError(mailstore.ErrNotPermitted, "only your provider can close this account")
		}
		s.recordClosure(&c.Terms, byUser)
		erasure = c.Terms.Closure.Erasure
		return nil
	})
	return erasure, err
}

// ReopenAccount undoes a close whose erasure has not begun. A suspension stays. If the account is
// unpaid, the wait for its next step begins again; one that non-payment closed begins with a reminder.
func (s *Service) ReopenAccount(ctx context.Context, address string) error {
	err := s.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		return s.changeAccount(ctx, id, func(c *commit.AccountChange) error {
			t := &c.Terms
			if t.Closure.By == "" {
				return nil
			}
			if t.Closure = (lookup.Closure{}); t.Unpaid.Step == lookup.StepClosed {
				t.Unpaid = lookup.Unpaid{}
			} else if t.Unpaid.Step != lookup.StepNone {
				t.Unpaid = lookup.Unpaid{Step: t.Unpaid.Step, Notice: rand.Text()}
			}
			return nil
		})
	})
	if errors.Is(err, mailstore.ErrNoAddress) {
		if former, ferr := s.findFormerOwner(address); ferr == nil && former.Status == lookup.Closed {
			return newError(err, "the account that had %s is erased; only a backup has its mail", address)
		}
	}
	return err
}

// eraseClosed begins the erasure of a closed account if its time has come. It waits for the
// account's queued mail (P10). After a restore or recovery, which may have lost a reopening, the
// time to undo begins again.
func (s *Service) eraseClosed(ctx context.Context, id mailstore.AccountID) error {
	if err := s.refuseIfQueued(ctx, id, id.String()); err != nil {
		return err
	}
	policy := s.readPolicy()
	return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		switch now, incarnation := s.readClock(); {
		case c.Terms.Closure.By == "":
		case c.Terms.Closure.Incarnation != incarnation:
			c.Terms.Closure.Erasure, c.Terms.Closure.Incarnation = findLatest(c.Terms.Closure.Erasure, now.Add(policy.UndoClose)), incarnation
		case !now.Before(c.Terms.Closure.Erasure):
			c.Erase, c.Hold = true, policy.Hold
		}
		return nil
	})
}

// refuseIfQueued returns an error if erasing an account would lose mail that it has sent.
// An account that cannot be opened, because it is damaged or half erased, may be erased.
func (s *Service) refuseIfQueued(ctx context.Context, id mailstore.AccountID, address string) error {
	_, st, err := s.OpenSending(ctx, id)
	switch {
	case errors.Is(err, cluster.ErrUnavailable), ctx.Err() != nil:
		return errors.Join(err, ctx.Err())
	case st.Entries > 0:
		return newError(mailstore.ErrNotPermitted,
			"%[1]s has queued mail (entries: %[2]d); wait until it is sent, or discard it with: altmail queue delete --account %[1]s", address, st.Entries)
	}
	return nil
}
