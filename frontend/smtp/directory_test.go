package smtp

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

type fakeReader struct{ reader }

func (fakeReader) Refresh(context.Context, cluster.GroupID) error { return nil }

func (fakeReader) Route(_ context.Context, local, domain string) (lookup.Target, error) {
	t, ok := map[string]lookup.Target{
		"anna":     {Account: 1, Group: 2, Status: lookup.Active},
		"an+alias": {Account: 3, Group: 2, Status: lookup.Active},
		"susp":     {Account: 4, Status: lookup.Suspended},
		"open":     {Account: 5, Status: lookup.Opening},
		"closing":  {Account: 6, Status: lookup.Closing},
		"closed":   {Account: 7, Status: lookup.Closed},
		"full":     {Account: 8, Status: lookup.Active},
		"many":     {Account: 9, Status: lookup.Active},
		"broken":   {Account: 10, Status: lookup.Active},

		"postmaster": {Account: 11, Status: lookup.Active},
	}[local]
	switch {
	case domain == "down":
		return t, cluster.ErrUnavailable
	case !ok || domain != "here":
		return t, mailstore.ErrNoAddress
	}
	t.Address = local + "@" + domain
	return t, nil
}

func (fakeReader) Fallback(_, _ string) (t lookup.Target, err error) {
	return t, mailstore.ErrNoAddress
}

func (fakeReader) Postmaster() (t lookup.Target, err error) { return t, mailstore.ErrNoAddress }

func (fakeReader) IsDomainDisputed(string) (bool, error) { return false, nil }

func (fakeReader) ListMembers(lookup.GroupAddress) ([]lookup.Target, error) { return nil, nil }

func (fakeReader) ReadErasurePause() (string, error) { return "", nil }

func (fakeReader) CheckLoginsOpen() error { return nil }

func (fakeReader) HasAccounts() (bool, error) { return true, nil }

func (fakeReader) Quota(_ context.Context, a mailstore.AccountID, _ bool) (lookup.Quota, error) {
	switch a {
	case 8:
		return lookup.Quota{UsedBytes: 900, LimitBytes: 1000}, nil
	case 9:
		return lookup.Quota{UsedMessages: 5, LimitMessages: 5}, nil
	case 10:
		return lookup.Quota{}, mailstore.ErrDamaged
	}
	return lookup.Quota{UsedBytes: 1 << 40, UsedMessages: 1 << 20}, nil
}

func (fakeReader) HasDomain(_ context.Context, domain string) (bool, error) {
	if domain == "odd" {
		return false, errors.New("odd")
	}
	return domain == "here", nil
}

func TestDirectory(t *testing.T) {
	d := &storeDirectory{store: fakeReader{}, host: "mx1.north.here"}
	for _, c := range []struct {
		local, domain string
		size          int64
		account       mailstore.AccountID
		err           error
	}{
		{"anna", "here", 0, 1, nil},
		{"anna+tag", "here", 1 << 30, 1, nil},
		{"anna+", "here", 0, 1, nil},
		{"an+alias", "here", 0, 3, nil}, // an address with a plus of its own
		{"+anna", "here", 0, 0, mailstore.ErrNoAddress},
		{"nobody+tag", "here", 0, 0, mailstore.ErrNoAddress},
		{"anna", "far", 0, 0, ErrNotLocal},
		{"anna", "odd", 0, 0, mailstore.ErrNoAddress},
		{"anna", "down", 0, 0, cluster.ErrUnavailable},
		{"susp", "here", 0, 4, nil},
		{"open", "here", 0, 0, cluster.ErrUnavailable},
		{"closing", "here", 0, 0, mailstore.ErrNoAddress},
		{"closed", "here", 0, 0, mailstore.ErrNoAddress},
		{"full", "here", 100, 8, nil},
		{"full", "here", 101, 0, mailstore.ErrOverQuota},
		{"full", "here", 1001, 0, mailstore.ErrTooBig},
		{"full", "here", 0, 8, nil},
		{"many", "here", 0, 0, mailstore.ErrOverQuota},
		{"broken", "here", 0, 0, mailstore.ErrDamaged},
		{"Postmaster", "MX1.north.here", 0, 11, nil}, // RCPT TO:<postmaster>
		{"postmaster", "mx2.north.here", 0, 0, ErrNotLocal},
		{"anna", "mx1.north.here", 0, 0, ErrNotLocal},
	} {
		r, err := d.Route(t.Context(), c.local, c.domain, c.size)
		if r.Account != c.account || !errors.Is(err, c.err) {
			t.Errorf("%s@%s, %d: %v %v", c.local, c.domain, c.size, r, err)
		}
	}
}

