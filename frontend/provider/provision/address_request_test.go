package provision_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
)

var goodPassword = []byte("correct horse")

// listWays returns each way in which somebody but the operator asks for an address. Existing
// accounts ask as bo.
func (s *shop) listWays() map[string]func(address string) error {
	asToken := provision.ForToken(s.ctx, nil)
	add := func(n provision.NewAccount) error {
		_, _, err := s.Accounts.AddAccount(asToken, n)
		return err
	}
	return map[string]func(string) error{
		"page":    func(a string) error { return s.Addresses.AddPrivateAlias(s.ctx, s.Bo, a, "") },
		"sign-up": func(a string) error { return add(provision.NewAccount{Address: a, Password: goodPassword}) },
		"address": func(a string) error { return dropValue(s.Addresses.AddAddress(asToken, bo, a, false)) },
		"rename": func(a string) error {
			return dropValue(s.Addresses.RenameAccount(asToken, provision.Rename{Old: bo, New: a}))
		},
		"import": func(a string) error {
			_, _, err := s.Accounts.AddAccount(s.ctx, provision.NewAccount{Address: a, Password: goodPassword, Operator: true, Imported: true})
			return err
		},
	}
}

func TestOneRuleForAddresses(t *testing.T) {
	s := newShop(t)
	s.Policy.Reserved, s.Policy.AliasDomains = []string{"ceo"}, []string{"open.example", "caught.example"}
	for _, address := range strings.Fields("anna.svensson@example.org w1lma@example.org \u0435va@example.org jörg@example.org kim+shop@example.org " +
		"x@open.example eve@firm.example x@shop.example.org") {
		s.Store.AddAccount(address, "secret")
	}
	s.Is(s.Commit.AddAddress(s.ctx, s.Store.AddAccount("dan@caught.example", "secret"), "*@caught.example"), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, "former@example.org", ""), nil)
	s.Is(s.Addresses.ReleaseAlias(s.ctx, s.Anna, "former@example.org"), nil)

	const customers = "invoices@firm.example invoices@shop.example.org"
	const others = "invoices@caught.example dan@ eve@ p0stmaster@ postrnaster@ supp0rt@ vvebmaster@ adm1n@ ce0@ " +
		"annasvensson@ Anna_Svensson@ anna-svenss0n@open.example vvilrna@ eva@ jorg@ kim@ f0rmer@"
	for way, ask := range s.listWays() {
		addresses := others
		if way != "import" { // the operator names the domains of an import
			addresses += " " + customers
		}
		for address := range strings.FieldsSeq(addresses) {
			if strings.HasSuffix(address, "@") {
				address += "example.org"
			}
			err := ask(address)
			if way == "import" && !errors.Is(err, provision.ErrObjection) || way != "import" && fmt.Sprint(err) != "this address is not available" {
				t.Errorf("%s by %s: %v", address, way, err)
			}
		}
		for _, local := range []string{"anna+shop", "\u0430nna", "\u13aanna", "fwd=1"} {
			if err := ask(local + "@example.org"); !errors.Is(err, mailstore.ErrBadName) && !errors.Is(err, provision.ErrObjection) {
				t.Errorf("%s by %s: %v", local, way, err)
			}
		}
	}
}

func TestHonestRequests(t *testing.T) {
	s := newShop(t)
	ways := s.listWays()
	for _, local := range strings.Fields("user1 user2 user10 user11 user100 user101 user110 dan clan dara clara åsa o'brien") {
		s.Is(ways["import"](local+"@example.org"), nil)
	}
	s.Is(ways["page"]("b0@example.org"), nil)
	s.Is(ways["address"]("b.o@example.org"), mailstore.ErrExists) // a token must not learn whose b0 is
	s.Is(ways["address"]("bo.berg@example.org"), nil)
	s.Is(ways["rename"]("boberg@example.org"), nil)

	const finn = "finn@firm.example"
	s.Store.AddAccount(finn, "secret")
	s.Is(dropValue(s.Addresses.AddAddress(provision.ForToken(s.ctx, nil), finn, "invoices@firm.example", false)), nil)
	bound := provision.ForToken(s.ctx, []string{"firm.example"})
	for address, want := range map[string]error{"eve@firm.example": nil, "cleo@example.org": mailstore.ErrNotPermitted} {
		_, _, err := s.Accounts.AddAccount(bound, provision.NewAccount{Address: address, Password: goodPassword})
		s.Is(err, want)
	}
}

