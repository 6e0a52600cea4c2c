package transport

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

func TestLocator(t *testing.T) {
	// The wanted node is at "right", another member at "other", and the caller at "own".
	const right, other, own, silent, closed = "192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5"
	type zone = map[string][]string
	for _, c := range []struct {
		name, advertised, last string
		zone                   zone
		warning                string
	}{
		{"all resolvers are dead", "b.internal", right, nil, "cannot resolve b.internal"},
		{"the name points elsewhere", "b.internal", right, zone{"b.internal": {other}}, "but not at b.internal"},
		{"the name has moved", "b.internal", other, zone{"b.internal": {right}}, ""},
		{"several addresses", "b.internal", closed, zone{"b.internal": {silent, other, own, right}}, ""},
		{"all addresses have changed", closed, closed, zone{"b.example": {right}}, "but not at " + closed},
		{"the addresses are swapped", own, own, zone{"b.example": {right}}, "but not at " + own},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t)
			b, third := w.pair()
			w.setAddr(b.id, c.advertised+":7190")
			routes := map[string]string{right: b.addr, other: third.addr}
			cfg := w.config(3)
			cfg.Contacts = []cluster.Contact{{Node: b.id, Advertised: c.advertised + ":7190", Address: c.last + ":7190"}}
			cfg.dial = func(ctx context.Context, addr string) (net.Conn, error) {
				host := strings.TrimSuffix(addr, ":7190")
				if host == silent {
					<-ctx.Done()
				}
				return new(net.Dialer).DialContext(ctx, "tcp", routes[host])
			}
			a := w.start(cfg)
			routes[own] = a.addr
			var saved []cluster.Contact
			l := &Locator{
				Transport: a.Transport,
				lookup: func(_ context.Context, host string) ([]string, error) {
					if net.ParseIP(host) != nil {
						return []string{host}, nil
					}
					if c.zone[host] == nil {
						return nil, errNoAddr
					}
					return c.zone[host], nil
				},
				Save: func(contacts []cluster.Contact) error {
					saved = contacts
					return nil
				},
			}

			_, err := a.Call(t.Context(), b.id, cluster.MethodPing)
			if (err == nil) != (c.last == right) || errors.Is(err, cluster.ErrNotMember) {
				t.Fatalf("before the search: %v", err)
			}
			members := []Member{{ID: b.id, Name: "b", Host: "b.example"}}
			testkit.NoError(t, l.LocateMembers(t.Context(), members))
			testkit.Must(a.Call(t.Context(), b.id, cluster.MethodPing))
			if len(saved) != 1 || saved[0].Address != right+":7190" || len(l.ListWarnings()) > 0 {
				t.Errorf("after one search: saved %v, warnings %v", saved, l.ListWarnings())
			}

			a.contacts.markLost(b.id)
			testkit.NoError(t, l.LocateMembers(t.Context(), members))
			got := l.ListWarnings()
			if (len(got) == 0) != (c.warning == "") || len(got) > 0 && !strings.Contains(got[0].Text, c.warning) {
				t.Errorf("warnings: %v", got)
			}
		})
	}
}

// A new advertised address replaces the last good one at once.
func TestContactEndsWithAdvertisedAddress(t *testing.T) {
	w := newWorld(t)
	b, other := w.pair()
	cfg := w.config(3)
	cfg.Contacts = []cluster.Contact{{Node: b.id, Advertised: "former.example:7190", Address: other.addr}}
	a := w.start(cfg)
	testkit.Must(a.Call(t.Context(), b.id, cluster.MethodPing))
	if addr, isKnown := a.contacts.findAddress(b.id, b.addr); addr != b.addr || !isKnown {
		t.Errorf("last good address: %s, %t", addr, isKnown)
	}
}
