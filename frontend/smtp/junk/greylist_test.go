package junk

import (
	"bytes"
	"context"
	"encoding/hex"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/mailstore/storetest"
)

// mesh connects nodes. A node without a handler does not answer.
type mesh map[cluster.NodeID]cluster.Handler

type peer struct {
	mesh
	id cluster.NodeID
}

func (p peer) Self() cluster.NodeID                       { return p.id }
func (p peer) Handle(_ cluster.Method, h cluster.Handler) { p.mesh[p.id] = h }

func (p peer) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, req ...[]byte) ([]byte, error) {
	if h := p.mesh[to]; h != nil {
		return h(ctx, p.id, bytes.Join(req, nil))
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// start starts node 0, 1 or 2 without any memory.
func (m mesh) start(n byte) *greylist {
	return newGreylist(Config{Greylist: 5 * time.Minute, Secret: []byte("secret"), Peers: peer{m, cluster.NodeID{n}},
		Groups: &storetest.Neighbors{Nodes: []cluster.NodeID{{(n + 1) % 3}, {(n + 2) % 3}}}})
}

func TestGreylist(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		try := func(what string, g *greylist, client string, want bool, to ...string) {
			t.Helper()
			if got := g.hasWaited(t.Context(), netip.MustParseAddr(client), "x@example.net", to); got != want {
				t.Errorf("%s: passes = %v", what, got)
			}
		}
		m := mesh{}
		a, b := m.start(0), m.start(1)
		try("first", a, "192.0.2.1", false, "anna")
		try("first", a, "2001:db8::1", false, "anna")
		<-time.After(4 * time.Minute)
		try("too early", b, "192.0.2.1", false, "anna")
		<-time.After(time.Minute)
		delete(m, cluster.NodeID{0})
		try("the first node is gone", b, "192.0.2.99", true, "anna")
		try("a node that was down", m.start(2), "2001:db8::2:3", true, "Anna")
		try("another network", b, "192.0.3.1", false, "anna")
		try("another recipient", b, "192.0.2.1", false, "anna", "bo")
		for range 3 {
			<-time.After(generationLength)
			try("a regular sender", b, "192.0.2.1", true, "anna")
		}
		try("forgotten", b, "192.0.2.1", false, "bo")

		full := make([]sighting, maxSeen)
		for i := range full {
			full[i].key = uint64(i)
		}
		b.mergeSightings(full)
		try("no room", b, "198.51.100.1", true, "anna")
		if len(b.young) != maxSeen {
			t.Errorf("%d sightings are kept", len(b.young))
		}
	})
}

func TestOnlySuspiciousSendersWait(t *testing.T) {
	w := newWorld(t)
	j := w.judge(func(c *Config) {
		c.Greylist, c.Peers, c.Groups = time.Hour, peer{mesh: mesh{}}, &storetest.Neighbors{}
	})
	w.expect("unauthenticated", j, letter(friend, mailauth.Result{}, w.bo), Outcome{})
	w.expect("authenticated", j, letter(friend, mailauth.Result{Authenticated: true, ReverseDNS: nameless}, w.bo), Outcome{})
	w.expect("known", j, letter(friend, mailauth.Result{ReverseDNS: nameless}, w.anna), Outcome{})
	w.AddPrivateAlias(w.anna.ID(), "shop@example.org")
	private := letter(friend, mailauth.Result{ReverseDNS: nameless}, w.anna)
	private.To[0].Address, private.To[0].Matched = "shop@example.org", "shop@example.org"
	w.expect("known, at a private alias", j, private, Outcome{Defer, ByGreylist})
	m := letter(friend, mailauth.Result{ReverseDNS: nameless}, w.bo)
	w.expect("stranger without a name", j, m, Outcome{Defer, ByGreylist})
	m.Client = netip.MustParseAddrPort("10.0.0.1:25")
	w.expect("trusted", j, m, Outcome{})
}

func TestGoldenSightings(t *testing.T) {
	got := hex.EncodeToString(encodeSightings([]sighting{{0x0102030405060708, time.Second}, {9, 100 * 24 * time.Hour}}))
	if got != "01"+"0102030405060708000003e8"+"0000000000000009ffffffff" {
		t.Error(got)
	}
}

func FuzzSightings(f *testing.F) {
	f.Add(encodeSightings([]sighting{{1, time.Hour}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if seen, err := parseSightings(b); err == nil && !bytes.Equal(encodeSightings(seen), b) {
			t.Fatalf("%x came back as %v", b, seen)
		}
	})
}
