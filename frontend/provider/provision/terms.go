package provision

import (
	"context"
	"crypto/rand"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// None, as a value of a TermsChange, removes what the account has.
const None = "none"

const maxCustomer = 100 // bytes

// TermsService holds the rules for an account's plan, its paid time and the steps of non-payment.
type TermsService struct {
	Lookup *lookup.Reader
	Commit *commit.Writer

	Settings  *Settings
	Directory *Directory
	Notifier  *Notifier
	Plans     *Plans
}

// TermsChange holds new terms of an account. An empty field changes nothing.
type TermsChange struct {
	Plan, Customer string
	PaidUntil      string // the last paid day, as 2027-01-31
	Step           string // a name of lookup.Step
	Renews         *bool  // see lookup.Terms
	// OnlyLater keeps a paid-until date that is later than PaidUntil. The change is then a late copy
	// of an earlier one, and fails if another field would alter the account.
	OnlyLater bool
	// ByToken keeps a new plan from shortening the undelete time of mail that is hidden already.
	ByToken bool
}

// editTerms applies a change to an account's terms and quota, wholly or not at all (H26). The
// directory is up to date.
func (s *TermsService) editTerms(ch TermsChange, t *lookup.Terms, quota *uint64) error {
	if !ch.OnlyLater {
		return s.applyTermsChange(ch, t, quota)
	}
	day, err := ParsePaidUntil(ch.PaidUntil)
	if err != nil || day.IsZero() {
		return mailstore.NewError(mailstore.ErrBadName, "only_later needs a date in paid_until, such as 2027-01-31")
	}
	if !day.Before(t.PaidUntil) {
		return s.applyTermsChange(ch, t, quota)
	}
	// The change is a late copy of an earlier one, so it must alter nothing.
	ch.PaidUntil = ""
	before := *t
	err = s.applyTermsChange(ch, t, quota)
	if err != nil {
		return err
	}
	if *t == before {
		return nil
	}
	return mailstore.NewError(mailstore.ErrExists,
		"the account is paid until %s, so this call is out of date, but it has another plan, customer or step; "+
			"nothing was changed. To set those, leave out paid_until and only_later",
		before.PaidUntil.Format(time.DateOnly))
}

// ParsePaidUntil returns the day of a TermsChange, or zero for None.
func ParsePaidUntil(text string) (time.Time, error) {
	if text == None {
		return time.Time{}, nil
	}
	day, err := time.Parse(time.DateOnly, text)
	if err != nil || day.Year() < 2000 || day.Year() > 2200 {
		return time.Time{}, mailstore.NewError(mailstore.ErrBadName,
			"%.40q is not a date of these centuries, such as 2027-01-31, or %s", text, None)
	}
	return day, nil
}

// applyTermsChange is editTerms without OnlyLater.
func (s *TermsService) applyTermsChange(ch TermsChange, t *lookup.Terms, quota *uint64) error {
	if ch.Plan == None {
		t.Plan = ""
		t.Copied = lookup.Copied{}
	} else if ch.Plan != "" && ch.Plan != t.Plan {
		p, err := s.Plans.findPlan(ch.Plan)
		if err != nil {
			return err
		}
		t.Plan = ch.Plan
		t.Copied = ListCopied(p)
		*quota = p.Quota
	}
	if len(ch.Customer) > maxCustomer || !isOneLine(ch.Customer) {
		return mailstore.NewError(mailstore.ErrBadName, "a customer reference is one line of at most %d bytes", maxCustomer)
	}
	if ch.Customer == None {
		t.Customer = ""
	} else if ch.Customer != "" {
		t.Customer = ch.Customer
	}
	if ch.Renews != nil {
		t.Renews = *ch.Renews
	}
	if ch.PaidUntil != "" {
		day, err := ParsePaidUntil(ch.PaidUntil)
		if err != nil {
			return err
		}
		s.recordPayment(t, day)
	}
	if ch.Step == "" {
		return nil
	}
	return s.enterNamedStep(t, ch.Step)
}

// enterNamedStep is enterStep for TermsChange.Step. A pending account takes no step, because the end of
// one would open it without a last paid day.
func (s *TermsService) enterNamedStep(t *lookup.Terms, name string) error {
	if t.IsPending() && name != None {
		return newPendingError("ADDRESS")
	}
	for step := lookup.StepNone; step <= lookup.StepClosed; step++ {
		if name == step.String() || (name == None && step == lookup.StepNone) {
			s.enterStep(t, step)
			return nil
		}
	}
	return mailstore.NewError(mailstore.ErrBadName,
		"%.40q is not one of %s, reminder, read-only, deferred, closed", name, None)
}

// recordPayment sets the last paid day. Another day ends all steps of non-payment, and opens a pending
// account. A close by the operator or the user stays, but an account that is paid for afterwards is not erased.
func (s *TermsService) recordPayment(t *lookup.Terms, day time.Time) {
	if day.Equal(t.PaidUntil) {
		return
	}
	isLater := day.After(t.PaidUntil)
	t.PaidUntil = day
	s.enterStep(t, lookup.StepNone)
	if t.IsPending() {
		t.Closure = lookup.Closure{}
	}
	now, _ := s.Settings.ReadClock()
	if t.Closure.By != "" && isLater && findPaidEnd(*t).After(now) {
		t.Closure.PaidSince = true
	}
}

// enterStep moves an account to a step of non-payment, which is yet to be announced. It leaves a
// close by the operator or the user as it is.
func (s *TermsService) enterStep(t *lookup.Terms, step lookup.Step) {
	if t.Unpaid.Step == step {
		return
	}
	t.Unpaid = lookup.Unpaid{}
	if step != lookup.StepNone {
		t.Unpaid = lookup.Unpaid{Step: step, Notice: rand.Text()}
	}
	if step == lookup.StepClosed {
		s.recordClosure(t, byNonPayment)
	} else if t.Closure.By == byNonPayment {
		t.Closure = lookup.Closure{}
	}
}

// SetTerms changes an account's terms. Another plan replaces the quota. Another paid-until date
// ends all steps of non-payment.
func (s *TermsService) SetTerms(ctx context.Context, address string, ch TermsChange) (notes []string, err error) {
	err = s.Directory.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		former, t, err := s.commitTerms(ctx, id, ch)
		if err != nil {
			return err
		}
		if ch.PaidUntil != "" {
			notes = s.listDateNotes(t)
		}
		if t.Ledger.Known && t.PaidUntil.Before(former.PaidUntil) && !t.PaidUntil.IsZero() {
			notes = append(notes, "! this takes paid days away; to undo it: altmail account set "+address+
				" --paid-until "+former.PaidUntil.Format(time.DateOnly))
		}
		if by := t.Closure.By; by != "" && !t.OpensByPayment() {
			notes = append(notes, "! the account was closed by the "+by+
				" and stays so; to undo that: altmail account reopen "+address+" (ReopenAccount)")
		}
		if t.Plan != "" && ch.Plan != "" { // it may have been removed or changed meanwhile
			if err := s.Plans.ApplyPlan(ctx, id); err != nil {
				return err
			}
		}
		if ch.Step == "" {
			return nil
		}
		return s.announceStep(ctx, id)
	})
	return notes, err
}

