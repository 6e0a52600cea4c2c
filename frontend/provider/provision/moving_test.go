package provision_test

import (
	"testing"

	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// A name that is unknown here may belong to somebody at the domain's other server.
func TestNamesOfAMovingDomainAreNotFree(t *testing.T) {
	for _, location := range []lookup.Location{lookup.Elsewhere, lookup.Partly} {
		s := provisiontest.NewShop(t)
		ctx := t.Context()
		const unmoved = "olle@example.org"
		_, err := s.Domains.SetLocation(ctx, "example.org", location)
		s.Is(err, nil)
		s.Is(s.Addresses.AddPrivateAlias(ctx, s.Anna, unmoved, ""), mailstore.ErrNotPermitted)
		_, _, err = s.Accounts.AddAccount(ctx, provision.NewAccount{Address: unmoved, Invite: true})
		s.Is(err, mailstore.ErrNotPermitted)
		if offered, err := s.SignUps.ListSignUpDomains(); err != nil || len(offered) > 0 {
			t.Errorf("%s: the sign-up offers %v; error %v", location, offered, err)
		}
		if offered, err := s.Addresses.ListAliasDomains(ctx, s.Anna); err != nil || len(offered) > 0 {
			t.Errorf("%s: the page offers %v; error %v", location, offered, err)
		}

		_, err = s.Addresses.AddAddress(ctx, "anna@example.org", "*@example.org", true)
		s.Is(err, nil)
		if may, err := s.Lookup.MaySendAs(ctx, s.Anna, unmoved); may || err != nil {
			t.Errorf("%s: the catch-all sends as %s; error %v", location, unmoved, err)
		}
	}
}
