package billing_test

import (
	"net/url"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore/lookup"
)

func TestYearOfRenewalsSendsNoReminder(t *testing.T) {
	s := newShop(t)
	start := s.Now()
	b := s.subscribe()
	for range 12 {
		// Each payment is confirmed two days after its period has begun.
		start = start.Add(30 * day)
		for s.Now().Before(start.Add(2 * day)) {
			s.pass(2 * day)
		}
		s.post(b.renew(start, "small"))
	}
	s.wantAccount(b.id, "small", start.Add(30*day), true)
	s.wantMail(b.id, 0)
	s.wantMail(s.root, 0)
}

func TestLateSubscriber(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	paidEnd := s.readTerms(b.id).PaidUntil.Add(day)
	s.post(b.UpdateSubscription(s.Now().Add(30*day), "past_due", false))
	s.pass(paidEnd.Add(3*day - time.Minute).Sub(s.Now()))
	s.wantMail(b.id, 0)
	s.pass(time.Minute)
	s.wantMail(b.id, 1, "no payment has arrived", "payment method here:\r\n"+portal, "From "+formatDay(paidEnd.Add(14*day)))

	// Every later step says where to pay too, and the payment opens the closed account.
	for i, wait := range []time.Duration{12 * day, 17 * day, 31 * day} {
		s.pass(wait)
		s.wantMail(b.id, i+2, portal)
	}
	if mails := strings.Join(s.readInbox(b.id), ""); strings.Contains(mails, b.Reference) {
		t.Errorf("a subscriber is sent to a second payment:\n%s", mails)
	}
	s.wantMail(b.id, 4, "account is closed", "subscription still renews")
	s.policy.Page = "https://example.org/account/"
	_, refusal := s.Lookup.Login(s.ctx, b.address)
	if help := s.rules.Settings.DescribeBrand().FormatHelp(refusal); help != "; see https://example.org/account/" {
		t.Errorf("the refusal of a login ends with %q", help)
	}
	s.post(b.renew(s.Now(), "small"))
	s.wantAccount(b.id, "small", s.Now().Add(30*day), true)
}

// A subscriber is warned before a restriction, even if that comes within the three days.
func TestShortGrace(t *testing.T) {
	s := newShop(t)
	s.policy.Schedule.ReadOnlyAfter = 2 * day
	b := s.subscribe()
	s.post(b.UpdateSubscription(s.Now().Add(30*day), "past_due", false))
	s.pass(s.readTerms(b.id).PaidUntil.Add(2 * day).Sub(s.Now()))
	s.pass(23 * time.Hour)
	s.wantMail(b.id, 1, "needs payment")
}

func TestCancellationBringsOneReminder(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	s.pass(28 * day)
	// Reminders are forwarded without a limit, so the portal must not cause them at will.
	for i := range 6 {
		s.post(b.UpdateSubscription(s.Now(), "active", i%2 == 0))
		s.pass(time.Second)
	}
	s.wantMail(b.id, 1, "prepay-small?client_reference_id="+b.Reference, "12 months")
}

func TestReminderWithoutStripe(t *testing.T) {
	for want, provider := range map[string]provision.Provider{
		"Pay here:\r\nhttps://example.org/pay":               {PaymentURL: "https://example.org/pay"},
		"To pay, contact your provider:\r\nhelp@example.org": {SupportURL: "mailto:help@example.org"},
		"To pay, reply to this mail.":                        {},
	} {
		t.Run("", func(t *testing.T) {
			s := newShop(t)
			b := s.signUp()
			testkit.NoError(t, s.SetSecrets(s.ctx, nil))
			s.policy.Provider = provider
			testkit.Must(s.Terms.SetTerms(s.ctx, b.address, provision.TermsChange{PaidUntil: formatDay(s.Now())}))
			s.pass(0)
			s.wantMail(b.id, 1, want)
		})
	}
}

func TestClosingRenewingAccount(t *testing.T) {
	s := newShop(t)
	byUser, byOperator, erased, canceled := s.subscribe(), s.subscribe(), s.subscribe(), s.subscribe()
	s.post(canceled.DeleteSubscription(s.Now()))
	testkit.Must(s.rules.Closures.CloseOwnAccount(s.ctx, byUser.id))
	notes := testkit.Must(s.rules.Closures.CloseAccount(s.ctx, byOperator.address, true)).Notes
	notes = append(notes, testkit.Must(s.rules.Closures.EraseAccount(s.ctx, erased.address)).Notes...)
	notes = append(notes, testkit.Must(s.rules.Closures.CloseAccount(s.ctx, canceled.address, true)).Notes...)
	s.pass(0)
	if len(notes) != 2 || !strings.Contains(notes[1], "still renews") {
		t.Errorf("notes %q", notes)
	}
	s.wantMail(byUser.id, 1, "still renews", "Cancel it here:\r\n"+portal)
	s.wantMail(byOperator.id, 1, "still renews")
	if text := s.readInbox(canceled.id)[0]; strings.Contains(text, "renews") {
		t.Errorf("the mail after a cancellation:\n%s", text)
	}
	if report := s.readInbox(s.root)[0]; strings.Count(report, "still renews") != 2 {
		t.Errorf("the operator's mail:\n%s", report)
	}
}

// Nobody is offered what would be paid twice, and a larger plan is always for sale.
func TestOffers(t *testing.T) {
	s := newShop(t)
	now := s.Now()
	for name, c := range map[string]struct {
		terms  lookup.Terms
		offers string
	}{
		"free":        {lookup.Terms{Plan: "small"}, ""},
		"subscriber":  {lookup.Terms{Plan: "small", PaidUntil: now, Renews: true}, ""},
		"failed card": {lookup.Terms{Plan: "small", PaidUntil: now.Add(-20 * day), Renews: true, Unpaid: lookup.Unpaid{Step: lookup.StepReadOnly}}, ""},
		"cut off from the portal": {
			lookup.Terms{Plan: "small", PaidUntil: now.Add(-40 * day), Renews: true, Unpaid: lookup.Unpaid{Step: lookup.StepDeferred}},
			"prepay-small prepay-large ",
		},
		"prepaid small": {lookup.Terms{Plan: "small", PaidUntil: now.Add(100 * day)}, "prepay-small prepay-large subscribe-large "},
		"prepaid large": {lookup.Terms{Plan: "large", PaidUntil: now.Add(100 * day)}, "prepay-large prepay-small "},
		"near end":      {lookup.Terms{Plan: "large", PaidUntil: now.Add(10 * day)}, "prepay-large subscribe-large prepay-small subscribe-small "},
		"former":        {lookup.Terms{Plan: "gone", PaidUntil: now}, "prepay-small subscribe-small prepay-large subscribe-large "},
	} {
		got := ""
		for _, o := range testkit.Must(s.Plans.DescribeCheckout(s.store.Open(s.root), c.terms)).Offers {
			for _, link := range strings.Fields(o.PrepaidURL + " " + o.SubscribeURL) {
				got += testkit.Must(url.Parse(link)).Path[1:] + " "
			}
		}
		if got != c.offers {
			t.Errorf("%s: offers %q, want %q", name, got, c.offers)
		}
	}
}
