package billing_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"mime/quotedprintable"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"net/netip"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
	"altmail.se/altmail/frontend/provider/sweep"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const (
	day        = 24 * time.Hour
	secret     = "whsec_0123456789abcdef"
	postmaster = "postmaster@example.org"
	portal     = "https://stripe.example/portal"
)

// shop is a provider that sells the plans small and large.
type shop struct {
	*testing.T
	*billing.Service
	rules       *provision.Rules
	sweeper     *sweep.Sweeper
	ctx         context.Context
	store       *storetest.Stack
	policy      provision.Policy
	incarnation string
	root        mailstore.AccountID
	accounts    int
}

func newShop(t *testing.T) *shop {
	t.Parallel()
	store := storetest.NewWith(t, storetest.Options{GiveUp: 20 * time.Millisecond})
	s := &shop{T: t, ctx: t.Context(), store: store, policy: provision.Policy{
		SignUp:      true,
		Reservation: 365 * day,
		UndoClose:   7 * day,
		Schedule:    provision.Schedule{RemindBefore: 7 * day, ReadOnlyAfter: 14 * day, DeferAfter: 30 * day, CloseAfter: 60 * day},
		Provider:    provision.Provider{PaymentURL: portal},
	}}
	cfg := provisiontest.NewConfig(store)
	cfg.Settings.Policy = func() provision.Policy { return s.policy }
	cfg.Settings.Clock = func() (time.Time, string) { return store.Now(), s.incarnation }
	rules := provision.New(cfg)
	s.Service = billing.New(rules, store.Now)
	s.rules = rules
	s.sweeper = sweep.New(rules, s.Service)
	s.root = store.AddAccount(postmaster, "secret")
	testkit.NoError(t, s.Commit.SetPostmaster(s.ctx, s.root))
	testkit.NoError(t, s.SetSecrets(s.ctx, []string{secret}))
	for i, name := range []string{"small", "large"} {
		testkit.Must(s.Plans.SetPlan(s.ctx, name, func(p *lookup.Plan) {
			p.Quota = 1 << (30 + i)
			p.Sale = lookup.Sale{
				Prices:        []string{"price_" + name},
				SubscribeURL:  "https://stripe.example/subscribe-" + name,
				PrepaidURL:    "https://stripe.example/prepay-" + name,
				PrepaidID:     "plink_" + name,
				PrepaidMonths: 12,
			}
		}))
	}
	return s
}

func (s *shop) wantError(err, want error) {
	s.Helper()
	if !errors.Is(err, want) {
		s.Fatalf("error %v, want %v", err, want)
	}
}

// buyer is an account, with the customer of its first subscription.
type buyer struct {
	stripetest.Customer
	id      mailstore.AccountID
	address string
}

func (s *shop) trySignUp(address, remote string) (mailstore.AccountID, error) {
	return s.SignUps.AddPendingAccount(s.ctx, provision.SignUp{
		Address:  address,
		Plan:     "small",
		Password: []byte("a moose in the garden"),
		Remote:   netip.MustParseAddr(remote),
	})
}

func (s *shop) signUp() buyer {
	s.accounts++
	address := fmt.Sprintf("buyer%c%c@example.org", 'a'+s.accounts/8%8, 'a'+s.accounts%8)
	address = strings.Repeat("x", s.accounts/64) + address
	id := testkit.Must(s.trySignUp(address, "192.0.2.1"))
	return buyer{stripetest.NewSubscriber(testkit.Must(s.Lookup.DerivePaymentReference(id, address))), id, address}
}

// subscribe makes an account with a subscription to the plan small, which is paid for 30 days.
func (s *shop) subscribe() buyer {
	b := s.signUp()
	s.post(b.checkOut(s.Now()), b.renew(s.Now(), "small"))
	return b
}

func (b buyer) checkOut(at time.Time) []byte {
	return b.CompleteCheckout(stripetest.Session{ID: stripetest.NewID("cs")}, at, true)
}

// renew returns the invoice for 30 days.
func (b buyer) renew(start time.Time, plan string) []byte {
	return b.PayInvoice(stripetest.Invoice{ID: stripetest.NewID("in"), Price: "price_" + plan, Start: start, End: start.Add(30 * day)})
}

