package provision_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func TestProviderNamesAreReserved(t *testing.T) {
	s := newShop(t)
	s.Policy.AliasDomains = []string{"open.example", "xn--brevlda-ixa.example"}
	s.Is(s.Commit.AddDomain(s.ctx, "open.example"), nil)
	s.Policy.Provider = provision.Provider{Name: "Blå Fjärd Mail A/S", SupportURL: "mailto:Desk+web@Example.org"}
	s.Policy.Contact = "night.watch@open.example"
	s.Policy.RelayUser = "relay@example.org"
	const names = "desk de5k nightwatch relay blafjard blaa-fjaerd bla.fjard.mail blafjardmailas example example.org brevlada " +
		"help helpdesk kundtjanst kund-tjaenst faktura kundestotte kundestoette hjaelp asiakaspalvelu laskutus thjonusta adstod " +
		"blafjard-support support.example billing_team the-example-team faktura2"
	for way, ask := range s.listWays() {
		for name := range strings.FieldsSeq(names) {
			for _, domain := range []string{"@example.org", "@open.example"} {
				if err := ask(name + domain); !errors.Is(err, mailstore.ErrNotPermitted) && !errors.Is(err, provision.ErrObjection) {
					t.Errorf("%s by %s: %v", name+domain, way, err)
				}
			}
		}
	}
}

func TestOtherNamesStayFree(t *testing.T) {
	s := newShop(t)
	s.Policy.Provider.Name = "Blå Fjärd Mail"
	s.Policy.Contact = "erik@elsewhere.example"
	s.Policy.RelayUser = "kim"
	for name := range strings.FieldsSeq("erik kim fjard team asa tukiainen phelps 2027") {
		s.Is(s.listWays()["address"](name+"@example.org"), nil)
	}
	s.Is(s.Commit.AddDomain(s.ctx, "firm.example"), nil)
	s.Is(s.listWays()["import"]("faktura@firm.example"), nil)
}

func TestRequestWaitsForTheSettings(t *testing.T) {
	s := newShop(t)
	s.Settings.SyncPolicy = func(context.Context) error {
		s.Policy.Contact = "desk@example.org"
		return nil
	}
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, "desk@example.org", ""), mailstore.ErrNotPermitted)
}

// expectHeld checks which addresses the status reports.
func (s *shop) expectHeld(addresses string) {
	s.Helper()
	got := s.Addresses.ListHolderWarnings(s.ctx)
	if addresses == "" && len(got) == 0 {
		return
	}
	if len(got) != 1 || !strings.Contains(fmt.Sprint(got), ": "+addresses+";") {
		s.Errorf("the status has %v, want %q", got, addresses)
	}
}

func TestHolderIsReportedUntilApproved(t *testing.T) {
	const desk = "desk@example.org"
	for _, way := range []string{"page", "sign-up", "address", "rename"} {
		s := newShop(t)
		if way != "page" {
			s.SetTerms(bo, provision.TermsChange{PaidUntil: "2099-01-01"})
		}
		s.Is(s.listWays()[way](desk), nil)
		s.expectHeld("")
		s.Policy.Provider.SupportURL = "mailto:desk+web@example.org"
		s.expectHeld(desk)
		s.Is(s.Addresses.CheckCustomer(s.ctx, desk), nil)

		s.Is(dropValue(s.Addresses.AddAddress(s.ctx, desk, desk, false)), nil) // only the operator approves
		s.expectHeld(desk)
		s.Is(dropValue(s.Addresses.AddAddress(s.ctx, desk, desk, true)), nil)
		s.expectHeld("")
		s.Is(s.Addresses.CheckCustomer(s.ctx, desk), mailstore.ErrNotPermitted)
		if isPrivate, err := s.Lookup.IsPrivate(desk); err != nil || isPrivate != (way == "page") {
			t.Errorf("%s: private is %v, %v", way, isPrivate, err)
		}
	}
}

func TestHolderIsReportedUntilRemoved(t *testing.T) {
	s := newShop(t)
	const alias, pending = "fjord@example.org", "faktura@example.org"
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, alias, ""), nil)
	signUp := commit.AddAccount{Address: pending, Password: goodPassword}
	signUp.Terms.Closure.By = lookup.ClosedBySignUp
	s.Is(dropValue(s.Commit.AddAccount(s.ctx, signUp)), nil)
	s.Policy.Provider.Name = "Fjord"
	s.expectHeld(pending + ", " + alias)

	before := s.Lookup.Stats().Visits
	s.expectHeld(pending + ", " + alias)
	if visits := s.Lookup.Stats().Visits - before; visits > 0 {
		t.Errorf("an unchanged status visits %d accounts", visits)
	}

	s.Is(s.Addresses.RemoveAddress(s.ctx, alias), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, alias, ""), mailstore.ErrNotPermitted)
	s.expectHeld(pending)
	s.Is(dropValue(s.Closures.EraseAccount(s.ctx, pending)), nil)
	s.expectHeld("")
}

