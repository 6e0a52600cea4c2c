package lookup_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/statetest"
	"altmail.se/altmail/mailstore/storetest"
)

func addAccounts(s *storetest.Stack, count int) (ids []mailstore.AccountID) {
	for i := range count {
		ids = append(ids, s.AddAccount(fmt.Sprintf("user%d@firm%d.example", i, i%3), "pw"))
	}
	slices.Sort(ids)
	return ids
}

func setTerms(s *storetest.Stack, id mailstore.AccountID, terms lookup.Terms) error {
	return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		c.Terms = terms
		return nil
	})
}

// compareTable checks the answers of a reader's account table against the stored accounts.
func compareTable(t *testing.T, r *lookup.Reader, s *storetest.Stack) {
	t.Helper()
	statetest.NoError(t, r.UpdateTable(ctx))
	stored, err := s.Lookup.Accounts(0, 1000)
	statetest.NoError(t, err)
	plans := map[string]int{}
	domains := map[string]int{"firm0.example": 0, "firm1.example": 0, "firm2.example": 0}
	customers := map[string][]mailstore.AccountID{"cus_0": nil, "cus_1": nil, "cus_2": nil}
	for _, info := range stored {
		p, found := r.RecallProfile(info.ID)
		statetest.Equal(t, "whether there is a profile", found, info.Status != lookup.Closed)
		if !found {
			continue
		}
		info.Created = time.Time{}
		statetest.Equal(t, "account", p.BuildInfo(), info)
		want, err := s.Open(info.ID).ReadTerms()
		statetest.NoError(t, err)
		got, err := r.RecallTerms(p)
		statetest.NoError(t, err)
		statetest.Equal(t, "terms", got, want)
		plans[want.Plan]++
		customers[want.Customer] = append(customers[want.Customer], info.ID)
		for _, addr := range info.Addresses {
			domains[address.FindDomain(addr)]++
		}
	}
	customers[""] = nil
	for customer, want := range customers {
		got, err := r.FindCustomer(ctx, customer)
		statetest.NoError(t, err)
		statetest.Equal(t, "accounts of "+customer, got, want)
	}
	counts, err := r.CountByPlan(ctx)
	statetest.NoError(t, err)
	statetest.Equal(t, "plans", counts, plans)
	counts, err = r.CountAddresses(ctx)
	statetest.NoError(t, err)
	statetest.Equal(t, "domains", counts, domains)
}

func TestTableFollowsChanges(t *testing.T) {
	s := storetest.New(t)
	ids := addAccounts(s, 8)
	random := rand.New(rand.NewPCG(1, 2))
	for step := range 150 {
		i := random.IntN(len(ids))
		address := fmt.Sprintf("new%d@firm%d.example", step, random.IntN(3))
		var err error
		switch random.IntN(8) {
		case 0:
			err = s.Commit.AddAddress(ctx, ids[i], address)
		case 1:
			former := s.Open(ids[i]).Address()
			err = s.Commit.ChangeAccount(ctx, ids[i], func(c *commit.AccountChange) error {
				c.Add, c.Main, c.Remove = address, address, former
				return nil
			})
		case 2:
			err = s.Commit.SuspendAccount(ctx, ids[i])
		case 3:
			err = s.Commit.SetQuota(ctx, ids[i], uint64(step), 0)
		case 4:
			err = s.Commit.CloseAccount(ctx, ids[i])
			ids[i] = s.AddAccount(address, "pw")
		default:
			err = setTerms(s, ids[i], lookup.Terms{
				Plan:      fmt.Sprint("plan", random.IntN(2)),
				Customer:  fmt.Sprint("cus_", random.IntN(3)),
				PaidUntil: time.Date(2030, 1, step, 0, 0, 0, 0, time.UTC),
				Renews:    step%2 == 0,
				Unpaid:    lookup.Unpaid{Step: lookup.Step(random.IntN(2))},
			})
		}
		statetest.NoError(t, err)
		compareTable(t, s.Lookup, s)
	}
	compareTable(t, startReader(s), s)
}

