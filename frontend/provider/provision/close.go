package provision

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Closures closes, reopens and erases accounts.
type Closures struct {
	Lookup *lookup.Reader
	Commit *commit.Writer

	Settings      *Settings
	Directory     *Directory
	Notifier      *Notifier
	Plans         *Plans
	Terms         *TermsService
	Preservations *Preservations

	pending pendingAccounts
}

// Closed is the result of closing or erasing an account.
type Closed struct {
	// Erased means that the erasure has begun. Otherwise Erasure is its earliest time, or zero if
	// Obstacle keeps the account.
	Erased   bool
	Erasure  time.Time
	Obstacle string
	// Preserved means that the erasure also waits for a preservation. Only the operator learns that.
	Preserved bool
	Notes     []string
}

// CloseAccount closes an account that has no queued mail. The sweep announces and erases it. Only
// the operator's close overrides a suspension or a payment that keeps the account; a billing system
// may just be repeating an old call.
func (s *Closures) CloseAccount(ctx context.Context, address string, operator bool) (Closed, error) {
	var out Closed
	err := s.endAccount(ctx, address, &out, func(ctx context.Context, id mailstore.AccountID) error {
		return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
			now, err := s.Settings.ReadSituation()
			if err != nil {
				return err
			}
			s.Terms.recordClosure(&c.Terms, byOperator)
			if operator {
				c.Terms.Closure.AfterSuspension = c.Info.Suspended
				c.Terms.Closure.PaidSince = false
				c.Terms.Closure.InPerson = true
			}
			out.Obstacle = now.policy.explainKeeping(c.Terms, c.Info.Suspended)
			out.Erasure = now.planErasure(c.Terms, c.Info.Suspended)
			out.Preserved = operator && c.Terms.IsPreserved()
			return nil
		})
	})
	return out, err
}

// EraseAccount begins the erasure of an account that has no queued mail, even while erasure is paused.
// It erases no preserved account.
func (s *Closures) EraseAccount(ctx context.Context, address string) (Closed, error) {
	out := Closed{Erased: true}
	err := s.endAccount(ctx, address, &out, func(ctx context.Context, id mailstore.AccountID) error {
		return s.eraseUnlessPreserved(ctx, id, address)
	})
	return out, err
}

// endAccount runs end, which closes or erases an account, unless the account has queued mail. It
// then ends the account's connections. While the address of an erased account is reserved, it succeeds
// without a change.
func (s *Closures) endAccount(
	ctx context.Context, address string, out *Closed, end func(context.Context, mailstore.AccountID) error,
) error {
	err := s.Directory.changeAndDisconnect(ctx, address, callTimeout, func(ctx context.Context, id mailstore.AccountID) error {
		err := s.refuseIfOwnMailQueued(ctx, id, address)
		if err != nil {
			return err
		}
		// A failure costs only the note.
		postmaster, err := s.Lookup.Postmaster()
		if err == nil && postmaster.Account == id {
			out.Notes = []string{"this account was the default postmaster; " +
				"choose another with: altmail domain postmaster ADDRESS"}
		}
		if s.isRenewing(ctx, id) {
			out.Notes = append(out.Notes, "! its subscription still renews; cancel that in the billing system")
		}
		return end(ctx, id)
	})
	if !errors.Is(err, mailstore.ErrNoAddress) || !s.isErased(ctx, address) {
		return err
	}
	former, err := s.Directory.findFormerOwner(ctx, address)
	if err != nil {
		return err
	}
	out.Erased = true
	return audit.About(ctx, former.ID, address)
}

// isRenewing reports whether an account has a subscription that goes on. It returns false if the terms
// cannot be read, because a damaged account must be erasable.
func (s *Closures) isRenewing(ctx context.Context, id mailstore.AccountID) bool {
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return false
	}
	t, err := a.ReadTerms()
	return err == nil && t.Renews
}

// isErased reports whether an address is reserved for an account that is erased.
func (s *Closures) isErased(ctx context.Context, address string) bool {
	former, err := s.Directory.findFormerOwner(ctx, address)
	return err == nil && former.Status == lookup.Closed
}

// RefuseIfClosed returns mailstore.ErrNotPermitted if an address belongs to a closed account. A
// change of such an account would look like a rescue, while its erasure goes on.
func (s *Closures) RefuseIfClosed(ctx context.Context, address string) error {
	i, err := s.Directory.Resolve(ctx, address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return nil
	}
	if err != nil {
		return err
	}
	if i.Status != lookup.Reopenable {
		return nil
	}
	a, err := s.Lookup.Open(ctx, i.ID)
	if err != nil {
		return err
	}
	t, err := a.ReadTerms()
	if err == nil && t.IsPending() {
		return newPendingError(address)
	}
	return mailstore.NewError(mailstore.ErrNotPermitted,
		"%[1]s is closed and waits for its erasure, so nothing was changed; first run: altmail account reopen %[1]s",
		address)
}