func TestOperatorsChoiceIsNotReported(t *testing.T) {
	s := newShop(t)
	paid := provision.TermsChange{PaidUntil: "2099-01-01"}
	s.SetTerms(bo, paid)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Root, "watch@example.org", ""), nil)
	s.Policy.Provider.SupportURL = "mailto:desk@example.org"
	s.Policy.Contact = "watch@example.org"
	s.Is(dropValue(s.Addresses.AddAddress(s.ctx, anna, "desk@example.org", true)), nil)
	s.Is(dropValue(s.Addresses.AddAddress(s.ctx, bo, "Faktura@example.org", true)), nil)
	s.Is(dropValue(s.Addresses.RenameAccount(s.ctx, provision.Rename{Old: bo, New: "apu@example.org", Operator: true})), nil)
	_, _, err := s.Accounts.AddAccount(s.ctx, provision.NewAccount{Address: "help@example.org", Password: goodPassword, Terms: paid, Operator: true})
	s.Is(err, nil)
	s.expectHeld("")
	s.Is(s.Addresses.CheckCustomer(s.ctx, anna), mailstore.ErrNotPermitted)
	s.Is(s.Addresses.CheckCustomer(s.ctx, bo), nil)
	s.Is(s.Addresses.ChangeAlias(s.ctx, s.Anna, "desk@example.org", "", true), mailstore.ErrNotPermitted)
}

func TestPublicationNeedsNewApproval(t *testing.T) {
	const help = "help@example.org"
	for _, severity := range []condition.Severity{condition.Note, condition.Warning} {
		s := newShop(t)
		s.Is(dropValue(s.Addresses.AddAddress(s.ctx, bo, help, true)), nil)
		s.Policy.Provider.SupportURL = "mailto:" + help
		if severity == condition.Warning {
			s.SetTerms(bo, provision.TermsChange{PaidUntil: "2099-01-01"})
			s.Is(s.Addresses.CheckCustomer(s.ctx, bo), nil)
		}
		s.expectHeld(help)
		if got := s.Addresses.ListHolderWarnings(s.ctx); len(condition.ListTexts(got, severity)) != 1 {
			t.Errorf("the status has %v, want a %s", got, severity)
		}
		s.Is(dropValue(s.Addresses.AddAddress(s.ctx, help, help, true)), nil)
		s.expectHeld("")
	}
}

func TestWordsOfAName(t *testing.T) {
	for _, c := range []struct{ provider, reserved, free string }{
		{"Fjord E-post AB", "fjord fjord-support fjordepost", "anna.fjord"},
		{"Norrsken Hosting Sverige AB", "norrsken norrsken-support norrskenhosting", "sverige"},
		{"The Berg Mail AB", "berg berg.ab berg-mail-asa", "the anna.berg asa.berg asberg asa.root"},
		{
			"Fjord Mail AB",
			"fjord-support-se fjord-billing-department support.se support-desk supportcenter billing-dept " +
				"kundtjanst.sverige fjordmail.com fjord-password fjord.verify password-reset efaktura e-faktura " +
				"fakturafragor ekonomiavdelningen kundreskontra betalningspaminnelse kundesenteret verkkolasku " +
				"tekninen.tuki laskutuspalvelu driftinfo 24support support-2-team supp0rt-xyz xyz.kundsupport " +
				"billing-xyz fjordsupport-xyz",
			"staffan staffas hjalmar helga anna.billing eva.sales85 apu.khan anna.news",
		},
	} {
		s := newShop(t)
		s.Policy.Provider.Name = c.provider
		ask := s.listWays()["address"]
		for name := range strings.FieldsSeq(c.reserved) {
			if err := ask(name + "@example.org"); !errors.Is(err, mailstore.ErrNotPermitted) {
				t.Errorf("%s is not reserved at %s: %v", name, c.provider, err)
			}
		}
		for name := range strings.FieldsSeq(c.free) {
			s.Is(ask(name+"@example.org"), nil)
		}
	}
}