// Each caller must find its own change, although the others begin and end the rounds.
func TestTableHasAcknowledgedChanges(t *testing.T) {
	s := storetest.New(t)
	var callers sync.WaitGroup
	for _, id := range addAccounts(s, 8) {
		callers.Go(func() {
			for i := range 50 {
				customer := fmt.Sprint(id, i)
				setErr := setTerms(s, id, lookup.Terms{Customer: customer})
				found, err := s.Lookup.FindCustomer(ctx, customer)
				if setErr != nil || err != nil || !slices.Equal(found, []mailstore.AccountID{id}) {
					t.Errorf("found %v for %v: %v, %v", found, id, setErr, err)
				}
			}
		})
	}
	callers.Wait()
}

func installView(t *testing.T, d *directory.Machine, v cluster.View) {
	stage, err := d.Stage(v.Index())
	statetest.NoError(t, err)
	statetest.Stream(t, v, stage)
	statetest.NoError(t, errors.Join(stage.Verify(v.Digest()), stage.Install(), v.Close()))
}

func TestTableFollowsInstall(t *testing.T) {
	s := storetest.New(t)
	ids := addAccounts(s, 4)
	statetest.NoError(t, setTerms(s, ids[0], lookup.Terms{Customer: "cus_0"}))
	other := storetest.New(t)
	other.AddAccount("gone@gone.example", "pw")
	r := lookup.New(lookup.Config{Groups: s, Ring: s.Ring, Directory: other.Directory(), States: s.States})
	statetest.NoError(t, r.UpdateTable(ctx))
	for _, id := range ids[:2] {
		view, err := s.Directory().View()
		statetest.NoError(t, err)
		installView(t, other.Directory(), view)
		compareTable(t, r, s)
		statetest.NoError(t, s.Commit.CloseAccount(ctx, id))
		statetest.NoError(t, setTerms(s, ids[3], lookup.Terms{Customer: "cus_0"}))
	}
}

// faultyRing lets the keys of accounts fail to open.
type faultyRing struct {
	*keyring.Ring
	fault func(mailstore.AccountID) error
}

func (r *faultyRing) UnwrapAccount(id uint64, wrapped []byte) (*keyring.Account, error) {
	if err := r.fault(mailstore.AccountID(id)); err != nil {
		return nil, err
	}
	return r.Ring.UnwrapAccount(id, wrapped)
}

// A node that was away during a rotation gets the resealed rows before the new root key.
func TestTableRecoversFromDamage(t *testing.T) {
	for name, fault := range map[string]func() error{
		"a late root key": func() error { return keyring.ErrNoEpoch },
		"a panic":         func() error { panic("seeded") },
	} {
		t.Run(name, func(t *testing.T) {
			s := storetest.New(t)
			ids := addAccounts(s, 4)
			for _, id := range ids {
				statetest.NoError(t, setTerms(s, id, lookup.Terms{Customer: "cus_0"}))
			}
			ring := &faultyRing{s.Ring, func(id mailstore.AccountID) error {
				if id == ids[3] {
					return nil
				}
				return fault()
			}}
			r := lookup.New(lookup.Config{Groups: s, Ring: ring, Directory: s.Directory(), States: s.States})
			found, err := r.FindCustomer(ctx, "cus_0")
			statetest.NoError(t, err)
			statetest.Equal(t, "whole accounts", found, ids[3:])
			_, plansErr := r.CountByPlan(ctx)
			_, domainsErr := r.CountAddresses(ctx)
			if plansErr == nil || domainsErr == nil {
				t.Errorf("a partial count has no error: %v, %v", plansErr, domainsErr)
			}
			ring.fault = func(mailstore.AccountID) error { return nil }
			compareTable(t, r, s)
		})
	}
}

