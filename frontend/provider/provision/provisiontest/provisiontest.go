// Package provisiontest builds the rules of package provision on a test store.
package provisiontest

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// NewConfig returns the configuration of a single node that has no clients and a zero policy.
func NewConfig(store *storetest.Stack) provision.Config {
	return provision.Config{
		Lookup: store.Lookup,
		Commit: store.Commit,
		Clients: session.NewCluster(session.ClusterConfig{
			Server: noSessions{},
			Peers:  noPeers{},
			Groups: store,
		}),
		Domains: &domain.Service{Lookup: store.Lookup, Commit: store.Commit},
		Sieve:   delivery.New(delivery.Config{Lookup: store.Lookup}),
		Keys:    sign.NewKeys(store.Lookup),
		Queue:   queue.New(queue.Config{Self: cluster.NodeID{1}}),
		Log:     slog.New(slog.DiscardHandler),
	}
}

type noPeers struct{ cluster.Peers }

func (noPeers) Handle(cluster.Method, cluster.Handler) {}

type noSessions struct{}

func (noSessions) Sessions() []session.Info { return nil }

func (noSessions) Kick(func(session.Info) bool) int { return 0 }

// Shop is a provider with a postmaster and the customers anna@example.org and bo@example.org.
type Shop struct {
	*testing.T
	*provision.Rules
	Store *storetest.Stack
	// Policy and Incarnation may be changed between two calls of the rules.
	Policy         provision.Policy
	Incarnation    string
	Root, Anna, Bo mailstore.AccountID
}

// NewShop returns a Shop with all steps of non-payment.
func NewShop(t *testing.T) *Shop {
	const day = 24 * time.Hour
	s := &Shop{T: t}
	s.Store = storetest.NewWith(t, storetest.Options{ProviderDomain: func() string { return s.Domains.DescribeProvider().Domain }})
	s.Policy = provision.Policy{
		Aliases:     2,
		Reservation: 365 * day,
		UndoClose:   7 * day,
		Schedule: provision.Schedule{
			RemindBefore:  7 * day,
			ReadOnlyAfter: 14 * day,
			DeferAfter:    30 * day,
			CloseAfter:    60 * day,
		},
	}
	s.Rules = s.NewRules()
	s.Root = s.Store.AddAccount("postmaster@example.org", "secret")
	s.Anna = s.Store.AddAccount("anna@example.org", "secret")
	s.Bo = s.Store.AddAccount("bo@example.org", "secret")
	s.Is(s.Commit.SetPostmaster(s.Context(), s.Root), nil)
	return s
}

// NewRules returns the rules as a new process has them.
func (s *Shop) NewRules() *provision.Rules {
	c := NewConfig(s.Store)
	c.Settings.Policy = func() provision.Policy { return s.Policy }
	c.Settings.Clock = func() (time.Time, string) { return s.Store.Now(), s.Incarnation }
	return provision.New(c)
}

// AdvanceTime moves the clock and the time of the state.
func (s *Shop) AdvanceTime(d time.Duration) {
	s.Helper()
	s.Store.Advance(d)
	s.Is(s.Commit.AddDomain(s.Context(), "example.org"), nil) // any entry moves the state's time
}

// Is ends the test unless err matches want.
func (s *Shop) Is(err, want error) {
	s.Helper()
	if !errors.Is(err, want) {
		s.Fatalf("error %v, want %v", err, want)
	}
}

// SetTerms changes an account's terms.
func (s *Shop) SetTerms(address string, ch provision.TermsChange) {
	s.Helper()
	_, err := s.Terms.SetTerms(s.Context(), address, ch)
	s.Is(err, nil)
}

// ReadInfo returns an account's row.
func (s *Shop) ReadInfo(id mailstore.AccountID) lookup.AccountInfo {
	s.Helper()
	i, err := s.Lookup.AccountByID(id)
	s.Is(err, nil)
	return i
}

// ExpectStep checks an account's step and the number of messages in its INBOX.
func (s *Shop) ExpectStep(id mailstore.AccountID, step lookup.Step, messages uint32) {
	s.Helper()
	box, err := s.Store.Open(id).Mailbox(lookup.Inbox)
	if got := s.ReadInfo(id).Step; err != nil || got != step || box.Exists != messages {
		s.Fatalf("step %q with %d messages, want %q with %d; error %v", got, box.Exists, step, messages, err)
	}
}

// CloseAccount closes or erases an account as the operator.
func (s *Shop) CloseAccount(address string, erase bool) {
	s.Helper()
	if erase {
		_, err := s.Closures.EraseAccount(s.Context(), address)
		s.Is(err, nil)
		return
	}
	_, err := s.Closures.CloseAccount(s.Context(), address, true)
	s.Is(err, nil)
}

// FailOnce makes the nth proposal to the directory fail.
func (s *Shop) FailOnce(n int) {
	var proposals atomic.Int64
	s.Store.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
		if proposals.Add(1) == int64(n) {
			return cluster.ErrUnavailable
		}
		return nil
	})
}
