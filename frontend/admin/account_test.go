package admin

import (
	"context"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/mailstore/storetest"
)

// A password change, suspension or closure ends the account's existing connections.
func TestChangesEndConnections(t *testing.T) {
	const anna = "anna@example.org"
	for _, c := range []struct {
		name string
		do   func(t *testing.T, s *storetest.Stack, on *connected)
		left int
	}{
		{"quota", func(t *testing.T, s *storetest.Stack, on *connected) {
			call(t, socketWith(t, s, on).SetQuota, &adminpb.SetQuotaRequest{Address: anna, QuotaBytes: new(uint64(1 << 30))})
		}, 3},
		{"passwd that fails", func(t *testing.T, s *storetest.Stack, on *connected) {
			call(t, socketWith(t, s, on).SetPassword, &adminpb.SetPasswordRequest{Address: anna, Verifier: "{PLAIN}x"})
		}, 3},
		{"passwd", func(t *testing.T, s *storetest.Stack, on *connected) {
			call(t, socketWith(t, s, on).SetPassword, &adminpb.SetPasswordRequest{Address: anna, Password: []byte("another one")})
		}, 1},
		{"suspend", func(t *testing.T, s *storetest.Stack, on *connected) {
			call(t, socketWith(t, s, on).SuspendAccount, &adminpb.SuspendAccountRequest{Address: anna})
		}, 1},
		{"close", func(t *testing.T, s *storetest.Stack, on *connected) {
			call(t, socketWith(t, s, on).CloseAccount, &adminpb.CloseAccountRequest{Address: anna})
		}, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := storetest.New(t)
			a, b := s.AddAccount(anna, "secret"), s.AddAccount("bo@example.org", "secret")
			on := &connected{open: []imap.SessionInfo{{ID: 1, Account: a}, {ID: 2, Account: b}, {ID: 3, Account: a}}}
			c.do(t, s, on)
			if left := on.Sessions(); len(left) != c.left {
				t.Errorf("left are %+v", left)
			}
		})
	}
}

// An account whose mail group does not answer is closed later, and the call fails. Its
// connections end all the same: there may be no account by that name to try again with.
func TestUnfinishedChangeEndsConnections(t *testing.T) {
	s := storetest.New(t)
	a := s.AddAccount("anna@example.org", "secret")
	on := &connected{open: []imap.SessionInfo{{ID: 1, Account: a}}}
	c := socketWith(t, s, on)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s.Solo(s.Open(a).Group()).Before(func(cluster.Proposal) error {
		cancel() // else it is tried for seconds
		return cluster.ErrUnavailable
	})
	if _, err := c.CloseAccount(ctx, &adminpb.CloseAccountRequest{Address: "anna@example.org", Now: true}); err == nil {
		t.Fatal("it is closed")
	}
	for end := time.Now().Add(30 * time.Second); len(on.Sessions()) > 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("who was logged in still is")
		}
	}
}

// An address that no account can have leaves no domain behind: the cluster would take
// mail for it, and refuse every recipient.
func TestAddAccountBadAddress(t *testing.T) {
	s := storetest.New(t)
	c := socket(t, s)
	for _, local := range []string{"", "anna bo", "anna\x00", strings.Repeat("a", 65)} {
		_, code := call(t, c.AddAccount, &adminpb.AddAccountRequest{Address: local + "@new.example", Password: []byte("correct horse")})
		if code != connect.CodeInvalidArgument {
			t.Errorf("%q: %v", local, code)
		}
		if ours, err := s.Lookup.HasDomain(t.Context(), "new.example"); err != nil || ours {
			t.Errorf("%q made the domain: %v", local, err)
		}
	}
}

// A further address never creates a domain.
func TestAddAddressOtherDomain(t *testing.T) {
	s := storetest.New(t)
	c := socket(t, s)
	s.AddAccount("anna@example.org", "secret")
	for _, x := range []struct {
		account, address string
		want             connect.Code
		ours             bool
	}{
		{"bo@example.org", "bo@new.example", connect.CodeNotFound, false},
		{"anna@example.org", "anna anna@new.example", connect.CodeInvalidArgument, false},
		{"anna@example.org", "anna@new.example", connect.CodeInvalidArgument, false},
	} {
		if _, code := call(t, c.AddAddress, &adminpb.AddAddressRequest{Account: x.account, Address: x.address}); code != x.want {
			t.Errorf("%s for %s: %v", x.address, x.account, code)
		}
		if ours, err := s.Lookup.HasDomain(t.Context(), "new.example"); err != nil || ours != x.ours {
			t.Errorf("%s for %s: the domain is ours: %v, %v", x.address, x.account, ours, err)
		}
	}
}
