package billing_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func (s *shop) wantStatusOf(b buyer, want lookup.Status) {
	s.Helper()
	if got := testkit.Must(s.Lookup.AccountByID(b.id)).Status; got != want {
		s.Fatalf("%s has the status %d, want %d", b.address, got, want)
	}
}

func TestPendingAccountVanishes(t *testing.T) {
	s := newShop(t)
	s.policy.UndoClose = 0 // it keeps closed accounts, but not names that strangers have reserved
	idle, debited := s.signUp(), s.signUp()
	s.post(debited.CompleteCheckout(stripetest.Session{ID: "cs_1"}, s.Now(), false))

	_, err := s.Lookup.Route(s.ctx, "buyerab", "example.org")
	s.wantError(err, lookup.ErrClosed)
	_, err = s.Lookup.Login(s.ctx, idle.address)
	if closed, ok := errors.AsType[*mailstore.ClosedError](err); !ok || !closed.Pending {
		t.Fatalf("login: %v", err)
	}
	s.pass(day - time.Minute)
	s.wantStatusOf(idle, lookup.Reopenable)
	s.pass(time.Minute)
	s.wantStatusOf(idle, lookup.Closed)
	testkit.Must(s.trySignUp(idle.address, "192.0.2.1"))

	s.pass(20*day - time.Minute)
	s.wantStatusOf(debited, lookup.Reopenable)
	s.pass(time.Minute)
	s.wantStatusOf(debited, lookup.Closed)
	s.wantMail(s.root, 0)
	if networks := testkit.Must(s.Lookup.ReadSealedRecord("signups")); len(networks) > 0 {
		t.Error("the networks of the sign-ups are still stored")
	}
}

// Without a last paid day, an open account would be free for good.
func TestOnlyADateOpensPendingAccount(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	for _, operator := range []bool{true, false} {
		s.wantError(s.rules.Closures.ReopenAccount(s.ctx, b.address, operator), mailstore.ErrNotPermitted)
	}
	_, err := s.Terms.SetTerms(s.ctx, b.address, provision.TermsChange{Step: "closed"})
	s.wantError(err, mailstore.ErrNotPermitted)
	s.wantStatusOf(b, lookup.Reopenable)
	testkit.Must(s.Terms.SetTerms(s.ctx, b.address, provision.TermsChange{PaidUntil: "2099-01-01", Step: provision.None}))
	s.wantStatusOf(b, lookup.Active)
}

// A stranger who signs up with the address of a former customer must not get that customer's account.
func TestImportRefusesPendingAccount(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	_, err := s.ImportCustomer(s.ctx, billing.Customer{Address: b.address, Plan: "small", PaidUntil: "2099-01-01"})
	s.wantError(err, mailstore.ErrExists)
	s.wantStatusOf(b, lookup.Reopenable)
}

// A restore may have lost the payment, so the name stays reserved until Stripe's events can be resent.
func TestPendingAccountAfterRestore(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	s.incarnation = "restored"
	testkit.NoError(t, s.rules.Closures.PauseErasure(s.ctx))
	s.pass(40 * day)
	testkit.NoError(t, s.rules.Closures.ResumeErasure(s.ctx))
	s.pass(0)
	s.pass(20 * day)
	s.wantStatusOf(b, lookup.Reopenable)
	s.pass(day)
	s.wantStatusOf(b, lookup.Closed)
}

// A payment that is acknowledged just before the erasure is committed keeps its account.
func TestPaymentOvertakesErasure(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	testkit.Must(s.rules.Closures.CloseOwnAccount(s.ctx, b.id))
	s.pass(0)
	s.store.Advance(8 * day)
	paid := false
	// The sweep calls this between its read of the account and the commit.
	s.rules.Settings.SyncPolicy = func(context.Context) error {
		if !paid {
			paid = true
			testkit.Must(s.Terms.SetTerms(s.ctx, b.address, provision.TermsChange{PaidUntil: "2099-01-01"}))
		}
		return nil
	}
	testkit.Must(s.sweeper.Sweep(s.ctx))
	if !paid {
		t.Fatal("the sweep did nothing")
	}
	s.wantStatusOf(b, lookup.Reopenable)
}

