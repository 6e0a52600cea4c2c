package billing_test

import (
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func (s *shop) importTwice(objects ...[]byte) {
	s.Helper()
	for range 2 {
		for _, object := range objects {
			testkit.Must(s.ImportObject(s.ctx, object))
		}
	}
}

func describeMonth(start time.Time, plan string) stripetest.Invoice {
	return stripetest.Invoice{ID: stripetest.NewID("in"), Price: "price_" + plan, Start: start, End: start.Add(30 * day)}
}

func TestBrokenWebhookRestrictsNobody(t *testing.T) {
	s := newShop(t)
	byEvents, byList, byLine, prepaid := s.subscribe(), s.subscribe(), s.subscribe(), s.signUp()
	start := s.Now()
	s.setDate(prepaid, start.Add(50*day))
	for days := 1; days <= 100; days++ {
		s.pass(day)
		// Wrong signatures neither cause nor hide the warning.
		forged := byEvents.UpdateSubscription(s.Now(), "past_due", false)
		s.send(forged, stripe.SignEvent(forged, secret+"x", s.Now()))
		if days < 32 {
			s.wantStatus("", "")
		} else if days > 33 {
			s.wantStatus("", "not reported: 3")
		}
	}
	// The first event that gets through does not end the hold.
	s.post(byEvents.renew(start.Add(90*day), "small"))
	s.pass(day)

	s.importTwice(byEvents.renew(start.Add(30*day), "small"), prepaid.prepay(start.Add(45*day), "small", "cs_1"))
	s.importTwice(byList.ListSubscription("active", true, describeMonth(start.Add(90*day), "large")))
	end := start.Add(120 * day)
	for range 2 {
		testkit.Must(s.ImportCustomer(s.ctx, billing.Customer{
			Address: byLine.address, Plan: "small", PaidUntil: formatDay(end), Subscription: byLine.Subscription,
		}))
	}
	s.pass(0)
	s.wantStatus("", "")
	s.wantAccount(byEvents.id, "small", end, true)
	s.wantAccount(byList.id, "large", end, false)
	s.wantAccount(byLine.id, "small", end, true)
	s.wantAccount(prepaid.id, "small", start.Add(51*day).AddDate(1, 0, -1), false)
	for _, b := range []buyer{byEvents, byList, byLine, prepaid} {
		s.wantMail(b.id, 0)
	}
	s.pass(15 * day)
	s.wantMail(byList.id, 1, "needs payment")
}

func TestOperatorDecidesAboutSilence(t *testing.T) {
	s := newShop(t)
	dismissed, ended, postponed, failed := s.subscribe(), s.subscribe(), s.subscribe(), s.subscribe()
	s.store.Advance(35 * day)
	s.post(failed.UpdateSubscription(s.Now(), "past_due", false))
	s.pass(0)
	s.wantStatus("", "not reported: 3")
	s.wantMail(failed.id, 1, "needs payment") // the webhook works, so only the others wait
	s.wantMail(dismissed.id, 0)

	testkit.NoError(t, s.DismissItem(s.ctx, dismissed.Subscription))
	testkit.Must(s.Terms.SetTerms(s.ctx, ended.address, provision.TermsChange{Renews: new(false)}))
	s.setDate(postponed, s.Now().Add(10*day))
	s.pass(0)
	s.wantStatus("", "")
	s.wantMail(dismissed.id, 1, portal)
	s.wantMail(ended.id, 1, ended.Reference)

	// A decision or a failure is about one renewal.
	s.post(dismissed.renew(s.Now(), "small"), failed.renew(s.Now(), "small"), ended.renew(s.Now(), "small"))
	s.pass(35 * day)
	s.wantStatus("", "not reported: 4")
	s.wantMail(postponed.id, 0)
}

func TestListsAndInvoicesCountOnce(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	b.Version = stripetest.BeforeBasil
	month := describeMonth(s.Now().Add(30*day), "small")
	s.pass(40 * day)
	list := b.ListSubscription("active", false, month)
	s.importTwice(list, b.PayInvoice(month))
	s.wantAccount(b.id, "small", month.End, true)

	// An old list undoes neither a refund nor a cancellation.
	testkit.Must(s.RefundPayment(s.ctx, month.ID, b.address))
	s.post(b.UpdateSubscription(s.Now(), "active", true))
	s.importTwice(list)
	s.wantAccount(b.id, "small", month.Start, false)

	if notes := testkit.Must(s.ImportObject(s.ctx, list)); len(notes) != 1 {
		t.Errorf("the list disagrees with an event, and the notes are %q", notes)
	}

	_, err := s.ImportObject(s.ctx, stripetest.NewSubscriber("").ListSubscription("active", false, month))
	s.wantError(err, mailstore.ErrBadName)
	_, err = s.ImportObject(s.ctx, b.ListSubscription("active", false, describeMonth(month.End, "new")))
	s.wantError(err, mailstore.ErrBadName)
}

func TestListShowsShorterPeriod(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	year := stripetest.Invoice{ID: "in_year", Price: "price_small", Start: s.Now(), End: s.Now().AddDate(1, 0, 0)}
	s.post(b.checkOut(s.Now()), b.PayInvoice(year))
	s.pass(40 * day)
	month := describeMonth(s.Now(), "large")
	s.importTwice(b.ListSubscription("active", false, month), b.ListSubscription("active", false, year))
	s.wantAccount(b.id, "large", year.End, true)

	// An imported period may stand for several invoices, so no refund is to name it.
	s.post(b.RefundCharge("pi_1", s.Now()))
	s.wantMail(s.root, 1, "billing refund INVOICE")
}

func TestOldFileUndoesNoCorrection(t *testing.T) {
	s := newShop(t)
	line := billing.Customer{Address: "anna@example.org", Plan: "small", PaidUntil: formatDay(s.Now().Add(20 * day))}
	id := s.store.AddAccount(line.Address, "secret")
	testkit.Must(s.ImportCustomer(s.ctx, line))
	for _, days := range []time.Duration{20, 400, 10} {
		date := s.Now().Add(days * day)
		testkit.Must(s.Terms.SetTerms(s.ctx, line.Address, provision.TermsChange{Plan: "large", PaidUntil: formatDay(date)}))
		testkit.Must(s.ImportCustomer(s.ctx, line))
		s.wantAccount(id, "large", date, false)
	}
}

func TestListedFailurePaysNothing(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	failure := s.Now().Add(60 * day)
	s.pass(100 * day)
	s.importTwice(
		b.ListSubscription("past_due", false, describeMonth(failure, "small")),
		b.ListSubscription("past_due", false, describeMonth(failure.Add(30*day), "small")))
	s.pass(0)
	s.wantAccount(b.id, "small", failure, true)
	s.wantMail(b.id, 1, "needs payment")
	s.importTwice(b.ListSubscription("canceled", true, describeMonth(failure.Add(30*day), "small")))
	s.wantAccount(b.id, "small", failure, false)
}

// makeLostBuyer returns a buyer whose account the cluster does not know, as after a restore.
func (s *shop) makeLostBuyer(address string) buyer {
	reference := testkit.Must(s.Lookup.DerivePaymentReference(commit.NewAccountID(), address))
	return buyer{Customer: stripetest.NewSubscriber(reference), address: address}
}

func TestRestoreKeepsNewCustomers(t *testing.T) {
	s := newShop(t)
	now := s.Now()
	cleo, dan, taken := s.makeLostBuyer("cleo@example.org"), s.makeLostBuyer("dan@example.org"), s.makeLostBuyer(postmaster)
	testkit.NoError(t, commit.SetRecord(s.ctx, s.Commit, lookup.RecordLoginsClosed, "restore"))
	s.incarnation = "restored"
	events := [][]byte{cleo.renew(now, "large"), cleo.checkOut(now), dan.prepay(now, "small", "cs_dan")}
	s.importTwice(events...)
	testkit.NoError(t, s.SetSecrets(s.ctx, []string{secret}))
	s.post(taken.prepay(now, "small", "cs_taken"))
	s.incarnation = "restored again"
	if status := s.sendSigned(events[0]); status != 503 {
		t.Errorf("a secret from before the restore gets %d", status)
	}
	testkit.NoError(t, commit.SetRecord(s.ctx, s.Commit, lookup.RecordLoginsClosed, ""))
	s.pass(25 * day)

	for _, item := range testkit.Must(s.ReadStatus(s.ctx)).Items {
		if (item.ID() == "cs_taken") != (item.Address == postmaster) {
			t.Errorf("the status lists %+v", item)
		}
	}
	testkit.NoError(t, s.DismissItem(s.ctx, "cs_taken"))
	for _, name := range []string{"cleo", "dan"} {
		_, err := s.Lookup.Route(s.ctx, name, "example.org")
		s.wantError(err, lookup.ErrPaymentWaits)
		_, err = s.trySignUp(name+"@example.org", "192.0.2.1")
		s.wantError(err, provision.ErrNameTaken)
	}
	testkit.NoError(t, s.AssignItem(s.ctx, s.findItem("in_"), cleo.address))
	testkit.NoError(t, s.AssignItem(s.ctx, "cs_dan", dan.address))
	s.post(events...)
	s.post(dan.prepay(now, "small", "cs_again")) // with the link of the lost account
	s.wantStatus("", "")
	s.wantAccount(testkit.Must(s.Lookup.AccountByAddress(cleo.address)).ID, "large", now.Add(30*day), true)
	s.wantAccount(testkit.Must(s.Lookup.AccountByAddress(dan.address)).ID, "small", now.AddDate(2, 0, -1), false)
}

func TestLatePaymentBringsBackOnlyAnExpiredSignUp(t *testing.T) {
	s := newShop(t)
	expired, erased := s.signUp(), s.signUp()
	late, copied := expired.prepay(s.Now(), "small", "cs_late"), erased.prepay(s.Now(), "small", "cs_copied")
	s.post(copied)
	testkit.Must(s.rules.Closures.EraseAccount(s.ctx, erased.address))
	s.pass(2 * day)
	s.wantStatusOf(expired, lookup.Closed)
	s.post(late, copied)
	testkit.NoError(t, s.AssignItem(s.ctx, "cs_late", expired.address))
	_, err := s.Lookup.AccountByAddress(erased.address)
	s.wantError(err, mailstore.ErrNoAddress)
}

func TestRefundOfLostAccountFreesItsAddress(t *testing.T) {
	s := newShop(t)
	b := s.makeLostBuyer("cleo@example.org")
	s.post(b.prepay(s.Now(), "small", "cs_1"), b.RefundCharge("pi_cs_1", s.Now()))
	s.wantMail(s.root, 1, "billing dismiss cs_1")
	testkit.NoError(t, s.DismissItem(s.ctx, "cs_1"))
	s.pass(0)
	s.pass(22 * day)
	testkit.Must(s.trySignUp(b.address, "192.0.2.1"))
}

// No event reaches an account that only looks erased, so it must not wait for one.
func TestConcealedAccountAwaitsNoRenewal(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	testkit.Must(s.Terms.SetTerms(s.ctx, b.address, provision.TermsChange{PaidUntil: formatDay(s.Now().Add(-90 * day)), Step: "closed"}))
	s.pass(0)
	testkit.NoError(t, s.Commit.ChangeTerms(s.ctx, b.id, func(t *lookup.Terms) error {
		t.Closure.Concealed = true // as by a preservation, which ends before the next sweep
		return nil
	}))
	s.store.Advance(35 * day)
	s.wantStatus("", "")
	s.pass(0)
	s.pass(10 * day)
	if status := testkit.Must(s.Lookup.AccountByID(b.id)).Status; status == lookup.Reopenable {
		t.Error("the account is not erased after its preservation")
	}
}
