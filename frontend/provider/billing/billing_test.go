package billing_test

import (
	"bytes"
	"iter"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// listOrders yields every order of the numbers below n.
func listOrders(n int) iter.Seq[[]int] {
	return func(yield func([]int) bool) {
		if n == 0 {
			yield(nil)
			return
		}
		for order := range listOrders(n - 1) {
			for i := range n {
				if !yield(slices.Insert(slices.Clone(order), i, n-1)) {
					return
				}
			}
		}
	}
}

func TestEveryOrderGivesTheSameAccount(t *testing.T) {
	// All is in one second unless a story says otherwise, because Stripe's times can tie.
	now := time.Date(time.Now().Year()+1, 3, 10, 12, 0, 0, 0, time.UTC)
	end := now.Add(30 * day)
	for name, story := range map[string]struct {
		events    func(buyer) [][]byte
		plan      string
		paidUntil time.Time
		renews    bool
	}{
		"upgrade and cancellation": {func(b buyer) [][]byte {
			upgrade := stripetest.Invoice{ID: stripetest.NewID("in"), Price: "price_large", FormerPrice: "price_small", Start: now, End: end}
			return [][]byte{b.checkOut(now), b.renew(now, "small"), b.PayInvoice(upgrade), b.UpdateSubscription(now, "active", true)}
		}, "large", end, false},
		"renewal with another plan after a failed payment": {func(b buyer) [][]byte {
			return [][]byte{b.checkOut(now), b.renew(now, "large"), b.UpdateSubscription(end, "past_due", false), b.renew(end, "small")}
		}, "small", end.Add(30 * day), true},
		"cancellation withdrawn": {func(b buyer) [][]byte {
			return [][]byte{
				b.checkOut(now), b.renew(now, "small"),
				b.UpdateSubscription(now.Add(time.Second), "active", true), b.UpdateSubscription(now.Add(2*time.Second), "active", false),
			}
		}, "small", end, true},
		"deletion is final": {func(b buyer) [][]byte {
			return [][]byte{b.checkOut(now), b.renew(now, "small"), b.DeleteSubscription(now), b.UpdateSubscription(end, "active", false)}
		}, "small", end, false},
		"a new subscription outlives the former": {func(b buyer) [][]byte {
			next := buyer{Customer: stripetest.NewSubscriber(b.Reference)}
			failed := b.CompleteCheckout(stripetest.Session{ID: stripetest.NewID("cs")}, now, false)
			return [][]byte{failed, b.DeleteSubscription(end), next.checkOut(now), next.renew(now, "large")}
		}, "large", end, true},
		"prepaid twice, by direct debit": {func(b buyer) [][]byte {
			c := stripetest.Customer{Reference: b.Reference}
			session := stripetest.Session{ID: stripetest.NewID("cs"), PaymentLink: "plink_small"}
			return [][]byte{
				c.CompleteCheckout(session, now.Add(-3*day), false), c.ConfirmCheckout(session, now),
				b.prepay(now.Add(2*day), "small", stripetest.NewID("cs")),
			}
		}, "small", now.AddDate(2, 0, -1), false},
		"prepaid after a subscription": {func(b buyer) [][]byte {
			return [][]byte{
				b.checkOut(now), b.renew(now, "small"), b.DeleteSubscription(now), b.prepay(now.Add(day), "large", stripetest.NewID("cs")),
			}
		}, "large", end.AddDate(1, 0, 0), false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.store.Advance(end.Sub(s.Now()))
			versions := []string{stripetest.BeforeBasil, stripetest.AfterBasil}
			for order := range listOrders(len(story.events(buyer{}))) {
				b := s.signUp()
				b.Version = versions[s.accounts%2]
				events := story.events(b)
				for _, i := range order {
					s.post(events[i], events[order[0]])
				}
				s.wantAccount(b.id, story.plan, story.paidUntil, story.renews)
				terms := s.readTerms(b.id)
				s.post(events...)
				if again := s.readTerms(b.id); again != terms {
					t.Fatalf("order %v: a repetition changes the terms from %+v to %+v", order, terms, again)
				}
				if items := testkit.Must(billing.ListItems(s.Service)); len(items) > 0 {
					t.Fatalf("order %v leaves %+v", order, items)
				}
			}
		})
	}
}

