package provision_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func TestPrivateAliasRefusals(t *testing.T) {
	s := newShop(t)
	s.Policy.Reserved, s.Policy.AliasDomains = []string{"CEO"}, []string{"open.example", "caught.example", "missing.example"}
	for _, domain := range []string{"open.example", "caught.example", "customer.example"} {
		s.Is(s.Commit.AddDomain(s.ctx, domain), nil)
	}
	s.Is(s.Commit.AddAddress(s.ctx, s.Bo, "*@caught.example"), nil)
	for want, addresses := range map[error]string{
		mailstore.ErrNotPermitted: "Admin@ host.master@ MAILER-DAEMON@ no_reply@ c-e-o@ x@caught.example x@customer.example x@missing.example",
		mailstore.ErrBadName:      "admin+x@ bo+shop@ *@ fwd=1@ аdmin@ ａdmin@ \u212aim@ a..b@ .a@ \"a\"@ a@b@ @ a%b@",
		mailstore.ErrExists:       "BO@ bo@open.example",
	} {
		for address := range strings.FieldsSeq(addresses) {
			if strings.HasSuffix(address, "@") {
				address += "example.org"
			}
			if err := s.Addresses.AddPrivateAlias(s.ctx, s.Anna, address, ""); !errors.Is(err, want) || strings.Contains(err.Error(), "altmail") {
				t.Errorf("%s: %v, want %v", address, err, want)
			}
		}
	}
	if got, err := s.Addresses.ListAliasDomains(s.ctx, s.Anna); err != nil || !slices.Equal(got, []string{"example.org", "open.example"}) {
		t.Errorf("domains %q, %v", got, err)
	}
	for _, err := range []error{
		s.Addresses.ChangeAlias(s.ctx, s.Anna, bo, "", true), s.Addresses.ReleaseAlias(s.ctx, s.Anna, bo), s.Addresses.SetOwnForward(s.ctx, s.Anna, bo, []string{"x@far.example"}),
	} {
		s.Is(err, mailstore.ErrNoAddress)
	}
	s.Is(s.Addresses.ChangeAlias(s.ctx, s.Anna, anna, "", true), mailstore.ErrNotPermitted)
	s.Is(s.Addresses.ReleaseAlias(s.ctx, s.Anna, anna), mailstore.ErrNotPermitted)
	_, _, err := s.Accounts.AddAccount(s.ctx, provision.NewAccount{Address: "webmaster@example.org", Password: []byte("correct horse")})
	s.Is(err, mailstore.ErrNotPermitted)
	s.SetTerms(anna, provision.TermsChange{Step: "read-only"})
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, "x@example.org", ""), mailstore.ErrReadOnly)
	s.Is(s.Accounts.SuspendAccount(s.ctx, bo, true), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, "x@example.org", ""), mailstore.ErrSuspended)
}

// race runs two calls that have both read the directory before either commits, as at two nodes.
func (s *shop) race(first, second func() error) (errs [2]error) {
	var read, done sync.WaitGroup
	var arrived atomic.Int32
	read.Add(2)
	s.Store.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
		if arrived.Add(1) <= 2 {
			read.Done()
			read.Wait()
		}
		return nil
	})
	done.Go(func() { errs[0] = first() })
	done.Go(func() { errs[1] = second() })
	done.Wait()
	return errs
}

func TestPrivateAliasRaces(t *testing.T) {
	s := newShop(t)
	add := func(id mailstore.AccountID, local string) func() error {
		return func() error { return s.Addresses.AddPrivateAlias(s.ctx, id, local+"@example.org", "") }
	}
	expectOne := func(errs [2]error, refusal error) {
		t.Helper()
		if (errs[0] == nil) == (errs[1] == nil) || !errors.Is(errors.Join(errs[:]...), refusal) {
			t.Fatalf("results %v, want one success and %v", errs, refusal)
		}
	}
	expectOne(s.race(add(s.Anna, "shop"), add(s.Bo, "Shop")), mailstore.ErrExists)
	s.Policy.Aliases = 1
	expectOne(s.race(add(s.Root, "one"), add(s.Root, "two")), mailstore.ErrLimit)
}

// TestDifferentCallIsNoRepetition checks that a new alias or a rename is a repetition only if every field
// is the same (H26).
func TestDifferentCallIsNoRepetition(t *testing.T) {
	s := newShop(t)
	const shop = "shop@example.org"
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, shop, "shoes"), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, shop, "shoes"), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, shop, "hats"), mailstore.ErrNotPermitted)
	s.Is(s.Addresses.ChangeAlias(s.ctx, s.Anna, shop, "shoes", true), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, shop, "shoes"), mailstore.ErrNotPermitted)
	s.Is(dropValue(s.Addresses.RenameAccount(s.ctx, provision.Rename{Old: anna, New: "Anna@example.org"})), mailstore.ErrBadName)
}

