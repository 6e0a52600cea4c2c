package userpage

import (
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// wantMailAfterLogin lets a node that has just started record a login, and checks the size of the INBOX.
func (s *site) wantMailAfterLogin(address, protocol string, want uint32) {
	s.Helper()
	a := s.open(address)
	recorder := testkit.Must(s.access.NewRecorder())
	recorder.RecordLogin(protocol, nil, sasl.Identity{Account: a.ID()})
	testkit.Must(recorder.Step(s.Context()))
	if got := testkit.Must(a.Mailbox(lookup.Inbox)).Exists; got != want {
		s.Fatalf("%s has %d messages, want %d", address, got, want)
	}
}

func (s *site) addCustomer() *lookup.Account {
	s.openShop()
	s.newBrowser().signUp("cleo")
	s.setTerms(cleo, provision.TermsChange{PaidUntil: "2099-01-01"})
	return s.open(cleo)
}

func TestWelcomeComesOnce(t *testing.T) {
	s := newSite(t)
	a := s.addCustomer()
	s.wantMailAfterLogin(anna, "imap", 0)
	s.wantMailAfterLogin(cleo, "web", 0)
	b := s.logIn(cleo).want(200, "Three steps").wantNo("(done)")

	s.Solo(cluster.Directory).Before(func(cluster.Proposal) error { return cluster.ErrUnavailable })
	if s.rules.Notifier.WelcomeUser(t.Context(), a) == nil {
		t.Fatal("the welcome was not interrupted")
	}
	s.Solo(cluster.Directory).Before(nil)
	s.wantMailAfterLogin(cleo, "imap", 1)
	b.get("").want(200, "(done)")

	s.Advance(72 * time.Hour)
	s.deliver(cleo, "Archive", "This lets the operation id expire.")
	s.setTerms(cleo, provision.TermsChange{PaidUntil: "2100-01-01"})
	s.wantMailAfterLogin(cleo, "pop3", 1)
}

func TestWelcomeTakesNoUIDOfImport(t *testing.T) {
	s := newSite(t)
	a := s.addCustomer()
	testkit.NoError(t, s.Commit.BeginImport(t.Context(), a, "old server", false))
	s.wantMailAfterLogin(cleo, "imap", 0)
	testkit.Must(s.Commit.Adopt(t.Context(), a, testkit.Must(a.Mailbox(lookup.Inbox)).ID, commit.Adoption{UIDValidity: 77}))
	s.deliver(cleo, "", "The move is over.")
	s.wantMailAfterLogin(cleo, "imap", 2)
}