// Whichever commit fails, the answer is not 200, and the repetition completes the event.
func TestInterruptedEvents(t *testing.T) {
	s := newShop(t)
	for failAt := 1; ; failAt++ {
		b := s.signUp()
		left := failAt
		s.store.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
			left--
			if left == 0 {
				return cluster.ErrUnavailable
			}
			return nil
		})
		now := s.Now()
		for _, event := range [][]byte{b.renew(now, "large"), b.checkOut(now)} {
			if status := s.sendSigned(event); status == http.StatusServiceUnavailable {
				s.post(event)
			}
		}
		s.wantAccount(b.id, "large", now.Add(30*day), true)
		s.wantStatus("", "")
		if left > 0 {
			return
		}
	}
}

func TestWrongSecretIsLoggedSparingly(t *testing.T) {
	s := newShop(t)
	var log bytes.Buffer
	s.Service.Log = slog.New(slog.NewTextHandler(&log, nil))
	now := s.Now()
	s.Service.Now = func() time.Time { return now }
	event := []byte("{}")
	for range 3 {
		s.send(event, stripe.SignEvent(event, secret+"x", now))
	}
	if strings.Count(log.String(), "refused a webhook") != 1 {
		t.Errorf("the log has:\n%s", &log)
	}
}

func TestRefusedWebhooks(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	event := b.prepay(s.Now(), "small", "cs_1")
	large := slices.Concat(event, bytes.Repeat([]byte(" "), billing.MaxBody))
	before := s.store.Directory().LastChange()
	for name, c := range map[string]struct{ got, want int }{
		"no signature":   {s.send(event, ""), 400},
		"another secret": {s.send(event, stripe.SignEvent(event, secret+"x", s.Now())), 400},
		"another body":   {s.send(append(event, ' '), stripe.SignEvent(event, secret, s.Now())), 400},
		"old":            {s.send(event, stripe.SignEvent(event, secret, s.Now().Add(-6*time.Minute))), 400},
		"large":          {s.sendSigned(large), 413},
		"no event":       {s.sendSigned([]byte("hello")), 400},
		"unknown type":   {s.sendSigned([]byte(`{"id":"evt_1","type":"invoice.payment_failed"}`)), 200},
	} {
		if c.got != c.want {
			t.Errorf("%s: status %d, want %d", name, c.got, c.want)
		}
	}
	if s.store.Directory().LastChange() != before {
		t.Fatal("a refused event changed the directory")
	}

	wantStatus := func(want int) {
		t.Helper()
		if got := s.sendSigned(event); got != want {
			t.Fatalf("status %d, want %d", got, want)
		}
	}
	s.store.Unavailable(true)
	wantStatus(503)
	s.store.Unavailable(false)
	testkit.NoError(t, commit.SetRecord(s.ctx, s.Commit, lookup.RecordLoginsClosed, "restore"))
	wantStatus(503)
	testkit.NoError(t, commit.SetRecord(s.ctx, s.Commit, lookup.RecordLoginsClosed, ""))
	testkit.NoError(t, s.SetSecrets(s.ctx, nil))
	wantStatus(404)
	if terms := s.readTerms(b.id); !terms.IsPending() {
		t.Fatal("the account is open")
	}
	s.wantError(s.SetSecrets(s.ctx, []string{"sk_live_0123456789abcdef"}), mailstore.ErrBadName)
	testkit.NoError(t, s.SetSecrets(s.ctx, []string{secret + "new", secret}))
	wantStatus(200)

	s.Domains.StolenEpoch = func() (uint32, error) { return 1, nil }
	s.wantStatus("", "stolen")
	testkit.NoError(t, s.SetSecrets(s.ctx, []string{secret + "new"}))
	s.wantStatus("", "")
	wantStatus(400)
}

func TestLateCopyOfRefundedPayment(t *testing.T) {
	s := newShop(t)
	now := s.Now()
	prepaid, subscriber := s.signUp(), s.subscribe()
	s.post(prepaid.prepay(now, "small", "cs_1"))
	for i, c := range []struct {
		buyer
		payment, refund []byte
	}{
		{prepaid, prepaid.prepay(now, "large", "cs_2"), stripetest.Customer{}.RefundCharge("pi_cs_2", now)},
		{subscriber, subscriber.renew(now.Add(30*day), "large"), subscriber.RefundCharge("pi_3", now.Add(30*day))},
	} {
		before := s.readTerms(c.id)
		s.post(c.payment)
		paid := s.describe(c.id)
		s.post(c.refund, c.refund)
		if got := s.describe(c.id); got != paid {
			t.Fatalf("the refund changes the account from %q to %q", paid, got)
		}
		s.wantMail(s.root, i+1, "Stripe reports a refund")
		s.runMailedRefund()
		s.post(c.payment)
		s.wantAccount(c.id, "small", before.PaidUntil, before.Renews)
	}
	// The next payment does not revive the refunded one.
	s.post(prepaid.prepay(now, "small", "cs_3"))
	s.wantAccount(prepaid.id, "small", now.AddDate(1, 0, 0).AddDate(1, 0, -1), false)

	s.post(subscriber.DisputeCharge("pi_3", now))
	s.wantMail(s.root, 3, "a dispute", "dp_", "pi_3")
}