// The operator decides by these reasons whether to override the rule.
func TestImportGetsEveryObjection(t *testing.T) {
	s := newShop(t)
	for _, address := range []string{"eli@example.org", "info@example.org", "ell@firm.example"} {
		s.Store.AddAccount(address, "secret")
	}
	for address, want := range map[string][]string{
		"ell@example.org":  {"looks like an address of another account (eli@example.org)", "logging in"},
		"inf0@example.org": {"reserved name", "(info@example.org)"},
	} {
		err := s.listWays()["import"](address)
		for _, reason := range want {
			if !strings.Contains(fmt.Sprint(err), reason) {
				t.Errorf("%q is missing in: %v", reason, err)
			}
		}
	}
}

func TestOperatorOverridesTheRule(t *testing.T) {
	s := newShop(t)
	_, notes, err := s.Accounts.AddAccount(s.ctx, provision.NewAccount{Address: "an.na@example.org", Password: goodPassword, Operator: true})
	if err != nil || len(notes) != 1 || !strings.Contains(notes[0], "looks like") {
		t.Errorf("notes %q, %v", notes, err)
	}
	// A repeated call for an address that the account has is no new request.
	s.Is(dropValue(s.Addresses.AddAddress(s.ctx, bo, "a.nna@example.org", true)), nil)
	s.Is(dropValue(s.Addresses.AddAddress(provision.ForToken(s.ctx, nil), bo, "a.nna@example.org", false)), nil)
}

func TestLookAlikesRace(t *testing.T) {
	for way := range newShop(t).listWays() {
		s := newShop(t)
		errs := s.race(
			func() error { return s.Addresses.AddPrivateAlias(s.ctx, s.Anna, "shop@example.org", "") },
			func() error { return s.listWays()[way]("sh0p@example.org") })
		if (errs[0] == nil) == (errs[1] == nil) || !errors.Is(errors.Join(errs[:]...), mailstore.ErrExists) {
			t.Errorf("%s: results %v, want one success and one refusal", way, errs)
		}
	}
}

func TestLookAlikesEndWithTheReservation(t *testing.T) {
	s := newShop(t)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, "shop@example.org", ""), nil)
	s.Is(dropValue(s.Closures.EraseAccount(s.ctx, anna)), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, "sh0p@example.org", ""), mailstore.ErrExists)
	s.Is(dropValue(s.Addresses.ReleaseReservation(s.ctx, "shop@example.org")), nil)
	s.Is(dropValue(s.Addresses.AddAddress(s.ctx, bo, "shop@example.org", true)), nil)
	s.Is(dropValue(s.Lookup.Login(s.ctx, "shop@example.org")), nil) // it is no longer private

	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, "an.na@example.org", ""), mailstore.ErrExists)
	s.AdvanceTime(366 * day)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, "an.na@example.org", ""), nil)
}

func TestPrivateAliasAsMainAddress(t *testing.T) {
	s := newShop(t)
	const shop = "shop@example.org"
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, shop, ""), nil)
	s.Is(dropValue(s.Lookup.Login(s.ctx, shop)), mailstore.ErrNoAccount)
	s.Is(dropValue(s.Addresses.RenameAccount(s.ctx, provision.Rename{Old: anna, New: shop, Operator: true})), nil)
	s.Is(dropValue(s.Lookup.Login(s.ctx, shop)), nil)
}
