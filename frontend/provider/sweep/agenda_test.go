package sweep

// These tests cover work that becomes due although its account does not change.

import (
	"errors"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// The operator takes a change back when it has reached an account's mail group, but not its terms.
func TestUndeleteTimeFollowsRevertedPlan(t *testing.T) {
	s := newShop(t)
	driver := s.Commit.NewDriver()
	setUndelete := func(keep time.Duration) {
		s.Is(s.Commit.ChangePlans(s.ctx, func(plans lookup.Plans) error {
			plans["basic"] = lookup.Plan{Undelete: keep}
			return nil
		}), nil)
	}
	setUndelete(7 * day)
	s.SetTerms(anna, provision.TermsChange{Plan: "basic"})
	setUndelete(0)
	s.storeMail("Archive", 10)
	s.doChores(driver.ScanAccounts)

	setUndelete(7 * day)
	s.pass(0)
	s.doChores(driver.ScanAccounts)
	hidden, err := s.Store.Open(s.Anna).ReadUndelete()
	if err != nil || hidden.Keep != 7*day {
		t.Errorf("deleted mail is kept for %v; error %v", hidden.Keep, err)
	}
}

func TestUnreadablePlansStopNoErasure(t *testing.T) {
	s := newShop(t)
	s.Is(commit.SetRecord(s.ctx, s.Commit, lookup.RecordPlans, "no plans"), nil)
	mail := s.Store.Solo(s.ReadInfo(s.Anna).Group)
	mail.Before(func(cluster.Proposal) error { return errors.New("seeded") })
	if err := s.Commit.CloseAccount(s.ctx, s.Anna); err == nil {
		t.Fatal("the erasure was not interrupted")
	}
	mail.Before(nil)
	_, err := s.Commit.NewDriver().ScanAccounts(s.ctx)
	if got := s.ReadInfo(s.Anna).Status; got != lookup.Closed {
		t.Errorf("status %v; error %v", got, err)
	}
}

// A payment has seconds, but the steps of non-payment wait for the table as long as it takes. So they
// would overtake a payment that had to load it.
func TestWaitingPaymentLoadsNoAccounts(t *testing.T) {
	s := newShop(t)
	invoice := stripe.Event{Kind: stripe.Invoice, Customer: "cus_1", Subscription: "sub_1", Lines: []stripe.Line{{Price: "price_1"}}}
	s.Is(s.sweeper.Billing.ReceiveEvent(s.ctx, invoice), nil)
	s.Is(s.Commit.SetQuota(s.ctx, s.Anna, 77, 0), nil)
	var quotas []uint64
	s.sweeper.Billing.Now = func() time.Time {
		p, _ := s.Lookup.RecallProfile(s.Anna)
		quotas = append(quotas, p.QuotaBytes)
		return s.Store.Now()
	}
	s.Is(dropValue(s.sweeper.Sweep(s.ctx)), nil)
	if len(quotas) == 0 || quotas[0] != 77 {
		t.Errorf("the payment began before the table was current: quotas %v", quotas)
	}
}