// prepay returns the payment for a year. Its payment intent is "pi_" and the id.
func (b buyer) prepay(at time.Time, plan, id string) []byte {
	c := stripetest.Customer{Reference: b.Reference}
	return c.CompleteCheckout(stripetest.Session{ID: id, PaymentLink: "plink_" + plan, PaymentIntent: "pi_" + id}, at, true)
}

func (s *shop) send(body []byte, signature string) int {
	r := httptest.NewRequest(http.MethodPost, billing.WebhookPath, bytes.NewReader(body))
	r.Header.Set(stripe.SignatureHeader, signature)
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w.Code
}

func (s *shop) sendSigned(body []byte) int {
	return s.send(body, stripe.SignEvent(body, secret, s.Now()))
}

func (s *shop) post(events ...[]byte) {
	s.Helper()
	for _, body := range events {
		if status := s.sendSigned(body); status != http.StatusOK {
			s.Fatalf("status %d for %s", status, body)
		}
	}
}

// pass moves the clock, and sweeps until nothing more is due. It is no outage, because the test's
// heartbeat is measured by the real clock.
func (s *shop) pass(d time.Duration) {
	s.store.Advance(d)
	testkit.NoError(s.T, s.Commit.AddDomain(s.ctx, "example.org")) // any entry moves the state's time
	for range 3 {
		testkit.Must(s.sweeper.Sweep(s.ctx))
	}
}

func (s *shop) readTerms(id mailstore.AccountID) lookup.Terms {
	return testkit.Must(s.store.Open(id).ReadTerms())
}

func formatDay(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// describe returns all that payments decide about an account.
func (s *shop) describe(id mailstore.AccountID) string {
	info := testkit.Must(s.Lookup.AccountByID(id))
	t := s.readTerms(id)
	return fmt.Sprintf("%v %s %dGiB %s renews=%v", info.Status, t.Plan, info.QuotaBytes>>30, formatDay(t.PaidUntil), t.Renews)
}

func (s *shop) wantAccount(id mailstore.AccountID, plan string, paidUntil time.Time, renews bool) {
	s.Helper()
	quota := map[string]int{"small": 1, "large": 2}[plan]
	want := fmt.Sprintf("active %s %dGiB %s renews=%v", plan, quota, formatDay(paidUntil), renews)
	if got := s.describe(id); got != want {
		s.Fatalf("the account is %q, want %q", got, want)
	}
}

// wantStatus checks that the notes and the warnings of cluster status have a text. "" stands for no line.
func (s *shop) wantStatus(note, warning string) {
	s.Helper()
	all := s.SummarizeBilling(s.ctx)
	notes := condition.ListTexts(all, condition.Note)
	warnings := condition.ListTexts(all, condition.Warning, condition.Problem)
	for want, lines := range map[*string][]string{&note: notes, &warning: warnings} {
		if (*want == "") != (len(lines) == 0) || !strings.Contains(strings.Join(lines, "\n"), *want) {
			s.Fatalf("notes %q and warnings %q, want %q and %q", notes, warnings, note, warning)
		}
	}
}

// readInbox returns the texts of an account's messages.
func (s *shop) readInbox(id mailstore.AccountID) (texts []string) {
	a := s.store.Open(id)
	box := testkit.Must(a.Mailbox(lookup.Inbox))
	list := func(v *lookup.View, first mailstore.UID, fn func(*mailstore.Message) error) error {
		return v.Messages(box.ID, []mailstore.Range{{First: first, Last: box.UIDNext}}, fn)
	}
	testkit.NoError(s.T, export.ReadMessages(s.ctx, a, list, func(_ *mailstore.Message, b *lookup.Body) error {
		m := testkit.Must(mail.ReadMessage(io.NewSectionReader(b, 0, b.Size())))
		text := testkit.Must(io.ReadAll(quotedprintable.NewReader(m.Body)))
		texts = append(texts, m.Header.Get("Subject")+"\n"+string(text))
		return nil
	}))
	return texts
}

// wantMail checks the number of an account's messages, and that the last has some texts.
func (s *shop) wantMail(id mailstore.AccountID, count int, texts ...string) {
	s.Helper()
	inbox := s.readInbox(id)
	if len(inbox) != count {
		s.Fatalf("%d messages, want %d: %q", len(inbox), count, inbox)
	}
	for _, text := range texts {
		if !strings.Contains(inbox[count-1], text) {
			s.Fatalf("no %q in:\n%s", text, inbox[count-1])
		}
	}
}
