package auth_test

import (
	"log/slog"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore/storetest"
)

// Only a login with the correct password gets the key of a locked account, also from
// the cache.
func TestLockedLogin(t *testing.T) {
	s := storetest.New(t)
	id := s.AddAccount("anna@example.org", "first secret")
	s.AddAccount("bo@example.org", "first secret")
	if _, _, err := s.Commit.LockAccount(t.Context(), id, []byte("first secret")); err != nil {
		t.Fatal(err)
	}
	a, err := auth.New(s.Lookup, 1, nil, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	login, err := s.Lookup.Login(t.Context(), "anna@example.org")
	testkit.NoError(t, err)
	for range 3 {
		in, err := a.Plain(t.Context(), "anna@example.org", "first secret")
		if err != nil || in.Key == nil {
			t.Fatalf("%+v, %v", in, err)
		}
		other, err := a.Plain(t.Context(), "bo@example.org", "first secret")
		if err != nil || other.Key != nil {
			t.Fatalf("%+v, %v", other, err)
		}
	}
	if st := a.CacheStats(); st.Hits != 4 {
		t.Errorf("%+v", st)
	}
	v, lock, in, err := a.Scram(t.Context(), "anna@example.org")
	if err != nil || lock == nil || in.Key != nil {
		t.Fatalf("SCRAM: %v, %+v, %v", lock, in, err)
	}
	client, ok := v.ClientKey([]byte("first secret"))
	if !ok {
		t.Fatal("no client key")
	}
	if k, err := lock.Open(&client); err != nil || k == nil {
		t.Error(err)
	}
	client[0]++
	if _, err := login.Lock.Open(&client); err == nil {
		t.Error("another key opens the lock")
	}
	if _, lock, _, err := a.Scram(t.Context(), "bo@example.org"); err != nil || lock != nil {
		t.Errorf("an account without a lock: %v, %v", lock, err)
	}
}