func TestReservations(t *testing.T) {
	s := newShop(t)
	const shop = "shop@example.org"
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, shop, "shoes"), nil)
	s.Is(s.Addresses.SetOwnForward(s.ctx, s.Anna, shop, []string{"x@far.example"}), nil)
	s.Is(errors.Join(s.Addresses.ReleaseAlias(s.ctx, s.Anna, shop), s.Addresses.ReleaseAlias(s.ctx, s.Anna, shop)), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, shop, ""), mailstore.ErrExists)
	s.Is(s.Commit.AddAddress(s.ctx, s.Bo, shop), mailstore.ErrExists)
	_, _, err := s.Accounts.AddAccount(s.ctx, provision.NewAccount{Address: "SHOP@example.org", Password: []byte("correct horse"), Operator: true})
	s.Is(err, mailstore.ErrExists)

	for n := range s.Policy.Aliases + provision.SpareReservations - 1 {
		address := fmt.Sprintf("loop%d@example.org", n)
		s.Is(errors.Join(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, address, ""), s.Addresses.ReleaseAlias(s.ctx, s.Anna, address)), nil)
	}
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, "more@example.org", ""), mailstore.ErrLimit)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, shop, ""), nil)
	if got, err := s.Addresses.ListAliases(s.ctx, s.Anna); err != nil || fmt.Sprint(got[1:]) != "[{"+shop+"  false false true []}]" {
		t.Errorf("the alias returns as %v, %v", got, err)
	}
	s.Is(dropValue(s.Addresses.ReleaseReservation(s.ctx, "loop0@example.org")), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, "loop0@example.org", ""), nil)

	s.AdvanceTime(364 * day)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, "loop1@example.org", ""), mailstore.ErrExists)
	s.AdvanceTime(day + day/2)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, "loop1@example.org", ""), nil)
	for driver := s.Commit.NewDriver(); driver.Step(s.ctx); {
	}
	if n, err := s.Lookup.CountReservations(s.Anna); err != nil || n != 0 {
		t.Errorf("%d holds after the purge, %v", n, err)
	}
}

func TestCatchAllGetsNothingOfOthers(t *testing.T) {
	s := newShop(t)
	for _, local := range []string{"off", "held"} {
		s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, local+"@example.org", ""), nil)
	}
	s.Is(errors.Join(s.Addresses.ChangeAlias(s.ctx, s.Anna, "off@example.org", "", true), s.Addresses.ReleaseAlias(s.ctx, s.Anna, "held@example.org")), nil)
	s.Is(s.Commit.AddAddress(s.ctx, s.Root, "*@example.org"), nil)
	s.CloseAccount(bo, false)
	for local, caught := range map[string]bool{"off": false, "off+x": false, "Held": false, "held+x": false, "bo": false, "bo+x": false, "nobody": true} {
		_, err := s.Lookup.Fallback(local, "example.org")
		sends, _ := s.Lookup.MaySendAs(s.ctx, s.Root, local+"@example.org")
		if (err == nil) != caught || sends != caught {
			t.Errorf("%s: fallback %v, sending %v", local, err, sends)
		}
	}
	if sends, err := s.Lookup.MaySendAs(s.ctx, s.Anna, "off@example.org"); sends || err != nil {
		t.Errorf("sending as an alias that is off: %v, %v", sends, err)
	}
}

func TestRename(t *testing.T) {
	s := newShop(t)
	const next, last = "anna.berg@example.org", "a.berg@example.org"
	s.Is(s.Addresses.SetForward(s.ctx, anna, []string{"x@far.example"}), nil)
	a := s.Store.Open(s.Anna)
	inbox, err := a.Mailbox(lookup.Inbox)
	s.Is(errors.Join(err, s.Commit.SetACL(s.ctx, a, inbox.ID, s.Bo, commit.Set, mailstore.AllRights)), nil)
	s.Is(s.Commit.Subscribe(s.ctx, s.Store.Open(s.Bo), a.SharedName(lookup.Inbox), true), nil)
	s.Is(dropValue(s.Addresses.RenameAccount(s.ctx, provision.Rename{Old: anna, New: bo})), mailstore.ErrExists)
	for _, r := range []provision.Rename{{Old: anna, New: next}, {Old: next, New: last, RemoveOld: true}} {
		for range 2 {
			s.Is(dropValue(s.Addresses.RenameAccount(s.ctx, r)), nil)
		}
		login, err := s.Lookup.Login(s.ctx, anna)
		if err != nil || login.Address != r.New || s.Store.Open(s.Anna).Address() != r.New {
			t.Fatalf("after the rename to %s: %+v, %v", r.New, login, err)
		}
	}
	got, err := s.Addresses.ListAliases(s.ctx, s.Anna)
	if err != nil || len(got) != 2 || got[0].Address != last || len(got[0].Forward) != 1 || got[1].Address != anna {
		t.Errorf("addresses %v, %v", got, err)
	}
	if names, err := s.Store.Open(s.Bo).Subscriptions(); err != nil || !slices.Contains(names, "Other Users/"+last+"/INBOX") {
		t.Errorf("subscriptions %q, %v", names, err)
	}
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Bo, next, ""), mailstore.ErrExists)
}