// A refund waits until it can be mailed.
func TestRefundWithoutPostmaster(t *testing.T) {
	s := newShop(t)
	testkit.NoError(t, s.Commit.SetPostmaster(s.ctx, 0))
	s.post(stripetest.Customer{}.RefundCharge("pi_1", s.Now()))
	s.pass(2 * billing.KeepItems)
	s.wantStatus("", "evt_")
	testkit.NoError(t, s.Commit.SetPostmaster(s.ctx, s.root))
	s.pass(0)
	s.wantMail(s.root, 1, "pi_1")
}

func TestPaymentsAreNeverDropped(t *testing.T) {
	s := newShop(t)
	now := s.Now()
	stranger := buyer{Customer: stripetest.NewSubscriber("")}
	newPrice, newLink, noInvoice, erased := s.signUp(), s.signUp(), s.signUp(), s.signUp()
	testkit.Must(s.rules.Closures.EraseAccount(s.ctx, erased.address))
	forged := buyer{Customer: stripetest.Customer{Reference: newLink.Reference[:16] + strings.Repeat("0", 32)}}

	s.post(stranger.renew(now, "large"))
	s.wantStatus("in_", "")
	s.pass(billing.Patience + time.Second)
	s.wantStatus("", "in_")
	s.post(
		stranger.UpdateSubscription(now, "active", false),
		newPrice.checkOut(now), newPrice.renew(now, "new"),
		newLink.prepay(now, "new", "cs_link"),
		noInvoice.checkOut(now),
		erased.prepay(now, "small", "cs_erased"),
		forged.prepay(now, "small", "cs_forged"),
		[]byte(`{"id":"evt_thin","type":"v1.invoice.paid"}`),
	)
	s.pass(400 * day)
	s.wantStatus("", ": 8 (")
	var reasons []string
	for _, item := range testkit.Must(billing.ListItems(s.Service)) {
		reasons = append(reasons, item.Reason)
	}
	for _, want := range []string{"no account", "price_new", "plink_new", "invoice.paid", "erased", "thin event"} {
		if len(reasons) != 8 || !strings.Contains(strings.Join(reasons, "\n"), want) {
			t.Fatalf("no %q in %q", want, reasons)
		}
	}

	// The accounts have waited, and open once the plan has their ids.
	s.policy.Schedule = provision.Schedule{}
	testkit.Must(s.Plans.SetPlan(s.ctx, "large", func(p *lookup.Plan) {
		p.Sale.Prices = append(p.Sale.Prices, "price_new")
		p.Sale.PrepaidID = "plink_new"
	}))
	s.pass(0)
	s.wantAccount(newPrice.id, "large", now.Add(30*day), true)
	s.wantAccount(newLink.id, "large", now.AddDate(1, 0, -1), false)

	// The operator gives the stranger's subscription to an account, and its next invoice follows.
	invoice := testkit.Must(s.ReadStatus(s.ctx)).Items[0].ID()
	testkit.NoError(t, s.AssignItem(s.ctx, invoice, noInvoice.address))
	s.post(stranger.renew(now.Add(30*day), "large"))
	s.wantAccount(noInvoice.id, "large", now.Add(60*day), true)

	s.wantError(s.AssignItem(s.ctx, "evt_thin", newLink.address), mailstore.ErrNotPermitted)
	s.wantError(s.DismissItem(s.ctx, "in_unknown"), mailstore.ErrBadName)
	for _, item := range testkit.Must(s.ReadStatus(s.ctx)).Items {
		testkit.NoError(t, s.DismissItem(s.ctx, item.ID()))
	}
	s.post(newLink.prepay(now, "small", "cs_forged")) // a dismissed payment is never applied
	s.wantAccount(newLink.id, "large", now.AddDate(1, 0, -1), false)
	s.post(newPrice.DeleteSubscription(s.Now()), stranger.DeleteSubscription(s.Now()))
	s.wantStatus("", "")
	s.pass(billing.KeepItems + time.Second)
	if items := testkit.Must(billing.ListItems(s.Service)); len(items) > 0 {
		t.Fatalf("%+v are left", items)
	}
}

