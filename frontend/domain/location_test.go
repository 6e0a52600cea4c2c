package domain

import (
	"encoding/json"
	"errors"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func TestMovingDomainCausesNoWarning(t *testing.T) {
	w := newWorld(t)
	ctx := t.Context()
	w.provider = Provider{Domain: "example.net", MailHost: "mail.example.net", MTASTS: "enforce"}
	testkit.Must(w.AddDomain(ctx, "example.net"))
	testkit.Must(w.AddDomain(ctx, "firm.example"))
	w.publish("example.net", "firm.example")
	w.names.Add("firm.example. MX 1 old.example.")
	for _, location := range []lookup.Location{lookup.Here, lookup.Elsewhere, lookup.Partly} {
		testkit.Must(w.SetLocation(ctx, "firm.example", location))
		testkit.Must(w.CheckRecords(ctx, "firm.example"))
		if lines := w.ListDNSWarnings(); (len(lines) > 0) != (location == lookup.Here) {
			t.Errorf("%v: %q", location, lines)
		}
	}
}

func TestOperatorCannotLocateCustomersDomain(t *testing.T) {
	w := newWorld(t)
	ctx := t.Context()
	testkit.NoError(t, w.Commit.AddDomain(ctx, "firm.example"))
	testkit.NoError(t, w.Commit.ChangeDomainSettings(ctx, "firm.example", func(s *lookup.DomainSettings) error {
		s.Owner = 7
		return nil
	}))
	if _, err := w.SetLocation(ctx, "firm.example", lookup.Elsewhere); !errors.Is(err, mailstore.ErrNotPermitted) {
		t.Errorf("SetLocation: %v", err)
	}
	testkit.Must(w.AttachRelay(ctx, "firm.example", func() error { return nil }))
	if location, err := w.Lookup.LocateDomain("firm.example"); err != nil || location != lookup.Here {
		t.Errorf("the domain is %v, %v", location, err)
	}
}

func TestStoredLocations(t *testing.T) {
	got, err := json.Marshal([]lookup.DomainSettings{{}, {Location: lookup.Elsewhere}, {Location: lookup.Partly}})
	if err != nil || string(got) != `[{},{"location":"elsewhere"},{"location":"partly"}]` {
		t.Errorf("%s, %v", got, err)
	}
}

func TestNewDomainInheritsNoLocation(t *testing.T) {
	w := newWorld(t)
	ctx := t.Context()
	testkit.NoError(t, w.storeLocation(ctx, "firm.example", lookup.Elsewhere)) // as an interrupted removal leaves it
	testkit.Must(w.AddDomain(ctx, "firm.example"))
	if location, err := w.Lookup.LocateDomain("firm.example"); err != nil || location != lookup.Here {
		t.Errorf("the domain is %v, %v", location, err)
	}
}

func TestClusterHosts(t *testing.T) {
	w := newWorld(t)
	w.provider = Provider{MailHost: "mail.example.net", FormerHosts: []string{"former.example.net"}}
	testkit.NoError(t, commit.SetRecord(t.Context(), w.Commit, nodesRecord, knownNodes{
		Members: map[string]zone.Node{"2": {Host: "member.example.net"}},
		Former:  []zone.Node{{Host: "removed.example.net"}},
	}))
	for label, want := range map[string]bool{"MAIL": true, "former": true, "member": true, "removed": false} {
		if got, err := w.IsClusterHost(label + ".example.net"); err != nil || got != want {
			t.Errorf("%s: %v, %v", label, got, err)
		}
	}
}
