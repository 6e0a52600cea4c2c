package provision_test

import (
	"errors"
	"slices"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const commaList = "a@one.example,b@far.example"

func TestEveryEntranceRefusesMistypedAddress(t *testing.T) {
	s := newShop(t)
	for name, enter := range map[string]func(addr string) error{
		"account": func(addr string) error {
			_, _, err := s.Accounts.AddAccount(s.ctx, provision.NewAccount{Address: addr, Invite: true, Operator: true})
			return err
		},
		"address": func(addr string) error {
			_, err := s.Addresses.AddAddress(s.ctx, anna, addr, true)
			return err
		},
		"rename": func(addr string) error {
			_, err := s.Addresses.RenameAccount(s.ctx, provision.Rename{Old: anna, New: addr, Operator: true})
			return err
		},
		"group":              func(addr string) error { return s.Addresses.SetGroup(s.ctx, addr, []string{anna}, nil) },
		"operator's forward": func(addr string) error { return s.Addresses.SetForward(s.ctx, anna, []string{addr}) },
		"user's forward":     func(addr string) error { return s.Addresses.SetOwnForward(s.ctx, s.Anna, anna, []string{addr}) },
	} {
		for _, addr := range []string{"a@example.org,b@example.org", "mailto:a@example.org", "a..b@example.org", "a\u200b@example.org"} {
			if err := enter(addr); !errors.Is(err, mailstore.ErrBadName) {
				t.Errorf("%s: %q returned %v, want ErrBadName", name, addr, err)
			}
		}
	}
}

// Version 0.2.0 has stored addresses that can no longer be typed.
func TestStoredAddressesNeedNotBeStrict(t *testing.T) {
	s := newShop(t)
	const odd = "a..b@example.org"
	s.Is(s.Commit.AddAddress(s.ctx, s.Anna, odd), nil)
	s.Is(s.Commit.ChangeAccount(s.ctx, s.Anna, func(c *commit.AccountChange) error {
		c.Aliases[odd] = lookup.Alias{Forward: []string{commaList, "cleo@gmail"}}
		return nil
	}), nil)

	targets := []string{commaList, "new@far.example"}
	s.Is(s.Addresses.SetForward(s.ctx, odd, targets), nil)
	if got := testkit.Must(s.Addresses.ReadForward(s.ctx, odd)).Targets; !slices.Equal(got, targets) {
		t.Errorf("the targets are %q, want %q", got, targets)
	}
	s.Is(s.Addresses.SetForward(s.ctx, odd, []string{"cleo@gmail"}), mailstore.ErrBadName) // it is new now
	testkit.Must(s.Addresses.SetAlias(s.ctx, odd, new("a note"), nil))
	s.Is(s.Addresses.RemoveAddress(s.ctx, odd), nil)
	testkit.Must(s.Addresses.ReleaseReservation(s.ctx, odd))
}

func TestImportedAccountKeepsItsAddress(t *testing.T) {
	s := newShop(t)
	n := provision.NewAccount{Address: "c..d@example.org", Verifier: s.Store.Verifier("secret"), Operator: true}
	_, _, err := s.Accounts.AddAccount(s.ctx, n)
	s.Is(err, nil)
}