// quotas counts how often each account's quota is read.
type quotas struct {
	fakeReader
	q     lookup.Quota
	reads int
}

func (d *quotas) Quota(context.Context, mailstore.AccountID, bool) (lookup.Quota, error) {
	d.reads++
	return d.q, nil
}

// TestAmpleRoom checks that quota is read once a second far from the limit, and every
// time near it.
func TestAmpleRoom(t *testing.T) {
	for _, c := range []struct {
		name  string
		q     lookup.Quota
		size  int64
		reads int
	}{
		{"no quota", lookup.Quota{UsedBytes: 1 << 40}, 0, 1},
		{"much left", lookup.Quota{LimitBytes: 2 * ampleBytes, UsedBytes: ampleBytes, LimitMessages: 2 * ampleMessages, UsedMessages: ampleMessages}, 0, 1},
		{"octets run out", lookup.Quota{LimitBytes: 2 * ampleBytes, UsedBytes: ampleBytes + 1}, 0, 3},
		{"messages run out", lookup.Quota{LimitMessages: ampleMessages}, 0, 1},
		{"few messages left", lookup.Quota{LimitMessages: ampleMessages - 1}, 0, 3},
		{"a size beyond what was looked for", lookup.Quota{}, ampleBytes + 1, 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			store := &quotas{q: c.q}
			d := &storeDirectory{store: store}
			route := func() {
				if _, err := d.Route(t.Context(), "anna", "here", c.size); err != nil {
					t.Fatalf("%s: %v", c.name, err)
				}
			}
			for range 3 {
				route()
			}
			if store.reads != c.reads {
				t.Errorf("%s: quota read %d times, want %d", c.name, store.reads, c.reads)
			}
			time.Sleep(ampleFor)
			store.q = lookup.Quota{LimitBytes: 10, UsedBytes: 10}
			if _, err := d.Route(t.Context(), "anna", "here", 1); !errors.Is(err, mailstore.ErrOverQuota) {
				t.Errorf("%s: a second later, full: %v", c.name, err)
			}
		})
	}
	var r spaceCache
	for i := range 2 * maxSpaceCache {
		r.recordSpace(mailstore.AccountID(i), time.Time{})
	}
	if len(r.until) > maxSpaceCache {
		t.Errorf("%d accounts remembered", len(r.until))
	}
}

func TestPaths(t *testing.T) {
	for in, want := range map[string]string{
		"a@b": "a@b", "a.b@c": "a.b@c", "a b@c": `"a b"@c`, `a"\b@c`: `"a\"\\b"@c`, ".a@c": `".a"@c`, "a..b@c": `"a..b"@c`, "a.@c": `"a."@c`,
		"a@b@c": `"a@b"@c`, "ø@c": "ø@c",
		"a@": "", "@b": "", "a": "", "a@b c": "", "a@b>c": "", "a\x00@b": "", "a\r\n@b": "", "\xff@b": "", "a@b\u0085": "",
	} {
		got := ""
		if local, domain, ok := cleanPath(in, true); ok {
			got = address.Quote(local, domain)
		}
		if got != want {
			t.Errorf("%q: %q, want %q", in, got, want)
		}
	}
	if _, _, ok := cleanPath("ø@c", false); ok {
		t.Error("UTF-8 without SMTPUTF8")
	}
}

// After a recover a mail group may know less than the directory, until the driver has
// opened the account again. Its mail is to wait for that.
func TestAccountLostInGroup(t *testing.T) {
	s := storetest.New(t)
	s.AddAccount("other@example.org", "pw") // and the domain
	id := s.AddLost("a@example.org")
	d := NewDirectory(s.Lookup, "mx.example.org", DirectoryHooks{})
	if _, err := d.Route(t.Context(), "a", "example.org", 0); !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("before: %v", err)
	}
	for driver := s.Commit.NewDriver(); driver.Step(t.Context()); {
	}
	if r, err := d.Route(t.Context(), "a", "example.org", 0); err != nil || r.Account != id {
		t.Errorf("after: %+v, %v", r, err)
	}
}