func TestPlanForbidsForwarding(t *testing.T) {
	s := newShop(t)
	s.Is(dropValue(s.Plans.SetPlan(s.ctx, "basic", func(p *lookup.Plan) { p.Forwarding, p.Redirects = false, false })), nil)
	s.SetTerms(anna, provision.TermsChange{Plan: "basic"})
	s.Is(s.Addresses.SetOwnForward(s.ctx, s.Anna, anna, []string{"x@far.example"}), mailstore.ErrNotPermitted)
	s.Is(s.Addresses.SetForward(s.ctx, anna, []string{"x@far.example"}), mailstore.ErrNotPermitted)
	s.Is(s.Addresses.SetOwnForward(s.ctx, s.Anna, anna, nil), nil)
	for id, want := range map[mailstore.AccountID]int{s.Anna: 1, s.Bo: 0} {
		if warnings, err := userscript.CheckScript(s.ctx, s.Store.Open(id), "", []byte(`redirect "x@far.example";`)); err != nil || len(warnings) != want {
			t.Errorf("warnings %q, %v", warnings, err)
		}
	}
}

func TestRepeatedRenameEndsTheOldRules(t *testing.T) {
	s := newShop(t)
	s.Is(s.Addresses.SetSenders(s.ctx, anna, []string{bo}), nil)
	r := provision.Rename{Old: anna, New: "new@example.org", RemoveOld: true}
	s.FailOnce(1)
	s.Is(dropValue(s.Addresses.RenameAccount(s.ctx, r)), cluster.ErrUnavailable)
	s.Is(dropValue(s.Addresses.RenameAccount(s.ctx, r)), nil)
	s.Is(s.Addresses.AddPrivateAlias(s.ctx, s.Anna, anna, ""), nil)
	if may, err := s.Lookup.MaySendAs(s.ctx, s.Bo, anna); err != nil || may {
		t.Errorf("the sender came back with the address: %v, %v", may, err)
	}
}

// An address and its targets change together, in one commit.
func TestAliasChangesAreOneCommit(t *testing.T) {
	const alias, renamed, target = "shop@example.org", "anne@example.org", "anna@example.net"
	s := newShop(t)
	inOneCommit := func(name string, change func() error) {
		t.Helper()
		commits := 0
		s.Store.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
			commits++
			return nil
		})
		s.Is(change(), nil)
		if commits != 1 {
			t.Errorf("%s: %d commits", name, commits)
		}
	}
	expectTargets := func(address string, want int) {
		t.Helper()
		targets, err := s.Store.Open(s.Anna).Forwards(address)
		if err != nil || len(targets) != want {
			t.Errorf("%s forwards to %q, error %v", address, targets, err)
		}
	}
	inOneCommit("add", func() error { return s.Addresses.AddPrivateAlias(s.ctx, s.Anna, alias, "") })
	inOneCommit("forward", func() error { return s.Addresses.SetForward(s.ctx, alias, []string{target}) })
	inOneCommit("note", func() error { return s.Addresses.ChangeAlias(s.ctx, s.Anna, alias, "a shop", false) })
	expectTargets(alias, 1)
	inOneCommit("release", func() error { return s.Addresses.ReleaseAlias(s.ctx, s.Anna, alias) })
	expectTargets(alias, 0)

	s.Is(s.Addresses.SetForward(s.ctx, anna, []string{target}), nil)
	inOneCommit("rename", func() error {
		return dropValue(s.Addresses.RenameAccount(s.ctx, provision.Rename{Old: anna, New: renamed, RemoveOld: true, Operator: true}))
	})
	expectTargets(anna, 0)
	expectTargets(renamed, 1)
}

func TestBlockedSendersAreBounded(t *testing.T) {
	s := newShop(t)
	s.Is(s.Commit.ChangePreferences(s.ctx, s.Anna, func(p *lookup.Preferences) error {
		for i := range provision.MaxBlocked {
			p.Blocked = append(p.Blocked, fmt.Sprintf("s%04d@example.com", i))
		}
		return nil
	}), nil)
	s.Is(s.Mailboxes.BlockSender(s.ctx, s.Anna, "s0001@example.com"), nil)
	s.Is(s.Mailboxes.BlockSender(s.ctx, s.Anna, "example.net"), mailstore.ErrLimit)
	s.Is(s.Mailboxes.UnblockSender(s.ctx, s.Anna, "S0001@example.com"), nil)
	s.Is(s.Mailboxes.UnblockSender(s.ctx, s.Anna, "s0001@example.com"), mailstore.ErrNoAddress)
	s.Is(s.Mailboxes.BlockSender(s.ctx, s.Anna, "example.net"), nil)
}
