package auth_test

import (
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/storetest"
)

// A right password is derived once; whatever changes the account's credentials
// is in force at once all the same.
func TestRemembered(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{GiveUp: 20 * time.Millisecond})
	id := s.AddAccount("a@example.org", "secret")
	s.AddAccount("b@example.org", "secret")
	a, err := auth.New(s.Lookup, 2, nil, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	derived := uint64(0)
	plain := func(user, password string, want error, derives uint64) {
		t.Helper()
		got, err := a.Plain(t.Context(), user, password)
		if !errors.Is(err, want) || err == nil && (got.Account == 0 || got.Address != user) {
			t.Errorf("%s %s: %+v, %v; want %v", user, password, got, err, want)
		}
		now := a.CacheStats().Misses
		if n := now - derived; (n > 0) != (derives > 0) {
			t.Errorf("%s %s: %d derivations", user, password, n)
		}
		derived = now
	}
	plain("a@example.org", "secret", nil, 1)
	for range 10 {
		plain("a@example.org", "secret", nil, 0)
	}
	// The cache is per account and never holds a wrong password.
	plain("b@example.org", "secret", nil, 1)
	plain("a@example.org", "wrong", sasl.ErrCredentials, 1)
	plain("a@example.org", "wrong", sasl.ErrCredentials, 1)
	plain("a@example.org", "secret", nil, 0)
	plain("nobody@example.org", "secret", sasl.ErrCredentials, 0)

	testkit.NoError(t, s.Commit.SetPassword(t.Context(), id, []byte("other")))
	plain("a@example.org", "secret", sasl.ErrCredentials, 1)
	plain("a@example.org", "other", nil, 1)
	plain("a@example.org", "other", nil, 0)
	testkit.NoError(t, s.Commit.SuspendAccount(t.Context(), id))
	if _, err := a.Plain(t.Context(), "a@example.org", "other"); !errors.Is(err, mailstore.ErrSuspended) {
		t.Errorf("suspended: %v", err)
	}
	testkit.NoError(t, s.Commit.ResumeAccount(t.Context(), id))
	if _, err := a.Plain(t.Context(), "a@example.org", "other"); err != nil {
		t.Errorf("resumed: %v", err)
	}
	// Without a quorum even a cached password is not accepted. The answer is a temporary
	// failure (H8).
	s.Unavailable(true)
	if _, err := a.Plain(t.Context(), "a@example.org", "other"); !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("without a quorum: %v", err)
	}
	s.Unavailable(false)
	testkit.NoError(t, s.Commit.CloseAccount(t.Context(), id))
	if _, err := a.Plain(t.Context(), "a@example.org", "other"); !errors.Is(err, sasl.ErrCredentials) {
		t.Errorf("closed: %v", err)
	}
}