// commitTerms commits a change of an account's terms, and returns the former and the new ones.
func (s *TermsService) commitTerms(ctx context.Context, id mailstore.AccountID, ch TermsChange) (former, t lookup.Terms, err error) {
	err = s.Directory.changeAccount(ctx, id, func(c *commit.AccountChange) error {
		former = c.Terms
		err := s.correctAccount(c, ch)
		t = c.Terms
		return err
	})
	return former, t, err
}

// editAccount is editTerms for an existing account.
func (s *TermsService) editAccount(c *commit.AccountChange, ch TermsChange) error {
	former := c.Terms
	if err := s.editTerms(ch, &c.Terms, &c.QuotaBytes); err != nil {
		return err
	}
	// A pending account has no mail to undelete.
	if c.Terms.Plan != former.Plan && !former.IsPending() {
		c.Terms.FormerUndelete = s.findFormerUndelete(former, c.Terms, ch.ByToken)
	}
	if ch.Step != "" && c.Terms.Unpaid.Step > lookup.StepReminder && s.Directory.isPostmaster(c.Info.ID) {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"this account is the default postmaster; first choose another with: altmail domain postmaster ADDRESS")
	}
	return nil
}

// findFormerUndelete returns the undelete time that outlasts a change of the plan, if any.
func (s *TermsService) findFormerUndelete(before, after lookup.Terms, byToken bool) lookup.FormerUndelete {
	keep := max(before.Copied.Undelete, before.FormerUndelete.Keep)
	if !byToken || keep <= after.Copied.Undelete {
		return lookup.FormerUndelete{}
	}
	return lookup.FormerUndelete{Keep: keep, Until: s.Settings.FindWaitStart().Add(keep)}
}

// EndFormerUndelete lets the undelete time of an account's plan apply once that is due and erasure
// is not paused. It returns when to look again, or zero.
func (s *TermsService) EndFormerUndelete(
	ctx context.Context, now Situation, id mailstore.AccountID, former lookup.FormerUndelete,
) (due time.Time, err error) {
	if former.Keep == 0 || now.Pause != "" {
		return time.Time{}, nil
	}
	if now.Time.Before(former.Until) {
		return former.Until, nil
	}
	return time.Time{}, s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		if c.Terms.FormerUndelete.Until.Equal(former.Until) {
			c.Terms.FormerUndelete = lookup.FormerUndelete{}
		}
		return nil
	})
}

// listDateNotes warns the operator of a last paid day that is in the past.
func (s *TermsService) listDateNotes(t lookup.Terms) []string {
	now, _ := s.Settings.ReadClock()
	if !t.PaidUntil.IsZero() && findPaidEnd(t).Before(now) {
		return []string{"! " + t.PaidUntil.Format(time.DateOnly) +
			" is in the past; the steps of non-payment begin with a reminder, and each gets its full time"}
	}
	return nil
}

// These are the values of lookup.Closure.By for an account that has been open. They are frozen.
const (
	byOperator   = "operator"
	byUser       = "user"
	byNonPayment = lookup.ClosedByNonPayment
)

// recordClosure closes an account in its terms. The sweep announces that. A second close keeps the
// time of erasure, but a payment no longer undoes it.
func (s *TermsService) recordClosure(t *lookup.Terms, by string) {
	switch t.Closure.By {
	case "", lookup.ClosedBySignUp:
		t.Closure = lookup.Closure{By: by, Notice: rand.Text()}
		policy := s.Settings.ReadPolicy()
		t.Closure.Erasure = policy.findErasure(*t, false, s.Settings.FindWaitStart())
		// A promise binds for good, so it must not rest on the wall clock of just any node.
		now, _ := s.Settings.ReadClock()
		t.Closure.Promised = policy.findErasure(*t, false, now)
	case byNonPayment:
		t.Closure.By = by
	}
}

// newPendingError returns the refusal of a change that needs an account that has been open.
func newPendingError(address string) error {
	return mailstore.NewError(mailstore.ErrNotPermitted,
		"the account waits for its first payment, so nothing was changed; "+
			"to open it: altmail account set %s --paid-until DATE", address)
}