// If no more payments can be stored, Stripe is asked to repeat them.
func TestFullListRefusesPayments(t *testing.T) {
	s := newShop(t)
	stranger := buyer{}
	filler := billing.Item{State: billing.Review, Event: stripe.Event{Kind: stripe.Unreadable, ID: "evt_1"}}
	filler.Reason = strings.Repeat("x", 250<<10-200)
	testkit.NoError(t, commit.SetRecord(s.ctx, s.Commit, billing.NameItemRecord("cs_1"), []billing.Item{filler}))
	if status := s.sendSigned(stranger.prepay(s.Now(), "small", "cs_1")); status != http.StatusServiceUnavailable {
		t.Fatalf("status %d", status)
	}
}

func TestPaymentsThatNeedReview(t *testing.T) {
	s := newShop(t)
	now := s.Now()
	closed := s.subscribe()
	testkit.Must(s.rules.Closures.CloseOwnAccount(s.ctx, closed.id))
	invoice := closed.renew(now.Add(30*day), "small")
	s.post(invoice)
	s.pass(100 * day)
	if info := testkit.Must(s.Lookup.AccountByID(closed.id)); info.Status != lookup.Reopenable {
		t.Fatalf("the account is %v", info.Status)
	}
	s.wantStatus("", "in_")
	testkit.NoError(t, s.DismissItem(s.ctx, testkit.Must(billing.ListItems(s.Service))[0].ID()))
	s.post(invoice)
	s.wantStatus("", "")
}

func TestLedgerIsBounded(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	now := s.Now()
	first := b.prepay(now, "small", "cs_first")
	s.post(first)
	var customers []string
	for i := range ledger.MaxEntries + 2 {
		next := buyer{Customer: stripetest.NewSubscriber(b.Reference)}
		at := now.Add(time.Duration(i+1) * time.Hour)
		s.post(next.checkOut(at), next.renew(at, "small"), next.DeleteSubscription(at))
		customers = append(customers, next.ID)
	}
	l, _, err := lookup.ReadAccountRecord[ledger.Ledger](s.store.Open(b.id), ledger.Record)
	if err != nil || len(l.Payments) != ledger.MaxEntries || len(l.Subscriptions) != ledger.MaxSubscriptions {
		t.Fatalf("%d payments and %d subscriptions, error %v", len(l.Payments), len(l.Subscriptions), err)
	}
	for _, customer := range customers {
		if found := testkit.Must(s.Lookup.FindCustomer(s.ctx, customer)); !slices.Equal(found, []mailstore.AccountID{b.id}) {
			t.Fatalf("the customer %s finds %v", customer, found)
		}
	}
	s.post(first)
	s.wantAccount(b.id, "small", now.AddDate(1, 0, 31*len(customers)-1), false)
	s.wantStatus("", "cs_first")
}

func TestImportCustomer(t *testing.T) {
	s := newShop(t)
	now := s.Now()
	anna := buyer{stripetest.NewSubscriber(""), s.store.AddAccount("anna@example.org", "secret"), "anna@example.org"}
	bo := buyer{stripetest.NewSubscriber(""), s.store.AddAccount("bo@example.org", "secret"), "bo@example.org"}
	row := billing.Customer{Address: anna.address, Plan: "small", PaidUntil: formatDay(now), Customer: anna.ID, Subscription: anna.Subscription}
	for _, edit := range []func(*billing.Customer){
		func(c *billing.Customer) { c.Plan = "other" },
		func(c *billing.Customer) { c.PaidUntil = "" },
		func(c *billing.Customer) { c.Subscription = anna.ID },
	} {
		bad := row
		edit(&bad)
		_, err := s.ImportCustomer(s.ctx, bad)
		if err == nil || s.readTerms(anna.id) != (lookup.Terms{}) {
			t.Fatalf("%+v: error %v", bad, err)
		}
	}

	// A renewal comes between the export from Stripe and the import, and the import is repeated.
	s.post(anna.renew(now, "large"))
	for range 2 {
		testkit.Must(s.ImportCustomer(s.ctx, row))
		s.wantAccount(anna.id, "large", now.Add(30*day), true)
	}
	s.wantStatus("", "")
	row.Address = bo.address
	_, err := s.ImportCustomer(s.ctx, row)
	s.wantError(err, mailstore.ErrExists)

	// A customer's id is enough for the first subscription, but gives an account no second one.
	testkit.Must(s.Terms.SetTerms(s.ctx, bo.address, provision.TermsChange{Customer: bo.ID}))
	s.post(bo.renew(now, "small"))
	bo.Subscription = "sub_other"
	s.post(bo.renew(now.Add(day), "large"))
	s.wantAccount(bo.id, "small", now.Add(30*day), true)
}
