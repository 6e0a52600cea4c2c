package billing_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// runMailedRefund runs the command in the operator's last mail, twice.
func (s *shop) runMailedRefund() {
	s.Helper()
	inbox := s.readInbox(s.root)
	command := regexp.MustCompile(`altmail billing refund (\S+) (\S+)`).FindStringSubmatch(inbox[len(inbox)-1])
	if command == nil {
		s.Fatalf("no command in %q", inbox)
	}
	for range 2 {
		testkit.Must(s.RefundPayment(s.ctx, command[1], command[2]))
	}
}

func (s *shop) setDate(b buyer, paidUntil time.Time) {
	testkit.Must(s.Terms.SetTerms(s.ctx, b.address, provision.TermsChange{PaidUntil: formatDay(paidUntil)}))
}

func TestLargerPlanBeginsAtOnceAndSmallerOneWaits(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	s.post(b.prepay(s.Now(), "small", "cs_small"))
	s.pass(90 * day)
	left := s.readTerms(b.id).PaidUntil.Sub(s.Now().Truncate(day))
	smallAgain := s.Now().AddDate(1, 0, 0)
	s.post(b.prepay(s.Now(), "large", "cs_large"))
	s.wantAccount(b.id, "large", smallAgain.Add(left), false)
	s.wantStatus("", "")
	s.wantError(s.Plans.RemovePlan(s.ctx, "small"), mailstore.ErrNotPermitted)

	s.pass(smallAgain.Sub(s.Now()) - 10*day)
	s.wantMail(b.id, 0)
	s.pass(4 * day)
	s.pass(5 * day)
	s.wantMail(b.id, 1, "smaller plan", "1.0 GiB", "subscribe-large", "prepay-large")
	s.wantAccount(b.id, "large", smallAgain.Add(left), false)
	s.pass(day)
	s.wantAccount(b.id, "small", smallAgain.Add(left), false)
}

func TestUpgradeKeepsLargerOwnQuota(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	testkit.NoError(t, s.Commit.ChangeAccount(s.ctx, b.id, func(c *commit.AccountChange) error {
		c.QuotaBytes = 5 << 30
		return nil
	}))
	s.post(b.prepay(s.Now(), "large", "cs_1"))
	if quota := testkit.Must(s.Lookup.AccountByID(b.id)).QuotaBytes; quota != 5<<30 || s.readTerms(b.id).Plan != "large" {
		t.Errorf("the account is %s", s.describe(b.id))
	}
}

func TestRefundedMonthLeavesPrepaidYear(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	retried := b.renew(s.Now().Add(30*day), "small")
	s.pass(35 * day)
	s.post(b.prepay(s.Now(), "small", "cs_year"), retried)
	s.pass(0)
	s.wantMail(b.id, 1, "pay twice", "in advance", b.Subscription, portal)
	s.post(b.DeleteSubscription(s.Now()), b.RefundCharge("pi_month", s.Now()))
	s.runMailedRefund()
	s.post(retried)
	s.wantAccount(b.id, "small", s.Now().AddDate(1, 0, -1), false)
	s.wantStatus("", "")

	_, err := s.RefundPayment(s.ctx, "in_unknown", b.address)
	s.wantError(err, mailstore.ErrBadName)
}

func TestRefundNamesInvoiceOfItsCharge(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	start := s.Now()
	first := stripetest.Invoice{ID: "in_first", Price: "price_small", Start: start, End: start.Add(30 * day)}
	s.post(b.checkOut(start), b.PayInvoice(first), b.renew(first.End, "small"))
	for i, field := range []string{fmt.Sprintf(`"created":%d`, start.Unix()), `"invoice":"in_first"`} {
		s.post(fmt.Appendf(nil, `{"id":"evt_%d","type":"charge.refunded","created":%d,"data":{"object":{"id":"ch_1","customer":%q,%s}}}`,
			i, start.Add(40*day).Unix(), b.ID, field))
		s.wantMail(s.root, i+1, "billing refund in_first ")
	}
}

func TestPaymentThatWasRecordedByHandCountsOnce(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	late := b.prepay(s.Now(), "small", "cs_1")
	end := s.Now().AddDate(1, 0, -1)
	s.pass(time.Hour)
	s.setDate(b, end)
	s.post(late)
	s.wantAccount(b.id, "small", end, false)
	s.wantStatus("", "cs_1")
}

func TestSecondSubscriptionIsAnnounced(t *testing.T) {
	s := newShop(t)
	old := s.subscribe()
	s.pass(10 * day)
	next := buyer{Customer: stripetest.NewSubscriber(old.Reference)}
	s.post(next.checkOut(s.Now()), next.renew(s.Now(), "large"))
	s.pass(20 * day)
	s.post(old.renew(s.Now(), "small"))
	s.pass(0)
	s.wantAccount(old.id, "large", s.Now().Add(61*day), true)
	s.wantMail(old.id, 1, "Cancel the subscription to the plan small", "Keep the subscription to the plan large", "only your newest")
	s.wantMail(s.root, 1, "cancel "+old.Subscription, old.address)
	s.wantStatus("", "pay twice: 1")
	s.post(next.UpdateSubscription(s.Now().Add(10*day), "past_due", false)) // the advice stays the same
	if doubts := testkit.Must(s.ReadStatus(s.ctx)).Doubts; len(doubts) != 1 || doubts[0].Subscription != old.Subscription {
		t.Errorf("the status lists %+v", doubts)
	}
	testkit.NoError(t, s.DismissItem(s.ctx, old.Subscription))
	s.wantStatus("", "")
}

