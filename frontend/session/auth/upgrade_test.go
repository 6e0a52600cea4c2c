package auth

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// A password that came from elsewhere is taken, and from its first login on
// SCRAM works with it.
func TestUpgrade(t *testing.T) {
	s := storetest.New(t)
	a, err := New(s.Lookup, 2, s.Commit.UpgradeCredential, slog.New(slog.NewTextHandler(io.Discard, nil)))
	testkit.NoError(t, err)
	ctx := context.Background()
	id := s.AddAccount("anna@example.org", "other")
	const hash = "{SHA256-CRYPT}$5$5VS2veVVzZZSo0Tg$z4uDjQX3wWQkgw2dAfxsHR6oOUrvG4Xraz5CfplW/I9"
	testkit.NoError(t, s.Commit.SetVerifier(ctx, id, hash))
	if _, _, _, err := a.Scram(ctx, "anna@example.org"); !errors.Is(err, sasl.ErrCredentials) {
		t.Errorf("SCRAM with a foreign hash: %v", err)
	}
	if _, err := a.Plain(ctx, "anna@example.org", "pencil"); !errors.Is(err, sasl.ErrCredentials) {
		t.Errorf("wrong password: %v", err)
	}
	old, err := s.Lookup.Login(ctx, "anna@example.org")
	testkit.NoError(t, err)
	for range 2 {
		if _, err := a.Plain(ctx, "anna@example.org", "pencil å"); err != nil {
			t.Fatal(err)
		}
	}
	l, err := s.Lookup.Login(ctx, "anna@example.org")
	if err != nil || len(l.Verifiers) != 1 || len(l.Checkers) != 1 || l.Credentials[0] != old.Credentials[0] {
		t.Fatalf("after the login: %+v %v", l, err)
	}
	v, _, _, err := a.Scram(ctx, "anna@example.org")
	if err != nil || !v.Check([]byte("pencil å")) {
		t.Errorf("SCRAM after the login: %v", err)
	}
	// A password that was changed meanwhile does not come back.
	testkit.NoError(t, s.Commit.SetVerifier(ctx, id, hash))
	l, err = s.Lookup.Login(ctx, "anna@example.org")
	testkit.NoError(t, err)
	stale := l.Credentials[0]
	testkit.NoError(t, s.Commit.SetPassword(ctx, id, []byte("changed password")))
	if err := s.Commit.UpgradeCredential(ctx, id, stale, []byte("pencil å")); !errors.Is(err, commit.ErrNoSuch) {
		t.Errorf("an exchange after a change: %v", err)
	}
	if _, err := a.Plain(ctx, "anna@example.org", "pencil å"); !errors.Is(err, sasl.ErrCredentials) {
		t.Errorf("the old password: %v", err)
	}
	if err := s.Commit.SetVerifier(ctx, id, "{PLAIN}secret"); !errors.Is(err, passwd.ErrCleartext) {
		t.Errorf("a password in the clear: %v", err)
	}
}

// Clients try only the strongest mechanism, so SCRAM is offered only on request, and not while
// a hash cannot answer it.
func TestScramIsOfferedWithoutImportedHashes(t *testing.T) {
	s, ctx := storetest.New(t), t.Context()
	a, err := New(s.Lookup, 2, s.Commit.UpgradeCredential, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	o := sasl.Options{Auth: a, Binding: func(string) ([]byte, bool) { return nil, false }}
	after := func(step string, err error, first string) {
		t.Helper()
		if got := o.Mechanisms(); err != nil || got[0] != first {
			t.Fatalf("after %s: %v, error %v", step, got, err)
		}
	}
	const hash = "{SHA256-CRYPT}$5$5VS2veVVzZZSo0Tg$z4uDjQX3wWQkgw2dAfxsHR6oOUrvG4Xraz5CfplW/I9"
	anna, bo := s.AddAccount("anna@example.org", "pw"), s.AddAccount("bo@example.org", "pw")
	after("adding accounts", nil, sasl.Plain)
	a.WantsScram = func() bool { return true }
	after("the setting", nil, sasl.ScramPlus)
	after("an import", s.Commit.SetVerifier(ctx, anna, hash), sasl.Plain)
	after("another import", s.Commit.SetVerifier(ctx, bo, hash), sasl.Plain)
	_, err = a.Plain(ctx, "anna@example.org", "pencil å")
	after("the first login", err, sasl.Plain)
	after("a suspension", s.Commit.SuspendAccount(ctx, bo), sasl.ScramPlus)
	after("its end", s.Commit.ResumeAccount(ctx, bo), sasl.Plain)
	_, err = a.Plain(ctx, "bo@example.org", "pencil å")
	after("the last login", err, sasl.ScramPlus)
}