// A login is good for as long as the account has the password it was made with.
func TestHolds(t *testing.T) {
	s := storetest.New(t)
	id := s.AddAccount("a@example.org", "secret")
	a, err := auth.New(s.Lookup, 2, s.Commit.UpgradeCredential, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	login := func(password string) sasl.Identity {
		t.Helper()
		in, err := a.Plain(t.Context(), "a@example.org", password)
		testkit.NoError(t, err)
		return in
	}
	holds := func(when string, in sasl.Identity, want bool) {
		t.Helper()
		if got, err := a.StillValid(t.Context(), in); got != want || err != nil {
			t.Errorf("%s: %v, %v", when, got, err)
		}
	}
	// A record from elsewhere, which this login exchanges for one of our own.
	testkit.NoError(t, s.Commit.SetVerifier(t.Context(), id, "{SHA256-CRYPT}$5$5VS2veVVzZZSo0Tg$z4uDjQX3wWQkgw2dAfxsHR6oOUrvG4Xraz5CfplW/I9"))
	first := login("pencil å")
	holds("at first", first, true)
	testkit.NoError(t, s.Commit.AddAddress(t.Context(), id, "b@example.org"))
	holds("with another address", first, true)
	testkit.NoError(t, s.Commit.SetPassword(t.Context(), id, []byte("other")))
	holds("with another password", first, false)
	second := login("other")
	holds("logged in again", second, true)
	testkit.NoError(t, s.Commit.CloseAccount(t.Context(), id))
	holds("closed", second, false)
}

// All connections of a client that starts derive its password once.
func TestDerivedTogether(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{})
	s.AddAccount("a@example.org", "secret")
	a, err := auth.New(s.Lookup, 1, nil, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	var wg sync.WaitGroup
	begin := time.Now()
	for range 50 {
		wg.Go(func() {
			if _, err := a.Plain(t.Context(), "a@example.org", "secret"); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if st := a.CacheStats(); st.Entries != 1 {
		t.Errorf("%+v", st)
	}
	t.Log("50 logins at once took", time.Since(begin))
}

// The part before the "@" is a user name as long as only one account has it.
func TestLocalPart(t *testing.T) {
	s := storetest.New(t)
	anna := s.AddAccount("anna@example.org", "secret")
	s.AddAccount("bo@example.org", "secret")
	a, err := auth.New(s.Lookup, 1, nil, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	if _, err := a.Plain(t.Context(), "bo", "secret"); err != nil {
		t.Error(err)
	}
	s.AddAccount("bo@example.net", "secret")
	for _, alias := range []string{"anna@example.net", "*@example.org"} {
		testkit.NoError(t, s.Commit.AddAddress(t.Context(), anna, alias))
	}
	if id, err := a.Plain(t.Context(), "Anna", "secret"); err != nil || id.Account != anna {
		t.Errorf("%+v, %v", id, err)
	}
	for _, user := range []string{"bo", "nobody", "anna@", "*", "*@example.org"} {
		if _, err := a.Plain(t.Context(), user, "secret"); !errors.Is(err, sasl.ErrCredentials) {
			t.Errorf("%s: %v", user, err)
		}
	}
	// SCRAM salts do not show which short names exist, and only the proof is a guess.
	salt := func(user string) string {
		x, err := (&sasl.Options{Auth: a}).Start(sasl.ScramSHA256)
		testkit.NoError(t, err)
		challenge, _, err := x.Next(t.Context(), []byte("n,,n="+user+",r=x"))
		if credentials, ok := x.ParseCredentials([]byte("proof")); err != nil || !ok || credentials.User != user || credentials.Password != nil {
			t.Fatalf("%+v, %t, %v", credentials, ok, err)
		}
		return strings.Split(string(challenge), ",")[1]
	}
	for _, user := range []string{"anna", "nobody"} {
		if got := salt(user); got != salt(user+"@example.org.") && got != salt(user+"@example.net.") {
			t.Errorf("%s has a salt of its own", user)
		}
	}
}

// A password that was changed through another node ends the login here, too.
func TestHoldsCatchesUp(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{MaxAge: time.Nanosecond})
	id := s.AddAccount("a@example.org", "first")
	a, err := auth.New(s.Lookup, 1, nil, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	in, err := a.Plain(t.Context(), "a@example.org", "first")
	testkit.NoError(t, err)
	dir := s.Solo(cluster.Directory)
	dir.OnRead(func() error {
		dir.OnRead(nil)
		return s.Commit.SetVerifier(t.Context(), id, s.Verifier("second"))
	})
	if holds, err := a.StillValid(t.Context(), in); holds || err != nil {
		t.Errorf("%v, %v", holds, err)
	}
}

// A private alias is like an unknown name, so neither the salt nor the throttle shows its owner.
func TestPrivateAliasDoesNotLogIn(t *testing.T) {
	s := storetest.New(t)
	s.AddPrivateAlias(s.AddAccount("anna@example.org", "secret"), "shop@example.org")
	a, err := auth.New(s.Lookup, 1, nil, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	for _, user := range []string{"Shop@example.org", "shop"} {
		if _, err := a.Plain(t.Context(), user, "secret"); !errors.Is(err, sasl.ErrCredentials) {
			t.Errorf("PLAIN as %s: %v", user, err)
		}
		verifier, _, id, err := a.Scram(t.Context(), user)
		if verifier != nil || id.Account != 0 || id.Address != "shop@example.org" || !errors.Is(err, sasl.ErrCredentials) {
			t.Errorf("SCRAM as %s: %+v, %v", user, id, err)
		}
	}
	bo := s.AddAccount("shop@example.net", "secret")
	if id, err := a.Plain(t.Context(), "shop", "secret"); err != nil || id.Account != bo {
		t.Errorf("a private alias takes the short name of another account: %v", err)
	}
}
