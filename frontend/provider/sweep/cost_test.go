package sweep

import (
	"context"
	"fmt"
	"testing"
	"time"

	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// addCustomers adds paying accounts with the plan "basic".
func (s *shop) addCustomers(count int) (ids []mailstore.AccountID) {
	s.Is(dropValue(s.Plans.SetPlan(s.ctx, "basic", func(p *lookup.Plan) { p.ExpireTrash = 30 * day })), nil)
	for i := range count {
		address := fmt.Sprintf("customer%d@example.org", i)
		ids = append(ids, s.Store.AddAccount(address, "pw"))
		s.SetTerms(address, provision.TermsChange{Plan: "basic", PaidUntil: s.formatDate(300 * day)})
	}
	return ids
}

func TestWorkCostsWhatItChanges(t *testing.T) {
	s := newShop(t)
	s.addCustomers(100)
	driver := s.Commit.NewDriver()
	countReads := func(work func()) uint64 {
		before := s.Lookup.Stats()
		work()
		s.AdvanceTime(time.Minute)
		s.Is(dropValue(s.sweeper.Sweep(s.ctx)), nil)
		s.doChores(s.sweeper.WatchQuotas)
		s.doChores(s.sweeper.ExpireFolders)
		s.doChores(driver.ScanAccounts)
		s.Closures.SummarizeErasures(s.ctx)
		after := s.Lookup.Stats()
		return after.Profiles + after.Visits - before.Profiles - before.Visits
	}
	if reads := countReads(func() {}); reads < 500 {
		t.Fatalf("five agendas began with %d reads", reads)
	}
	if reads := countReads(func() { s.AdvanceTime(2 * day) }); reads > 0 {
		t.Errorf("two idle days took %d reads", reads)
	}
	customer := billing.Customer{Address: anna, Plan: "basic", PaidUntil: s.formatDate(30 * day), Customer: "cus_1", Subscription: "sub_1"}
	invoice := stripe.Event{Kind: stripe.Invoice, Customer: "cus_1", Subscription: "sub_1", Lines: []stripe.Line{{Price: "price_1"}}}
	for name, work := range map[string]func(){
		"a message":  func() { s.storeMail("Trash", 10) },
		"an import":  func() { s.Is(dropValue(s.sweeper.Billing.ImportCustomer(s.ctx, customer)), nil) },
		"an invoice": func() { s.Is(s.sweeper.Billing.ReceiveEvent(s.ctx, invoice), nil) },
		"a reminder": func() { s.SetTerms(bo, provision.TermsChange{PaidUntil: s.formatDate(0)}) },
		"a sign-up":  func() { s.Store.AddAccount("new@example.org", "pw") },
	} {
		if reads := countReads(work); reads > 30 {
			t.Errorf("%s took %d reads of accounts", name, reads)
		}
	}
}

func TestSweepFinishesPlan(t *testing.T) {
	s := newShop(t)
	ids := s.addCustomers(20)
	s.pass(0)
	s.Is(s.Commit.ChangePlans(s.ctx, func(plans lookup.Plans) error {
		plans["basic"] = lookup.Plan{Quota: 12345, Undelete: day}
		return nil
	}), nil)
	s.FailOnce(5)
	if _, err := s.sweeper.Sweep(s.ctx); err == nil {
		t.Error("the failure of one account is not reported")
	}
	s.pass(0)
	for _, id := range ids {
		quota, quotaErr := s.Store.Open(id).Quota()
		hidden, err := s.Store.Open(id).ReadUndelete()
		if quotaErr != nil || err != nil || quota.LimitBytes != 12345 || hidden.Keep != day {
			t.Errorf("got %+v, %v, %+v, %v", quota, quotaErr, hidden, err)
		}
	}
}

// The sweep sees no pause before or after, and the account has not changed.
func TestErasureFollowsShortPause(t *testing.T) {
	s := newShop(t)
	s.CloseAccount(anna, false)
	s.pass(0)
	s.AdvanceTime(8 * day)
	mail := s.Store.Solo(s.ReadInfo(s.Anna).Group)
	mail.OnRead(func() error { return s.Closures.PauseErasure(s.ctx) }) // when it looks for queued mail
	s.Is(dropValue(s.sweeper.Sweep(s.ctx)), nil)
	mail.OnRead(nil)
	if got := s.ReadInfo(s.Anna).Status; got != lookup.Reopenable {
		t.Fatalf("status %v in the pause", got)
	}
	s.Is(s.Closures.ResumeErasure(s.ctx), nil)
	s.pass(0)
	if got := s.ReadInfo(s.Anna).Status; got != lookup.Closed {
		t.Errorf("status %v after the pause", got)
	}
}

func TestStatusWhileAccountsLoad(t *testing.T) {
	s := newShop(t)
	for _, id := range s.addCustomers(100) {
		s.Is(s.Commit.SetQuota(s.ctx, id, 77, 0), nil)
	}
	ended, cancel := context.WithCancel(s.ctx)
	cancel()
	if lines := s.Closures.SummarizeErasures(ended); len(lines) != 1 || lines[0].Code != "accounts_loading" {
		t.Errorf("without time to load the accounts: %v", lines)
	}
	if lines := s.Closures.SummarizeErasures(s.ctx); len(lines) > 0 {
		t.Errorf("with time: %v", lines)
	}
}
