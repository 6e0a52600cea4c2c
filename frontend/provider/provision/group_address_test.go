package provision_test

import (
	"encoding/json"
	"errors"
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const crew = "crew@example.org"

func TestGroupAddressCannotBeTaken(t *testing.T) {
	s := newShop(t)
	s.Policy.Reservation = time.Hour
	expectKept := func() {
		t.Helper()
		for way, ask := range s.listWays() {
			for _, address := range []string{crew, "c.revv@example.org"} {
				if ask(address) == nil {
					t.Fatalf("%s was taken by %s", address, way)
				}
			}
		}
		s.Is(s.Commit.AddAddress(s.ctx, s.Bo, crew), mailstore.ErrExists)
		s.Is(dropValue(s.Lookup.Fallback("crew+x", "example.org")), mailstore.ErrNoAddress)
	}
	s.Is(s.Commit.AddAddress(s.ctx, s.Bo, "*@example.org"), nil)
	s.Is(s.Addresses.SetGroup(s.ctx, crew, []string{anna}, nil), nil)
	expectKept()
	s.CloseAccount(anna, true)
	expectKept()
	s.Is(s.Addresses.RemoveGroup(s.ctx, crew), nil)
	expectKept()
	s.AdvanceTime(2 * time.Hour)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, crew, ""), nil)
}

func TestWhoSendsAsGroup(t *testing.T) {
	s := newShop(t)
	s.Is(s.Commit.AddAddress(s.ctx, s.Bo, "*@example.org"), nil)
	for _, membersSend := range []bool{false, true} {
		s.Is(s.Addresses.SetGroup(s.ctx, crew, []string{anna}, &membersSend), nil)
		for id, want := range map[mailstore.AccountID]bool{s.Anna: membersSend, s.Bo: false} {
			if got, err := s.Lookup.MaySendAs(s.ctx, id, crew); err != nil || got != want {
				t.Errorf("%s: %t, %v; want %t", s.Lookup.NameAccount(id), got, err, want)
			}
		}
	}
	s.Is(s.Commit.ChangeAccount(s.ctx, s.Anna, func(c *commit.AccountChange) error {
		c.Terms.Unpaid.Step = lookup.StepReadOnly
		return nil
	}), nil)
	s.Is(dropValue(s.Lookup.MaySendAs(s.ctx, s.Anna, crew)), mailstore.ErrReadOnly)
}

func TestRefusedGroups(t *testing.T) {
	s := newShop(t)
	s.Policy.Reservation = time.Hour
	s.Is(s.Addresses.SetGroup(s.ctx, crew, []string{anna}, nil), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, "hidden@example.org", ""), nil)
	s.Is(s.Commit.AddAddress(s.ctx, s.Bo, "former@example.org"), nil)
	s.Is(s.Addresses.RemoveAddress(s.ctx, "former@example.org"), nil)
	s.Is(s.Commit.AddDomain(s.ctx, "firm.example"), nil)
	s.Is(s.Commit.ChangeDomainSettings(s.ctx, "firm.example", func(d *lookup.DomainSettings) error {
		d.Owner = s.Bo
		return nil
	}), nil)
	for address, want := range map[string]error{
		anna:                 mailstore.ErrExists,
		"hidden@example.org": mailstore.ErrExists,
		"former@example.org": mailstore.ErrExists,
		"c.rew@example.org":  mailstore.ErrExists,
		"*@example.org":      mailstore.ErrBadName,
		"bo+x@example.org":   mailstore.ErrBadName,
		"crew@far.example":   mailstore.ErrBadName,
		"crew@firm.example":  mailstore.ErrNotPermitted,
	} {
		if err := s.Addresses.SetGroup(s.ctx, address, []string{anna}, nil); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", address, err, want)
		}
	}
	s.Is(s.Addresses.SetGroup(s.ctx, "all@example.org", []string{crew}, nil), mailstore.ErrNoAddress)
	s.Is(s.Addresses.SetGroup(s.ctx, crew, slices.Repeat([]string{anna}, lookup.MaxGroupMembers+1), nil), mailstore.ErrLimit)
}

func TestAliasBecomesGroupWithoutGap(t *testing.T) {
	s := newShop(t)
	s.Is(s.Commit.AddAddress(s.ctx, s.Anna, crew), nil)
	s.FailOnce(2)
	if s.Addresses.SetGroup(s.ctx, crew, []string{anna, bo}, nil) == nil {
		t.Fatal("the call was not interrupted")
	}
	if _, err := s.Lookup.Route(s.ctx, "crew", "example.org"); !lookup.IsGroup(err) {
		t.Errorf("the address leads to no group: %v", err)
	}
	s.Is(s.Addresses.SetGroup(s.ctx, crew, []string{anna, bo}, nil), nil)
	if id, err := s.Lookup.FindLoginOwner("crew"); err != nil || id != 0 {
		t.Errorf("the group is a login of %v, %v", id, err)
	}
}

// The name of a group's record depends on the skeleton, so that is pinned too.
func TestStoredGroup(t *testing.T) {
	got, err := json.Marshal(lookup.GroupAddress{Address: crew, Members: []mailstore.AccountID{7}, MembersSend: true, ReservedUntil: 9})
	if err != nil || string(got) != `{"address":"crew@example.org","members":[7],"members_send":true,"reserved_until":9}` {
		t.Errorf("%s, %v", got, err)
	}
	if got := lookup.FoldName("abcdefghijklm.nopqrstuvwxyz-01234_56789"); got != "abcdefghljklrnnopqrstuvvvxyzol234s6789" {
		t.Errorf("the skeleton is %s", got)
	}
}
