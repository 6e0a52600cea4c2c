//go:build e2e

package clients

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"

	"github.com/chromedp/chromedp"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

// startCheckout plays Stripe's Payment Links. A visit pays for the account that the link names.
func (s *seat) startCheckout() (url string) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		now := time.Now()
		reference := r.FormValue("client_reference_id")
		session := stripetest.Session{ID: stripetest.NewID("cs")}
		var events [][]byte
		switch r.URL.Path {
		case "/subscribe":
			c := stripetest.NewSubscriber(reference)
			invoice := stripetest.Invoice{ID: "in_1", Price: "price_demo", Start: now, End: now.AddDate(0, 1, 0)}
			events = append(events, c.PayInvoice(invoice), c.CompleteCheckout(session, now, true))
		case "/prepay":
			session.PaymentLink = "plink_demo"
			events = append(events, stripetest.Customer{Reference: reference}.CompleteCheckout(session, now, true))
		}
		for i, event := range events {
			if err := stripetest.PostEvent(s.ctx, s.h.Nodes[1+i].Web, s.h.StripeSecret, now, event); err != nil {
				http.Error(w, err.Error(), http.StatusBadGateway)
				return
			}
		}
		fmt.Fprint(w, "<p>Thank you for your payment.</p>")
	}))
	s.Cleanup(server.Close)
	return server.URL
}

// tryAsCustomers signs up, pays and gets mail, once by subscription and once in advance. run runs a command.
func (b *chromium) tryAsCustomers(domain string, run func(args ...string) string) {
	checkout := b.s.startCheckout()
	run("plan", "set", "demo", "--quota", "5GiB",
		"--subscribe-url", checkout+"/subscribe", "--prepaid-url", checkout+"/prepay")

	subscriber := lab.Account{Address: "cecilia@" + domain, Password: pagePassword}
	b.signUp(subscriber)
	b.s.checkPending(subscriber)
	code := b.read("#secret")
	b.load("Reload at sign-up", chromedp.Reload())
	b.pay("Pay by subscription")
	b.load("Back after paying", chromedp.NavigateBack())
	b.expectText(code, "no longer waits for a payment")
	b.s.checkOpen(subscriber)
	b.logIn("Overview of a subscriber", subscriber, http.StatusOK)
	b.expectText("renews by itself", "Manage subscription")
	b.s.awaitMail(subscriber, "INBOX", "Your mail account is ready")
	b.settleByKeyboard(subscriber)
	b.follow("Your data")
	b.expectText("Your subscription still renews")
	b.follow("Log out")

	// This customer comes back to pay, and later pays too late.
	prepayer := lab.Account{Address: "david@" + domain, Password: pagePassword}
	b.signUp(prepayer)
	b.logIn("Pending", prepayer, http.StatusOK)
	b.pay("Pay for 12 months")
	b.s.checkOpen(prepayer)
	b.logIn("Overview of a prepaid account", prepayer, http.StatusOK)
	b.expectText("Paid until", "Pay for 12 months")
	b.follow("Log out")
	run("account", "set", prepayer.Address, "--paid-until", "2020-01-31", "--step", "closed")
	b.logIn("Closed for non-payment", prepayer, http.StatusForbidden)
	b.expectText("is closed because it is not paid for")
	b.pay("Pay for 12 months")
	b.s.checkOpen(prepayer)
}

func (b *chromium) signUp(a lab.Account) {
	name, _, _ := strings.Cut(a.Address, "@")
	b.load("Sign-up form", chromedp.Navigate("https://"+b.s.h.Nodes[0].Web+"/signup"))
	b.fill("name", name)
	b.fill("new", a.Password)
	b.fill("again", a.Password)
	testkit.NoError(b.s, chromedp.Do(b.ctx, chromedp.Click(chromedp.CSS("[name=terms]"))))
	b.follow("Sign up")
	b.expectText(a.Address+" is reserved for you", "recovery code")
}

// pay follows a link to the checkout, which is not one of altmail's pages.
func (b *chromium) pay(link string) {
	b.s.Helper()
	r, err := chromedp.RunResponse(b.ctx, chromedp.Click(chromedp.Search(fmt.Sprintf(`//a[text()=%q]`, link))))
	testkit.NoError(b.s, err)
	if r.Status != http.StatusOK {
		b.s.Fatalf("%s: %s", link, b.read("body"))
	}
}

func (b *chromium) logIn(name string, a lab.Account, status int64) {
	b.s.Helper()
	b.load("Login", chromedp.Navigate("https://"+b.s.h.Nodes[0].Web+"/account/login"))
	b.fill("address", a.Address)
	b.fill("password", a.Password)
	b.loadWithStatus(name, chromedp.Click(chromedp.CSS(`[value="Log in"]`)), status)
}

func (b *chromium) expectText(parts ...string) {
	b.s.Helper()
	text := b.read("main")
	for _, part := range parts {
		if !strings.Contains(text, part) {
			b.s.Errorf("the page lacks %q:\n%s", part, text)
		}
	}
}

const welcome = "From: friend@example.org\r\nSubject: welcome\r\n\r\nWelcome.\r\n"

// checkPending checks that an account can neither receive, log in nor send, at any node.
func (s *seat) checkPending(a lab.Account) {
	s.Helper()
	const reason = "opens with its first payment"
	for _, n := range s.h.Nodes {
		if _, err := faults.Deliver(n.SMTP, a.Address, []byte(welcome)); !strings.Contains(fmt.Sprint(err), "550") {
			s.Errorf("mail at %s before the payment: %v", n.Name, err)
		}
		if err := s.submitAs(n, a); !strings.Contains(fmt.Sprint(err), reason) {
			s.Errorf("sending at %s before the payment: %v", n.Name, err)
		}
		reader, err := faults.Dial(n, a)
		if err == nil {
			testkit.NoError(s, errors.Join(errors.New("IMAP logs in before the payment"), reader.Close()))
		}
		if !strings.Contains(err.Error(), reason) {
			s.Errorf("IMAP at %s before the payment: %v", n.Name, err)
		}
	}
}

// checkOpen checks that an account receives, reads and sends mail.
func (s *seat) checkOpen(a lab.Account) {
	s.Helper()
	_, err := faults.Deliver(s.h.Nodes[0].SMTP, a.Address, []byte(welcome))
	testkit.NoError(s, err)
	reader, err := faults.Dial(s.h.Nodes[1], a)
	testkit.NoError(s, err)
	_, all, err := faults.List(reader, "INBOX")
	testkit.NoError(s, errors.Join(err, reader.Close()))
	if !slices.ContainsFunc(all, func(m faults.Seen) bool { return strings.HasSuffix(string(m.Raw), welcome) }) {
		s.Errorf("%s lacks its mail after the payment", a.Address)
	}
	testkit.NoError(s, s.submitAs(s.h.Nodes[2], a))
}
