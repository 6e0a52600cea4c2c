package provision

// This file keeps an account's plan and date equal to what its ledger gives.

import (
	"context"
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Booking is a change of an account's ledger. The account's plan and date follow from the result.
type Booking struct {
	*ledger.Ledger
	Account *lookup.Account
	Terms   *lookup.Terms
	Plans   lookup.Plans
	Now     time.Time

	rules  *TermsService
	change *commit.AccountChange
}

func findEntitlement(t lookup.Terms) ledger.Entitlement {
	return ledger.Entitlement{Plan: t.Plan, PaidUntil: lookup.FindDay(t.PaidUntil)}
}

// CorrectTerms applies a change by the operator or an API token, and records it in the ledger. Its
// errors are those of TermsService.SetTerms.
func (b *Booking) CorrectTerms(ch TermsChange) error {
	before := findEntitlement(*b.Terms)
	if err := b.rules.editAccount(b.change, ch); err != nil {
		return err
	}
	after := findEntitlement(*b.Terms)
	b.AddCorrection(before, after, b.Now, b.Plans)
	today := lookup.FindDay(b.Now)
	takesStep := ch.Step != "" && ch.Step != None
	endsRenewals := ch.Renews != nil && !*ch.Renews
	if takesStep || endsRenewals || after.PaidUntil < min(before.PaidUntil, today) {
		b.FailRenewals(today)
	}
	return nil
}

// ChangeLedger commits an edit of an account's ledger together with the terms that follow, and returns
// those. Like an edit of commit.Writer.ChangeAccount, it may run more than once. A concealed account is
// mailstore.ErrNoAccount, as an erased one.
func (s *TermsService) ChangeLedger(ctx context.Context, id mailstore.AccountID, edit func(*Booking) error) (t lookup.Terms, err error) {
	err = s.Directory.changeAccount(ctx, id, func(c *commit.AccountChange) error {
		if c.Terms.Closure.Concealed {
			return mailstore.ErrNoAccount
		}
		err := s.editLedger(c, edit)
		t = c.Terms
		return err
	})
	return t, err
}

// correctAccount is Booking.CorrectTerms for any account. One that Stripe cannot pay for needs no
// ledger, and damage must not keep the operator from recording a payment.
func (s *TermsService) correctAccount(c *commit.AccountChange, ch TermsChange) error {
	isOn, err := s.Settings.IsBillingOn()
	if err != nil {
		return err
	}
	if !isOn && !c.Terms.Ledger.Known {
		return s.editAccount(c, ch)
	}
	before := *c
	err = s.editLedger(c, func(b *Booking) error { return b.CorrectTerms(ch) })
	if !errors.Is(err, mailstore.ErrDamaged) {
		return err
	}
	*c = before
	return s.editAccount(c, ch)
}

// editLedger is the one way to change a ledger.
func (s *TermsService) editLedger(c *commit.AccountChange, edit func(*Booking) error) error {
	plans, err := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	if err != nil {
		return err
	}
	b := &Booking{Account: c.Account, Terms: &c.Terms, Plans: plans, Now: s.Settings.FindWaitStart(), rules: s, change: c}
	err = commit.EditRecord(c, ledger.Record, func(l *ledger.Ledger) error {
		b.Ledger = l
		setBy := b.Now
		if c.Terms.Ledger.Known && l.Applied == nil { // it still has the date with which it was added
			setBy = c.Info.Created.UTC().Truncate(time.Second)
		}
		l.Adopt(findEntitlement(c.Terms), setBy, plans)
		former := ledger.Ledger{Subscriptions: slices.Clone(l.Subscriptions), Payments: slices.Clone(l.Payments)}
		if err := edit(b); err != nil {
			return err
		}
		b.followStripe(former)
		return b.applyStatement()
	})
	if err != nil {
		return err
	}
	return commit.EditRecord(c, lookup.RecordStripeIDs, func(ids *lookup.StripeIDs) error {
		b.UpdateIDs(ids)
		return nil
	})
}

// followStripe lets the terms follow a change of the subscriptions and customers. Where Stripe has
// reported nothing new, the operator's choices stay, and so does the operator's own customer reference.
func (b *Booking) followStripe(former ledger.Ledger) {
	isSameReport := func(x, y ledger.Subscription) bool {
		return x.ID == y.ID && x.Changed.Equal(y.Changed) && x.IsRenewing() == y.IsRenewing()
	}
	hasRenewed := b.FindLatestRenewal() > former.FindLatestRenewal()
	if hasRenewed || !slices.EqualFunc(b.Subscriptions, former.Subscriptions, isSameReport) {
		b.Terms.Renews = slices.ContainsFunc(b.Subscriptions, ledger.Subscription.IsRenewing)
	}
	customers := b.ListCustomers()
	isFromStripe := b.Terms.Customer == "" || slices.Contains(customers, b.Terms.Customer)
	if isFromStripe && !slices.Equal(customers, former.ListCustomers()) && len(customers) > 0 {
		b.Terms.Customer = customers[len(customers)-1]
	}
}

// applyStatement gives the account what it is owed today.
func (b *Booking) applyStatement() error {
	t := b.Terms
	owed := b.ComputeStatement(lookup.FindDay(b.Now), b.Plans)
	if _, exists := b.Plans[owed.Plan]; exists && owed.Plan != t.Plan {
		if err := b.switchPlan(owed.Plan); err != nil {
			return err
		}
	}
	if day := owed.PaidUntil.FindStart(); day.After(t.PaidUntil) {
		b.rules.recordPayment(t, day)
	} else {
		t.PaidUntil = day // a refund ends no step of non-payment
	}
	t.Ledger = owed.Summary
	// If this node's clock is ahead, it may have ended a plan too early, so the sweep must look again (H21).
	if now, _ := b.rules.Settings.ReadClock(); lookup.FindDay(now) < lookup.FindDay(b.Now) && !t.Ledger.ChangesPlan {
		t.Ledger.ChangesPlan = b.ComputeStatement(lookup.FindDay(now), b.Plans).Summary.ChangesPlan
	}
	if !t.Renews || t.PaidUntil.IsZero() {
		t.Ledger.Renewal = 0
		t.Ledger.PaysTwice = false
	}
	b.Applied = new(findEntitlement(*t))
	return nil
}

// switchPlan gives the account another plan. A larger quota that the operator has set stays.
func (b *Booking) switchPlan(plan string) error {
	c := b.change
	quota := c.QuotaBytes
	isOwn := c.Terms.Plan != "" && quota != c.Terms.Copied.Quota
	// A customer's change of the plan must shorten the undelete time no sooner than a token's.
	if err := b.rules.editAccount(c, TermsChange{Plan: plan, ByToken: true}); err != nil {
		return err
	}
	if isOwn && quota-1 > c.QuotaBytes-1 { // without a limit, the subtraction gives the largest number
		c.QuotaBytes = quota
	}
	return nil
}

// ReadLedger returns an account's ledger and today's statement, from this node's state.
func (s *Plans) ReadLedger(id mailstore.AccountID) (ledger.Ledger, ledger.Statement, error) {
	t, termsErr := lookup.PeekAccountRecord[lookup.Terms](s.Lookup, id, lookup.RecordTerms)
	l, ledgerErr := lookup.PeekAccountRecord[ledger.Ledger](s.Lookup, id, ledger.Record)
	plans, plansErr := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	if err := errors.Join(termsErr, ledgerErr, plansErr); err != nil {
		return ledger.Ledger{}, ledger.Statement{}, err
	}
	now := s.Settings.FindWaitStart()
	l.Adopt(findEntitlement(t), now, plans)
	return l, l.ComputeStatement(lookup.FindDay(now), plans), nil
}

// checkNotOwed returns mailstore.ErrNotPermitted if an account has paid for a plan that begins later.
func (s *Plans) checkNotOwed(ctx context.Context, name string) error {
	ids, err := s.Lookup.FindProfiles(ctx, func(p lookup.Profile) bool { return p.Ledger.ChangesPlan })
	if err != nil {
		return err
	}
	for _, id := range ids {
		_, owed, err := s.ReadLedger(id)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(owed.Later, func(c ledger.PlanChange) bool { return c.Plan == name }) {
			return mailstore.NewError(mailstore.ErrNotPermitted,
				"%[2]s has paid for the plan %[1]s, which begins later; see altmail billing show %[2]s",
				name, s.Lookup.NameAccount(id))
		}
	}
	return nil
}

// explainSilence returns why Stripe's silence keeps an account from the steps of non-payment and from
// the erasure that ends them, or "". Silence is not non-payment (H33).
func (now Situation) explainSilence(t lookup.Terms) string {
	switch {
	case t.Closure.Concealed, t.Closure.By != "" && !t.OpensByPayment(): // no payment would open it
		return ""
	case t.Ledger.AwaitsRenewal(lookup.FindDay(now.WaitStart)):
		return "Stripe has not reported its renewal; see altmail billing status"
	case now.StripeSilent:
		return "Stripe's events are missing; see altmail billing status"
	}
	return ""
}