func TestFigures(t *testing.T) {
	s := newShop(t)
	late, canceled, closed := s.subscribe(), s.subscribe(), s.subscribe()
	s.subscribe() // its renewal is awaited
	s.pass(30 * day)
	s.post(late.UpdateSubscription(s.Now(), "past_due", false), canceled.renew(s.Now(), "small"), closed.renew(s.Now(), "small"))
	s.pass(day)
	s.signUp()
	testkit.Must(s.rules.Closures.CloseOwnAccount(s.ctx, closed.id))
	s.post(s.signUp().prepay(s.Now(), "large", "cs_1"), canceled.UpdateSubscription(s.Now(), "active", true))
	f := testkit.Must(s.ReadFigures(s.ctx))
	if !maps.Equal(f.Paying, map[string]int{"small": 2, "large": 1}) || f.New != 1 || f.Canceled != 1 || f.Late != 1 {
		t.Errorf("the figures are %+v", f)
	}
	if s.Now().Sub(f.LastEvent) > time.Hour {
		t.Errorf("the last event was at %v", f.LastEvent)
	}
}

// rewriteAsFormerVersion drops what version 0.1.0 drops when it changes an account's ledger.
func (s *shop) rewriteAsFormerVersion(id mailstore.AccountID) {
	testkit.NoError(s.T, s.Commit.ChangeAccount(s.ctx, id, func(c *commit.AccountChange) error {
		c.Terms.Ledger = lookup.LedgerSummary{}
		return commit.EditRecord(c, ledger.Record, func(l *json.RawMessage) error {
			*l = regexp.MustCompile(`,"ordered":"[^"]*"|,"failed":"[^"]*"|,"applied":{[^}]*}`).ReplaceAll(*l, nil)
			return nil
		})
	}))
}

func TestSubscribersOfFormerVersion(t *testing.T) {
	s := newShop(t)
	silent, failed := s.subscribe(), s.subscribe()
	end := s.Now().Add(30 * day)
	s.store.Advance(35 * day)
	s.post(failed.UpdateSubscription(end, "past_due", false))
	s.rewriteAsFormerVersion(silent.id)
	s.rewriteAsFormerVersion(failed.id)
	s.pass(0)
	s.wantAccount(silent.id, "small", end, true)
	s.wantMail(silent.id, 0)
	s.wantMail(failed.id, 1, "needs payment")
	s.wantStatus("", "not reported: 1")
}

func TestSecondPaymentOfFormerVersionIsAnnounced(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	s.post(b.prepay(s.Now(), "small", "cs_1"))
	s.rewriteAsFormerVersion(b.id)
	s.pass(0)
	s.wantMail(b.id, 1, "pay twice")
}

func TestWrongClockEndsNoPlanForGood(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	s.post(b.prepay(s.Now(), "large", "cs_1"), b.prepay(s.Now(), "small", "cs_2"))
	want := s.describe(b.id)
	s.Settings.WallClock = func() time.Time { return s.Now().Add(400 * day) }
	s.pass(0)
	s.Settings.WallClock = s.Now
	s.pass(day)
	if got := s.describe(b.id); got != want {
		t.Errorf("the account is %q, want %q", got, want)
	}
}

// The date of a new account may stand for an earlier payment, but not for a later one.
func TestLateEventOfAddedAccount(t *testing.T) {
	s := newShop(t)
	for i, c := range []struct {
		paid, until time.Duration
		warning     string
	}{{day, 61 * day, ""}, {-day, 30 * day, "in_"}} {
		now := s.Now()
		added := provision.NewAccount{Address: []string{"anna@example.org", "bo@example.org"}[i], Invite: true, Operator: true}
		added.Terms = provision.TermsChange{Plan: "small", PaidUntil: formatDay(now.Add(30 * day))}
		_, _, err := s.rules.Accounts.AddAccount(s.ctx, added)
		testkit.NoError(t, err)
		id := testkit.Must(s.Lookup.AccountByAddress(added.Address)).ID
		b := buyer{Customer: stripetest.NewSubscriber(testkit.Must(s.Lookup.DerivePaymentReference(id, added.Address)))}
		s.pass(2 * day)
		s.post(b.checkOut(now.Add(c.paid)), b.renew(now.Add(c.paid), "small"))
		s.wantAccount(id, "small", now.Add(c.until), true)
		s.wantStatus("", c.warning)
	}
}
