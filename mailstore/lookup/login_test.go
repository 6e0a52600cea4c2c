package lookup_test

import (
	"errors"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// A Login is remembered while the directory stays as it is, and no longer.
func TestLoginRemembered(t *testing.T) {
	s := storetest.New(t)
	a := s.AddAccount("anna@example.org", "first")
	login := func() *lookup.Login {
		t.Helper()
		l, err := s.Lookup.Login(ctx, "Anna@example.org")
		testkit.NoError(t, err)
		return l
	}
	l := login()
	if login() != l {
		t.Error("read again, though nothing has changed")
	}
	testkit.NoError(t, s.Commit.AddDomain(ctx, "other.example"))
	if again := login(); again == l || again.Version != l.Version {
		t.Errorf("after a change elsewhere: %+v", again)
	}
	testkit.NoError(t, s.Commit.SetPassword(ctx, a, []byte("second")))
	if l = login(); l.Verifiers[0].Check([]byte("first")) || !l.Verifiers[0].Check([]byte("second")) {
		t.Error("the old password counts")
	}
	login()
	testkit.NoError(t, s.Commit.SuspendAccount(ctx, a))
	for range 2 {
		if _, err := s.Lookup.Login(ctx, "anna@example.org"); !errors.Is(err, mailstore.ErrSuspended) {
			t.Errorf("suspended: %v", err)
		}
	}
	testkit.NoError(t, s.Commit.ResumeAccount(ctx, a))
	l = login()
	// An exchanged state may have other contents at the same index.
	s.Lookup.Reset()
	if login() == l {
		t.Error("remembered over an exchange of the state")
	}
	// The cache is no substitute for a quorum.
	s.Solo(cluster.Directory).OnRead(func() error { return cluster.ErrUnavailable })
	if _, err := s.Lookup.Login(ctx, "anna@example.org"); !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("cut off: %v", err)
	}
}

func BenchmarkLogin(b *testing.B) {
	s := storetest.New(b)
	s.AddAccount("anna@example.org", "pw")
	b.ReportAllocs()
	for b.Loop() {
		if _, err := s.Lookup.Login(ctx, "anna@example.org"); err != nil {
			b.Fatal(err)
		}
	}
}