// A message that exceeds the whole quota is refused permanently, so the quota must be current.
func TestTooBigNeedsCurrentQuota(t *testing.T) {
	s := storetest.New(t)
	id := s.AddAccount("anna@example.org", "pw")
	testkit.NoError(t, s.Commit.SetQuota(t.Context(), id, 1000, 0))
	d := NewDirectory(s.Lookup, "mx.example.org", DirectoryHooks{})
	if _, err := d.Route(t.Context(), "anna", "example.org", 2000); !errors.Is(err, mailstore.ErrTooBig) {
		t.Errorf("before: %v", err)
	}
	g := s.Solo(s.Open(id).Group())
	g.OnRead(func() error {
		g.OnRead(nil)
		return s.Commit.SetQuota(t.Context(), id, 3000, 0)
	})
	if _, err := d.Route(t.Context(), "anna", "example.org", 2000); err != nil {
		t.Errorf("after the quota was raised through another node: %v", err)
	}
}

// After a restore or a recover an address may be missing that was there, until the
// operator has seen to it and opens logins.
func TestUnknownWhileHeld(t *testing.T) {
	s := storetest.New(t)
	id := s.AddAccount("anna@example.org", "pw")
	hold := func(why string) {
		t.Helper()
		testkit.NoError(t, commit.SetRecord(t.Context(), s.Commit, lookup.RecordLoginsClosed, why))
	}
	d := NewDirectory(s.Lookup, "mx.example.org", DirectoryHooks{})
	for _, c := range []struct{ hold, domain, answer string }{
		{"restore", "example.org", "451 4.3.2"},
		{"restore", "far.example", "451 4.3.2"},
		{"", "example.org", "550 5.1.1"},
		{"", "far.example", "550 5.7.1"},
	} {
		hold(c.hold)
		_, err := d.Route(t.Context(), "new", c.domain, 0)
		if r := routeReply(MX, err); r == nil || !strings.HasPrefix(fmt.Sprintf("%d %d.%d.%d", r.Code, r.EnhancedCode[0], r.EnhancedCode[1], r.EnhancedCode[2]), c.answer) {
			t.Errorf("held for %q: new@%s: %v, want %s", c.hold, c.domain, r, c.answer)
		}
		if r, err := d.Route(t.Context(), "anna", "example.org", 0); err != nil || r.Account != id {
			t.Errorf("held for %q: %+v, %v", c.hold, r, err)
		}
	}
}

func TestCatchAllAndPostmaster(t *testing.T) {
	s := storetest.New(t)
	root, anna := s.AddAccount("root@a.example", "pw"), s.AddAccount("anna@b.example", "pw")
	bo, own := s.AddAccount("bo@b.example", "pw"), s.AddAccount("postmaster@c.example", "pw")
	testkit.NoError(t, errors.Join(s.Commit.SetPostmaster(t.Context(), root), s.Commit.AddAddress(t.Context(), anna, "*@b.example")))
	d := NewDirectory(s.Lookup, "mx.example", DirectoryHooks{})
	for address, want := range map[string]mailstore.AccountID{
		"Postmaster@A.example": root, "abuse@a.example": root, "postmaster@mx.example": root, "other@a.example": 0,
		"other@b.example": anna, "abuse@b.example": anna, "bo+tag@b.example": bo, "other@sub.b.example": 0,
		"abuse@c.example": own, "postmaster@far.example": 0,
	} {
		local, domain, _ := strings.Cut(address, "@")
		if r, err := d.Route(t.Context(), local, domain, 0); r.Account != want || (err != nil) != (want == 0) {
			t.Errorf("%s: %+v, %v", address, r, err)
		}
	}
	if owns, err := d.Owns(t.Context(), anna, "other@b.example"); !owns || err != nil {
		t.Errorf("a catch-all may not answer from a caught address: %t, %v", owns, err)
	}
	testkit.NoError(t, s.Commit.CloseAccount(t.Context(), root))
	if _, err := d.Route(t.Context(), "abuse", "a.example", 0); !errors.Is(err, mailstore.ErrNoAddress) {
		t.Errorf("with the postmaster closed: %v", err)
	}
}

// The greeting starts the refresh that RCPT would wait for, and does not wait for it.
func TestGreetingRefreshesDirectory(t *testing.T) {
	w := &world{refreshes: make(chan struct{})}
	_, addr := start(t, w, MX, nil)
	c := dial(t, addr)
	c.want("220")
	c.send("HELO client.example\r\n")
	c.want("250")
	select {
	case <-w.refreshes:
	case <-time.After(time.Minute):
		t.Error("no refresh")
	}
}
