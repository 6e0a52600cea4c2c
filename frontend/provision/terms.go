package provision

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// None, as a value of a TermsChange, removes what the account has.
const None = "none"

const maxCustomer = 100 // bytes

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
func (s *Service) editTerms(ch TermsChange, t *lookup.Terms, quota *uint64) error {
	if !ch.OnlyLater {
		return s.applyTermsChange(ch, t, quota)
	}
	day, err := parsePaidUntil(ch.PaidUntil)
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

// parsePaidUntil returns the day of a TermsChange, or zero for None.
func parsePaidUntil(text string) (time.Time, error) {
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
func (s *Service) applyTermsChange(ch TermsChange, t *lookup.Terms, quota *uint64) error {
	if ch.Plan == None {
		t.Plan = ""
		t.Copied = lookup.Copied{}
	} else if ch.Plan != "" && ch.Plan != t.Plan {
		p, err := s.findPlan(ch.Plan)
		if err != nil {
			return err
		}
		t.Plan = ch.Plan
		t.Copied = listCopied(p)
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
		day, err := parsePaidUntil(ch.PaidUntil)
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
func (s *Service) enterNamedStep(t *lookup.Terms, name string) error {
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
func (s *Service) recordPayment(t *lookup.Terms, day time.Time) {
	if day.Equal(t.PaidUntil) {
		return
	}
	isLater := day.After(t.PaidUntil)
	t.PaidUntil = day
	s.enterStep(t, lookup.StepNone)
	if t.IsPending() {
		t.Closure = lookup.Closure{}
	}
	now, _ := s.readClock()
	if t.Closure.By != "" && isLater && findPaidEnd(*t).After(now) {
		t.Closure.PaidSince = true
	}
}

// enterStep moves an account to a step of non-payment, which is yet to be announced. It leaves a
// close by the operator or the user as it is.
func (s *Service) enterStep(t *lookup.Terms, step lookup.Step) {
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
func (s *Service) SetTerms(ctx context.Context, address string, ch TermsChange) (notes []string, err error) {
	err = s.WithAccount(ctx, address, func(ctx context.Context, id mailstore.AccountID) error {
		t, err := s.commitTerms(ctx, id, ch)
		if err != nil {
			return err
		}
		if ch.PaidUntil != "" {
			notes = s.listDateNotes(t)
		}
		if by := t.Closure.By; by != "" && !t.OpensByPayment() {
			notes = append(notes, "! the account was closed by the "+by+
				" and stays so; to undo that: altmail account reopen "+address+" (ReopenAccount)")
		}
		if t.Plan != "" && ch.Plan != "" { // it may have been removed or changed meanwhile
			if err := s.applyPlan(ctx, id, t); err != nil {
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

// commitTerms commits a change of an account's terms, and returns the new terms.
func (s *Service) commitTerms(ctx context.Context, id mailstore.AccountID, ch TermsChange) (t lookup.Terms, err error) {
	err = s.changeAccount(ctx, id, func(c *commit.AccountChange) error {
		err := s.editAccount(c, ch)
		t = c.Terms
		return err
	})
	return t, err
}

// DecideTerms commits the change of an account's terms that decide returns, together with the other
// edits that it makes. It is for a billing system inside altmail. Like an edit of
// commit.Writer.ChangeAccount, decide may run more than once. A concealed account is
// mailstore.ErrNoAccount, as an erased one.
func (s *Service) DecideTerms(
	ctx context.Context, id mailstore.AccountID, decide func(*commit.AccountChange) (TermsChange, error),
) error {
	return s.changeAccount(ctx, id, func(c *commit.AccountChange) error {
		if c.Terms.Closure.Concealed {
			return mailstore.ErrNoAccount
		}
		ch, err := decide(c)
		if err != nil {
			return err
		}
		return s.editAccount(c, ch)
	})
}

// editAccount is editTerms for an existing account.
func (s *Service) editAccount(c *commit.AccountChange, ch TermsChange) error {
	former := c.Terms
	if err := s.editTerms(ch, &c.Terms, &c.QuotaBytes); err != nil {
		return err
	}
	// A pending account has no mail to undelete.
	if c.Terms.Plan != former.Plan && !former.IsPending() {
		c.Terms.FormerUndelete = s.findFormerUndelete(former, c.Terms, ch.ByToken)
	}
	if ch.Step != "" && c.Terms.Unpaid.Step > lookup.StepReminder && s.isPostmaster(c.Info.ID) {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"this account is the default postmaster; first choose another with: altmail domain postmaster ADDRESS")
	}
	return nil
}

// findFormerUndelete returns the undelete time that outlasts a change of the plan, if any.
func (s *Service) findFormerUndelete(before, after lookup.Terms, byToken bool) lookup.FormerUndelete {
	keep := max(before.Copied.Undelete, before.FormerUndelete.Keep)
	if !byToken || keep <= after.Copied.Undelete {
		return lookup.FormerUndelete{}
	}
	return lookup.FormerUndelete{Keep: keep, Until: s.findWaitStart().Add(keep)}
}

// endFormerUndelete lets the undelete time of an account's plan apply once that is due and erasure
// is not paused. It returns when to look again, or zero.
func (s *Service) endFormerUndelete(
	ctx context.Context, now conditions, id mailstore.AccountID, former lookup.FormerUndelete,
) (due time.Time, err error) {
	if former.Keep == 0 || now.pause != "" {
		return time.Time{}, nil
	}
	if now.time.Before(former.Until) {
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
func (s *Service) listDateNotes(t lookup.Terms) []string {
	now, _ := s.readClock()
	if !t.PaidUntil.IsZero() && findPaidEnd(t).Before(now) {
		return []string{"! " + t.PaidUntil.Format(time.DateOnly) +
			" is in the past; the steps of non-payment begin with a reminder, and each gets its full time"}
	}
	return nil
}

// changeAccount is commit.Writer.ChangeAccount. If the account's clients lose or regain rights, or its
// name changes, it also ends their connections, even if the outcome is unknown.
func (s *Service) changeAccount(ctx context.Context, id mailstore.AccountID, edit func(*commit.AccountChange) error) error {
	disconnect := false
	err := s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		disconnect = false
		if err := edit(c); err != nil {
			return err
		}
		before := c.Info.Step
		after := c.Terms.FindStep()
		isRestricted := before >= lookup.StepReadOnly || after >= lookup.StepReadOnly
		isRenamed := c.Main != ""
		disconnect = isRenamed || (before != after && isRestricted)
		return nil
	})
	if disconnect && !errors.Is(err, mailstore.ErrExists) {
		s.disconnect(context.WithoutCancel(ctx), id)
	}
	return err
}

// SetPostmaster makes an account the default postmaster, unless it is closed or restricted.
func (s *Service) SetPostmaster(ctx context.Context, id mailstore.AccountID) error {
	i, err := s.Lookup.AccountByID(id)
	if err != nil {
		return err
	}
	if i.Step > lookup.StepReminder {
		return mailstore.NewError(mailstore.ErrNotPermitted,
			"the account is %v, and so cannot be the postmaster; see altmail account show", i.Step)
	}
	return s.Commit.SetPostmaster(ctx, id)
}

func (s *Service) isPostmaster(id mailstore.AccountID) bool {
	t, err := s.Lookup.Postmaster()
	// In doubt it is, because that answer restricts nobody.
	return t.Account == id || (err != nil && !errors.Is(err, mailstore.ErrNoAddress))
}

// Standing describes an account's plan and payment.
type Standing struct {
	Plan, Customer string
	PaidUntil      time.Time // the last paid day, at 00:00 UTC; zero if there is none
	// Step is the step of non-payment: reminder, read-only, deferred, closed, or empty.
	Step string
	Outlook
	Aliases int // how many the user may make
	// Forwarding and Redirects are set if plan and step allow them.
	Forwarding, Redirects, ReadOnly bool
	// UndoClose is as in Policy.
	UndoClose time.Duration
	// ClosedBy is operator, user or non-payment while a close can be undone, and sign-up while the
	// account is pending.
	ClosedBy string
	Renews   bool // see lookup.Terms
}

// ReadStanding returns the standing of a user's account.
func (s *Service) ReadStanding(ctx context.Context, id mailstore.AccountID) (Standing, error) {
	a, _, err := s.openOwn(ctx, id)
	if err != nil {
		return Standing{}, err
	}
	return s.DescribeStanding(a)
}

// ReadCheckout returns where the user of an open account can pay.
func (s *Service) ReadCheckout(a *lookup.Account) (Checkout, error) {
	t, err := a.ReadTerms()
	if err != nil {
		return Checkout{}, err
	}
	return s.DescribeCheckout(a.ID(), t)
}

// DescribeStanding is ReadStanding from this node's state, whatever the account's status. With an
// error it also returns what it could read.
func (s *Service) DescribeStanding(a *lookup.Account) (Standing, error) {
	t, termsErr := a.ReadTerms()
	allowed, err := a.ReadAllowance()
	out := Standing{
		Plan:       t.Plan,
		Customer:   t.Customer,
		PaidUntil:  t.PaidUntil,
		Step:       t.Unpaid.Step.String(),
		ClosedBy:   t.Closure.By,
		Renews:     t.Renews,
		Aliases:    s.findAliasLimit(allowed),
		Forwarding: allowed.Forwarding,
		Redirects:  allowed.Redirects,
		ReadOnly:   allowed.ReadOnly,
		UndoClose:  s.readPolicy().UndoClose,
	}
	now, conditionsErr := s.readConditions()
	info, infoErr := s.Lookup.AccountByID(a.ID())
	out.Outlook = s.findOutlook(now, info, t)
	return out, errors.Join(termsErr, err, conditionsErr, infoErr)
}
