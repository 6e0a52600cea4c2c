//go:build e2e && linux

package guides

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/customer"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

const (
	webhookSecret = "whsec_0123456789abcdef"
	subscriber    = "sam@example.se"
	prepayer      = "pia@example.se"
	latecomer     = "lena@example.se" // signs up before the upgrade, and pays after it
	day           = 24 * time.Hour
)

// terms is the part of altmail account show --json that payments decide.
type terms struct {
	Status    string `json:"status"`
	Plan      string `json:"plan"`
	Quota     string `json:"quota_bytes"`
	PaidUntil string `json:"paid_until"`
	Renews    bool   `json:"renews"`
}

// customers are the accounts besides Anna's, and Stripe's part in them.
type customers struct {
	*lab
	// keeper has each kind of data that the user's page stores.
	keeper       customer.Customer
	references   map[string]string // of payments, by address
	want         map[string]terms  // by address
	subscription stripetest.Customer
	invoice      stripetest.Invoice // the last one
	events       [][]byte
}

func findWeb(node string) string { return machines[node].address + ":443" }

// reachNode returns the listeners of a node, and a program that runs altmail on its host.
func (l *lab) reachNode(node string) customer.Node {
	args := l.on(node, "")
	program := "/run/lab/altmail-" + node
	script := fmt.Sprintf("#!/bin/sh\nexec %s altmail \"$@\"\n", strings.Join(args[:slices.Index(args, "bash")], " "))
	testkit.NoError(l.t, os.WriteFile(program, []byte(script), 0o755))
	address := machines[node].address
	return customer.Node{Program: program, Config: "/etc/altmail/altmail.toml", SMTP: address + ":25", IMAPS: address + ":993", Web: findWeb(node)}
}

// addCustomers puts two plans on sale, and lets strangers sign up and pay.
func (l *lab) addCustomers() *customers {
	t := l.t
	c := &customers{lab: l, references: map[string]string{}, want: map[string]terms{}}
	l.check("node1", "echo "+webhookSecret+` | altmail billing enable --secret-file -
		altmail plan set basic --quota 1GiB --stripe-price price_1 --subscribe-url https://buy.stripe.com/a
		altmail plan set large --quota 2GiB --prepaid-id plink_1 --prepaid-months 12 --prepaid-url https://buy.stripe.com/b
		altmail config set accounts.signup true`)
	for address, plan := range map[string]string{subscriber: "basic", prepayer: "large", latecomer: "large"} {
		reference, err := new(customer.Browser).SignUp(t.Context(), findWeb("node2"), address, plan, password)
		testkit.NoError(t, err)
		c.references[address] = reference
	}
	c.subscription = stripetest.NewSubscriber(c.references[subscriber])
	c.invoice.End = time.Now()
	c.postEvent("node1", c.subscription.CompleteCheckout(stripetest.Session{ID: stripetest.NewID("cs")}, time.Now(), true))
	c.renew("node2")
	c.prepay("node3", prepayer)

	c.keeper.Domain = providerDomain
	testkit.NoError(t, c.keeper.Create(t.Context(), l.reachNode("node1")))
	return c
}

// postEvent sends an event until a node takes it, as Stripe does.
func (c *customers) postEvent(node string, event []byte) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	var last error
	err := process.Poll(ctx, time.Second, func() (bool, error) {
		last = stripetest.PostEvent(ctx, findWeb(node), webhookSecret, time.Now(), event)
		return last == nil, nil
	})
	if err != nil {
		c.t.Fatalf("%s takes no event: %v", node, last)
	}
	if !slices.ContainsFunc(c.events, func(e []byte) bool { return slices.Equal(e, event) }) {
		c.events = append(c.events, event)
	}
}

func (c *customers) readTerms(node, address string) (got terms) {
	c.t.Helper()
	testkit.NoError(c.t, json.Unmarshal([]byte(c.await(node, "altmail account show --json "+address)), &got))
	return got
}

// renew pays the subscriber's next 30 days at a node.
func (c *customers) renew(node string) {
	c.t.Helper()
	c.invoice = stripetest.Invoice{ID: stripetest.NewID("in"), Price: "price_1", Start: c.invoice.End, End: c.invoice.End.Add(30 * day)}
	c.postEvent(node, c.subscription.PayInvoice(c.invoice))
	c.want[subscriber] = terms{"active", "basic", fmt.Sprint(1 << 30), c.invoice.End.UTC().Format(time.DateOnly), true}
	c.checkTerms()
}