func TestOneBuyerGetsAName(t *testing.T) {
	s := newShop(t)
	names := []string{"anna.berg", "anna.berg", "annaberg", "anna-berg"}
	failures := make([]error, len(names))
	var buyers sync.WaitGroup
	for i, name := range names {
		buyers.Go(func() { _, failures[i] = s.trySignUp(name+"@example.org", fmt.Sprintf("192.0.%d.1", i)) })
	}
	buyers.Wait()
	refused := 0
	for _, err := range failures {
		if err != nil {
			s.wantError(err, provision.ErrNameTaken)
			refused++
		}
	}
	if refused != len(names)-1 {
		t.Fatalf("%d of %d buyers are refused", refused, len(names))
	}
}

func TestSignUpObeysTheRuleForAddresses(t *testing.T) {
	s := newShop(t)
	anna := s.store.AddAccount("anna@example.org", "secret")
	s.store.AddPrivateAlias(anna, "hidden@example.org")
	s.store.AddAccount("bo@customer.example", "secret")
	testkit.NoError(t, s.Commit.EraseAccount(s.ctx, s.store.AddAccount("former@example.org", "secret"), time.Hour))
	for address, want := range map[string]error{
		"anna@example.org":       provision.ErrNameTaken,
		"an.na@example.org":      provision.ErrNameTaken,
		"hidden@example.org":     provision.ErrNameTaken,
		"former@example.org":     provision.ErrNameTaken,
		"adm1n@example.org":      provision.ErrNameTaken,
		"bo@example.org":         provision.ErrNameTaken, // it is another account's login
		"anna+x@example.org":     mailstore.ErrBadName,
		"*@example.org":          mailstore.ErrBadName,
		"cleo@customer.example":  mailstore.ErrBadName,
		"cleo@elsewhere.example": mailstore.ErrBadName,
	} {
		if _, err := s.trySignUp(address, "192.0.2.1"); !errors.Is(err, want) {
			t.Errorf("%s: error %v, want %v", address, err, want)
		}
	}

	testkit.NoError(t, commit.SetRecord(s.ctx, s.Commit, lookup.RecordLoginsClosed, "restore"))
	_, err := s.trySignUp("cleo@example.org", "192.0.2.1")
	s.wantError(err, mailstore.ErrLoginsClosed)
	testkit.NoError(t, commit.SetRecord(s.ctx, s.Commit, lookup.RecordLoginsClosed, ""))
	testkit.NoError(t, s.Commit.AddAddress(s.ctx, anna, "*@example.org"))
	_, err = s.trySignUp("cleo@example.org", "192.0.2.1")
	s.wantError(err, provision.ErrSignUpOff)
	s.wantStatus("", "catch-all")
}

func TestNamesCannotBeHoarded(t *testing.T) {
	s := newShop(t)
	var first buyer
	for range 10 {
		first = s.signUp()
	}
	// At its limit, a network learns nothing about any name.
	for _, address := range []string{"free@example.org", postmaster} {
		_, err := s.trySignUp(address, "192.0.2.200")
		s.wantError(err, provision.ErrTooManySignUps)
	}
	s.post(first.prepay(s.Now(), "small", "cs_1"))
	testkit.Must(s.trySignUp("free@example.org", "192.0.2.200"))

	// Other networks have filled a carrier, and then the cluster.
	fill := func(n int, format string) {
		var all []map[string]any
		for i := range n {
			site := netip.MustParsePrefix(fmt.Sprintf(format, i))
			all = append(all, map[string]any{"account": fmt.Sprint(i + 1), "site": site, "added": s.Now()})
		}
		testkit.NoError(t, commit.SetRecord(s.ctx, s.Commit, "signups", all))
	}
	fill(50, "2001:db8:%x::/48")
	_, err := s.trySignUp("cleo@example.org", "2001:db8:ffff::1")
	s.wantError(err, provision.ErrTooManySignUps)
	testkit.Must(s.trySignUp("cleo@example.org", "198.51.100.1"))
	fill(1000, "2001:db8:%x::/48")
	_, err = s.trySignUp("dan@example.org", "203.0.113.1")
	s.wantError(err, provision.ErrTooManySignUps)
	s.wantStatus("", "nobody can sign up")

	// No account was ever made for these, so they end soon.
	s.pass(3 * time.Minute)
	testkit.Must(s.trySignUp("dan@example.org", "203.0.113.1"))
}