// A visitor sees zeros in a damaged profile, and no row changes when the root key arrives.
func TestAgendaFollowsLateRootKey(t *testing.T) {
	s := storetest.New(t)
	ids := addAccounts(s, 3)
	for _, id := range ids {
		statetest.NoError(t, setTerms(s, id, lookup.Terms{Plan: "basic"}))
	}
	ring := &faultyRing{s.Ring, func(mailstore.AccountID) error { return keyring.ErrNoEpoch }}
	r := lookup.New(lookup.Config{Groups: s, Ring: ring, Directory: s.Directory(), States: s.States})
	agenda := lookup.Agenda{Lookup: r}
	defer agenda.Reset()
	var whole []mailstore.AccountID
	visit := func(_ context.Context, p lookup.Profile) (time.Time, error) {
		if p.Plan != "" {
			whole = append(whole, p.ID)
		}
		return time.Time{}, nil
	}
	statetest.NoError(t, agenda.VisitAccounts(ctx, s.Now(), "", visit))
	ring.fault = func(mailstore.AccountID) error { return nil }
	for range 2 {
		statetest.NoError(t, agenda.VisitAccounts(ctx, s.Now(), "", visit))
	}
	statetest.Equal(t, "visits of whole accounts", whole, ids)
}

func TestLoadingDelaysNoGreeting(t *testing.T) {
	const accounts = 200
	s := storetest.New(t)
	addAccounts(s, accounts)
	r := startReader(s)
	for range 10 {
		imported, err := r.HasImportedHashes()
		if err != nil || !imported || r.Stats().Profiles >= accounts/2 {
			t.Fatalf("got %v, %v after reading %d accounts", imported, err, r.Stats().Profiles)
		}
	}
	ended, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := r.FindCustomer(ended, "cus_0"); !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("a partial table has answered: %v", err)
	}
	compareTable(t, r, s)
	statetest.Equal(t, "accounts read", r.Stats().Profiles, accounts)
	if imported, err := r.HasImportedHashes(); err != nil || imported {
		t.Errorf("got %v, %v", imported, err)
	}
}

func TestAgenda(t *testing.T) {
	s := storetest.New(t)
	ids := addAccounts(s, 5)
	agenda := lookup.Agenda{Lookup: s.Lookup, FollowsMail: true}
	defer agenda.Reset()
	now := time.Unix(2_000_000_000, 0)
	inputs := ""
	due := map[mailstore.AccountID]time.Time{ids[0]: now.Add(2 * time.Hour), ids[1]: now.Add(time.Hour), ids[2]: now.Add(time.Minute)}
	failures := map[mailstore.AccountID]error{}
	expect := func(when string, want ...mailstore.AccountID) {
		t.Helper()
		var got []mailstore.AccountID
		err := agenda.VisitAccounts(ctx, now, inputs, func(_ context.Context, p lookup.Profile) (time.Time, error) {
			got = append(got, p.ID)
			return due[p.ID], failures[p.ID]
		})
		statetest.Equal(t, "the visits "+when, got, want)
		statetest.Equal(t, "whether it fails "+when, err != nil, len(failures) > 0)
		clear(due)
		clear(failures)
	}
	expect("at first", ids...)
	expect("without a change")
	statetest.NoError(t, setTerms(s, ids[2], lookup.Terms{Plan: "other"}))
	fill(t, s, s.Open(ids[3]), 1)
	failures[ids[2]] = errFull
	expect("after changes", ids[2], ids[3])
	expect("after a failure", ids[2])
	now = agenda.FindDue()
	expect("at the first time that still holds", ids[1])
	now = now.Add(24 * time.Hour)
	expect("much later", ids[0])
	inputs = "other"
	expect("with other inputs", ids...)
	agenda.Reset()
	expect("of a new leader", ids...)
	statetest.NoError(t, s.Commit.CloseAccount(ctx, ids[4]))
	expect("after an erasure", ids[4])
}

func TestAccountsByPage(t *testing.T) {
	s := storetest.New(t)
	ids := addAccounts(s, 5)
	for after, want := range map[mailstore.AccountID][]mailstore.AccountID{
		0: ids[:2], ids[1] - 1: ids[1:3], ids[1]: ids[2:4], ids[3]: ids[4:], 1<<64 - 1: nil,
	} {
		got, err := s.Lookup.ListAccountIDs(after, 2)
		statetest.NoError(t, err)
		statetest.Equal(t, "page", got, want)
	}
}