// CloseOwnAccount closes an account for its user, also a read-only one, and returns when its
// erasure begins, or zero if Policy.UndoClose keeps it. Only the operator can undo it.
// Queued mail is still sent.
func (s *Closures) CloseOwnAccount(ctx context.Context, id mailstore.AccountID) (erasure time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err = s.Directory.changeAccount(ctx, id, func(c *commit.AccountChange) error {
		switch {
		case c.Terms.Closure.By == byUser: // a repeated call
		case c.Info.Status != lookup.Active:
			return errDisabled
		case s.Directory.isPostmaster(id):
			return mailstore.NewError(mailstore.ErrNotPermitted, "only your provider can close this account")
		}
		s.Terms.recordClosure(&c.Terms, byUser)
		erasure = c.Terms.Closure.Erasure
		return nil
	})
	return erasure, err
}

// ReopenAccount undoes a close whose erasure has not begun. A suspension stays. If the account is
// unpaid, the wait for its next step begins again; one that non-payment closed begins with a reminder.
// Only the operator can undo the operator's own close. A pending account is refused, because without a
// last paid day it would be free for good.
func (s *Closures) ReopenAccount(ctx context.Context, address string, operator bool) error {
	err := s.Directory.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		return s.Directory.changeAccount(ctx, id, func(c *commit.AccountChange) error {
			t := &c.Terms
			if t.Closure.By == "" {
				return nil
			}
			if t.IsPending() {
				return newPendingError(address)
			}
			if t.Closure.InPerson && !operator {
				return mailstore.NewError(mailstore.ErrNotPermitted,
					"the operator has closed %s, so no token can reopen it", address)
			}
			t.Closure = lookup.Closure{}
			if t.Unpaid.Step == lookup.StepClosed {
				t.Unpaid = lookup.Unpaid{}
			}
			restartStep(t)
			return nil
		})
	})
	if errors.Is(err, mailstore.ErrNoAddress) && s.isErased(ctx, address) {
		return mailstore.NewError(err, "the account that had %s is erased; only a backup has its mail", address)
	}
	return err
}

// refuseIfOwnMailQueued is refuseIfQueued without the provider's warnings. They are not the user's
// mail, and the one that a close causes must not fail its repetition.
func (s *Closures) refuseIfOwnMailQueued(ctx context.Context, id mailstore.AccountID, address string) error {
	refusal := s.refuseIfQueued(ctx, id, address)
	if !errors.Is(refusal, mailstore.ErrNotPermitted) {
		return refusal
	}
	return s.Lookup.Queue(ctx, lookup.QueueFilter{Account: id}, func(e *lookup.Entry) error {
		isWarning := e.Report && e.Forwarded != ""
		if isWarning {
			return nil
		}
		return refusal
	})
}

// refuseIfQueued returns an error if erasing an account would lose mail that it has sent.
// An account that cannot be opened, because it is damaged or half erased, may be erased.
func (s *Closures) refuseIfQueued(ctx context.Context, id mailstore.AccountID, address string) error {
	_, st, err := s.Directory.OpenSending(ctx, id)
	switch {
	case errors.Is(err, cluster.ErrUnavailable), ctx.Err() != nil:
		return errors.Join(err, ctx.Err())
	case st.Entries > 0:
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"%[1]s has queued mail (entries: %[2]d); "+
				"wait until it is sent, or discard it with: altmail queue delete --account %[1]s", address, st.Entries)
	}
	return nil
}

// eraseUnlessPreserved begins an account's erasure. If the account is preserved, the operator gets a
// refusal. For a token it is closed and concealed instead.
func (s *Closures) eraseUnlessPreserved(ctx context.Context, id mailstore.AccountID, address string) error {
	err := s.Commit.EraseAccount(ctx, id, s.Settings.ReadPolicy().Reservation)
	if !errors.Is(err, mailstore.ErrNotPermitted) {
		return err
	}
	if !isTokenCall(ctx) {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"%[1]s is preserved, so it cannot be erased; see altmail account preserve %[1]s. "+
				"Without --now it is closed, and erased after the preservation", address)
	}
	return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		s.Terms.recordClosure(&c.Terms, byOperator)
		c.Terms.Closure.AfterSuspension = c.Info.Suspended
		c.Terms.Closure.PaidSince = false
		c.Terms.Closure.Concealed = true
		return nil
	})
}
