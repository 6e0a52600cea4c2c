package queue

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/storetest"
)

func TestFindRoute(t *testing.T) {
	var routes []Route
	for _, d := range []string{"*", "*.mx.example", "*.eu.mx.example", "in.mx.example", "club.example", "*.club.example"} {
		routes = append(routes, Route{Destination: d, TLSOptional: d != AllDestinations})
	}
	for _, c := range []struct {
		domain, host string
		secure       bool
		want         string
		exception    bool
	}{
		{"other.example", "mail.other.example", true, "*", false},
		{"notclub.example", "notmx.example", true, "*", false},
		{"club.example", "in.mx.example", false, "club.example", true},
		{"a.club.example", "in.mx.example", false, "*.club.example", true},
		{"other.example", "in.mx.example", true, "in.mx.example", true},
		{"other.example", "a.eu.mx.example", true, "*.eu.mx.example", true},
		{"other.example", "a.mx.example", false, "*.mx.example", false},
	} {
		if got := FindRoute(routes, c.domain, []string{c.host}, c.secure); got.Destination != c.want || got.TLSOptional != c.exception {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func TestRouteGolden(t *testing.T) {
	got, err := json.Marshal(Route{"*.example.org", cluster.NodeID{1}, "relay.example:465", "implicit", "user", "password", 2, true, 3})
	if err != nil || string(got) != `{"destination":"*.example.org","via":"01000000000000000000000000000000","relay":"relay.example:465",`+
		`"relay_tls":"implicit","user":"user","password":"password","per_day":2,"tls_optional":true,"expires":3}` {
		t.Errorf("%s, %v", got, err)
	}
}

func TestCheckRoute(t *testing.T) {
	for _, r := range []Route{
		{}, {Destination: AllDestinations, TLSOptional: true}, {PerDay: 1, User: "u", Password: "p"}, {Relay: "no.port.example"}, {Relay: ":25"},
		{Relay: "r:25", RelayTLS: "maybe"}, {Relay: "r:25", User: "u"}, {Relay: "r:25", RelayTLS: "none", User: "u", Password: "p"},
		{Relay: "r:25", TLSOptional: true},
	} {
		if r.Check() == nil {
			t.Errorf("%+v is accepted", r)
		}
	}
}

func TestRouteTable(t *testing.T) {
	s := storetest.New(t)
	table := NewRouteTable(domaintable.Store{Lookup: s.Lookup, Commit: s.Commit, Ring: s.Ring})
	check := func(err, wantErr error, want string) {
		t.Helper()
		routes, listErr := table.List()
		var got []string
		for _, r := range routes {
			got = append(got, fmt.Sprint(r.Destination, "=", r.PerDay))
		}
		if !errors.Is(err, wantErr) || listErr != nil || strings.Join(got, " ") != want {
			t.Fatalf("%v, %v, %q; want %v, %q", err, listErr, got, wantErr, want)
		}
	}
	ctx := t.Context()
	check(table.Set(ctx, Route{Destination: "b", PerDay: 1}), nil, "b=1")
	check(table.Set(ctx, Route{Destination: "a", PerDay: 1}), nil, "a=1 b=1")
	check(table.Set(ctx, Route{Destination: "b", PerDay: 2}), nil, "a=1 b=2")
	check(table.Set(ctx, Route{Destination: "expired", Expires: 1}), nil, "a=1 b=2")
	check(table.Set(ctx, Route{Destination: "b", Password: strings.Repeat("x", domaintable.MaxBytes)}), mailstore.ErrLimit, "a=1 b=2")
	check(table.Remove(ctx, "a"), nil, "b=2")
	check(table.Remove(ctx, "a"), ErrNoRoute, "b=2")
}

func FuzzCleanDestination(f *testing.F) {
	for _, s := range []string{"*", "*.Example.org.", "a.*.example", "*example.org", "räksmörgås.example"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		clean, err := CleanDestination(s)
		if err != nil {
			return
		}
		if again, err := CleanDestination(clean); err != nil || again != clean || clean != AllDestinations && strings.Contains(strings.TrimPrefix(clean, "*."), "*") {
			t.Errorf("%q becomes %q, then %q, %v", s, clean, again, err)
		}
	})
}
