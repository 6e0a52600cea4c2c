package queue

import (
	"bytes"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore/storetest"
)

var _ smtpclient.PolicyCache = (*PolicyCache)(nil)

func newPolicyCache(s *storetest.Stack) *PolicyCache {
	return NewPolicyCache(domaintable.Store{Lookup: s.Lookup, Commit: s.Commit, Ring: s.Ring}, slog.Default())
}

func putPolicy(t *testing.T, c *PolicyCache, domain string, p smtpclient.Policy) {
	t.Helper()
	testkit.NoError(t, c.Put(t.Context(), domain, p))
}

func TestPolicyIsShared(t *testing.T) {
	s := storetest.New(t)
	a, b := newPolicyCache(s), newPolicyCache(s)
	p := smtpclient.Policy{ID: "1", Mode: "enforce", MX: []string{"*.example.net"}, Expires: time.Unix(4e9, 0)}
	want := func(found bool) {
		t.Helper()
		if got, ok := b.Get("example.net"); ok != found || ok && !reflect.DeepEqual(got, p) {
			t.Fatalf("got %v, %t; want %v, %t", got, ok, p, found)
		}
	}
	want(false)
	putPolicy(t, a, "example.net", p)
	want(true)

	i, _ := a.table.Of("example.net")
	name := fmt.Sprintf("remote/sts/%02x", i)
	sealed, _ := s.Lookup.ReadSealedRecord(name)
	plain, err := s.Ring.OpenRoot(keyring.KindRecord, []byte(name), sealed)
	const golden = `[{"domain":"example.net","id":"1","mode":"enforce","mx":["*.example.net"],"expires":4000000000}]`
	if err != nil || string(plain) != golden || bytes.Contains(sealed, []byte("example")) {
		t.Fatalf("stored %s, %v", plain, err)
	}

	before, _ := s.Solo(cluster.Directory).Counts()
	again := p
	again.Expires = p.Expires.Add(time.Minute)
	putPolicy(t, b, "example.net", again)
	if after, _ := s.Solo(cluster.Directory).Counts(); after != before {
		t.Error("a repeated policy was written")
	}

	p.ID, p.Mode = "2", "none"
	putPolicy(t, a, "example.net", p)
	want(true)

	again.MX = slices.Repeat(p.MX, 200)
	if a.Put(t.Context(), "example.net", again) == nil {
		t.Error("an oversized policy was accepted")
	}
	want(false)

	p.Expires = time.Unix(1e9, 0)
	putPolicy(t, a, "example.net", p)
	want(false)
}

// A policy that is stored while the clock is far ahead does not expire its neighbors (H21).
func TestClockJumpKeepsPolicies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newPolicyCache(storetest.New(t))
		shardOf := func(domain string) int {
			i, err := c.table.Of(domain)
			testkit.NoError(t, err)
			return i
		}
		neighbor := "a.example"
		for n := 0; shardOf(neighbor) != shardOf("example.net"); n++ {
			neighbor = fmt.Sprintf("d%d.example", n)
		}
		putPolicy(t, c, neighbor, smtpclient.Policy{Mode: "enforce", Expires: time.Now().Add(time.Minute)})
		time.Sleep(time.Hour) // the state's time stays at its last entry
		putPolicy(t, c, "example.net", smtpclient.Policy{Mode: "enforce", Expires: time.Now().Add(time.Minute)})
		if entries, err := c.table.Read(shardOf(neighbor)); err != nil || len(entries) != 2 {
			t.Errorf("stored %v, %v", entries, err)
		}
	})
}

func TestFullShardEvictsOldest(t *testing.T) {
	c := newPolicyCache(storetest.New(t))
	var domains []string
	for n := 0; len(domains) < domaintable.MaxBytes/1000; n++ {
		domain := fmt.Sprintf("d%d.example.net", n)
		if i, _ := c.table.Of(domain); i == 0 {
			domains = append(domains, domain)
			putPolicy(t, c, domain, smtpclient.Policy{Mode: "enforce", MX: []string{strings.Repeat("x", 1000)}, Expires: time.Unix(4e9-int64(n), 0)})
		}
	}
	_, first := c.Get(domains[0])
	_, last := c.Get(domains[len(domains)-1])
	if first || !last {
		t.Errorf("oldest kept: %t; newest kept: %t", first, last)
	}
}