// prepay pays another year for an account at a node.
func (c *customers) prepay(node, address string) {
	t := c.t
	t.Helper()
	before := time.Now().UTC().Truncate(day)
	if former, hasPaid := c.want[address]; hasPaid {
		before = c.parseDay(former.PaidUntil)
	}
	session := stripetest.Session{ID: stripetest.NewID("cs"), PaymentLink: "plink_1", PaymentIntent: stripetest.NewID("pi")}
	c.postEvent(node, stripetest.Customer{Reference: c.references[address]}.CompleteCheckout(session, time.Now(), true))
	// The ledger's own tests decide on the exact day at the end of a month.
	date := c.readTerms(node, address).PaidUntil
	if days := c.parseDay(date).Sub(before) / day; days < 364 || days > 367 {
		t.Fatalf("a year that was paid at %s has moved the date of %s from %s to %s", node, address, before, date)
	}
	c.want[address] = terms{"active", "large", fmt.Sprint(2 << 30), date, false}
	c.checkTerms()
}

func (c *customers) parseDay(text string) time.Time {
	c.t.Helper()
	date, err := time.Parse(time.DateOnly, text)
	testkit.NoError(c.t, err)
	return date
}

// checkTerms checks that each node shows what each customer has paid for.
func (c *customers) checkTerms() {
	c.t.Helper()
	for _, node := range nodes {
		for address, want := range c.want {
			if got := c.readTerms(node, address); got != want {
				c.t.Fatalf("%s has %+v at %s, want %+v", address, got, node, want)
			}
		}
	}
}

// payAt takes new payments at a node, and then all events once more. Those must change nothing.
func (c *customers) payAt(node string) {
	c.t.Helper()
	c.renew(node)
	c.prepay(node, prepayer)
	for _, event := range c.events {
		c.postEvent(node, event)
	}
	c.checkTerms()
}

// listFeatureCommands returns a command for each feature of level 2, in an order in which they work.
func (c *customers) listFeatureCommands() []string {
	return []string{
		"domain add moving.example --elsewhere",
		"domain locate " + customerDomain + " partly",
		"route set second.example --relay mx.example.org:25",
		"address group set team@example.se " + subscriber + " " + prepayer,
		"plan set basic --domains 1",
		"domain claim add " + subscriber + " sam.example",
		"account recovery " + prepayer + " --propose " + contact,
		"account import-job start " + prepayer + " mx.example.org pia --password-file - <<<former-password",
		"billing refund " + c.invoice.ID + " " + subscriber,
		"billing refund --undo " + c.invoice.ID + " " + subscriber,
	}
}

// featureForms has the path and the fields of each form of the user's page that needs level 2.
var featureForms = [][]string{
	{"recovery", "password", password, "recovery", contact},
	{"import/start", "password", password, "server", "mx.example.org", "old-address", "sam", "old-password", "former-password"},
	{"domains/add", "domain", "sam.example"},
}

// postFeatureForms returns the result of each of featureForms.
func (c *customers) postFeatureForms(node string) (errs []error) {
	c.t.Helper()
	var browser customer.Browser
	_, err := browser.Open(c.t.Context(), findWeb(node), "login", "address", subscriber, "password", password)
	testkit.NoError(c.t, err)
	for _, form := range featureForms {
		_, err := browser.Open(c.t.Context(), findWeb(node), form[0], form[1:]...)
		errs = append(errs, err)
	}
	return errs
}

// checkFeaturesWork uses each feature of level 2.
func (c *customers) checkFeaturesWork(node string) {
	t := c.t
	t.Helper()
	for _, command := range c.listFeatureCommands() {
		c.run(node, "altmail "+command)
	}
	c.run(node, "altmail domain claim remove "+subscriber+" sam.example")
	for i, err := range c.postFeatureForms(node) {
		if err != nil {
			t.Errorf("the form %s: %v", featureForms[i][0], err)
		}
	}
	testkit.NoError(t, deliverFromStranger(node, contact, "team@example.se", []byte("From: "+contact+"\r\nSubject: team\r\n\r\nHello.\r\n")))
	for _, address := range []string{subscriber, prepayer} {
		c.run(node, "altmail account import-job cancel "+address)
		c.awaitSubject(node, address, "INBOX", "team")
	}
	c.checkTerms()
}

// awaitSubject waits until a mailbox has a message with a subject.
func (l *lab) awaitSubject(node, address, mailbox, subject string) {
	l.t.Helper()
	l.await(node, fmt.Sprintf("curl -sSk -u %s:%s imaps://localhost/%s -X 'SEARCH SUBJECT %s' | grep '[0-9]'", address, password, mailbox, subject))
}
