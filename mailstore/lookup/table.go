package lookup

// This file holds the account table: a profile of each account in memory, which follows the directory.
// docs/design/population.md has the design.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

// loadPiece is the number of accounts that are loaded under one lock and snapshot, in a few milliseconds.
const loadPiece = 64

// accountTable has a profile of each account that is not Closed.
type accountTable struct {
	// These two let a greeting go on while many accounts are being loaded.
	isBehind atomic.Bool // a round has work left
	allScram atomic.Bool // importedHashes was 0 at the end of the last round

	mu      sync.Mutex
	watcher *machine.Watcher
	// A round takes the changed accounts from the watcher, and loads them piece by piece.
	begun, ended uint64                // counts of rounds
	stale        []mailstore.AccountID // what is left of the current round
	needsAll     bool                  // the next round loads every account

	profiles   map[mailstore.AccountID]*packedProfile
	damaged    map[mailstore.AccountID]profileDamage
	recoveries uint64 // how often a damaged account has become whole
	references referenceIndex

	accountsByGroup   map[cluster.GroupID]int
	accountsByPlan    map[string]int
	addressesByDomain map[string]int
	importedHashes    int // of active accounts
	customers         customerSums
}

func newAccountTable() *accountTable {
	return &accountTable{
		profiles:          map[mailstore.AccountID]*packedProfile{},
		damaged:           map[mailstore.AccountID]profileDamage{},
		references:        referenceIndex{},
		accountsByGroup:   map[cluster.GroupID]int{},
		accountsByPlan:    map[string]int{},
		addressesByDomain: map[string]int{},
		customers:         newCustomerSums(),
	}
}

// UpdateTable makes the account table at least as new as this node's directory was at the call. It reads
// only the accounts that have changed, which are all after a start or an install. If ctx ends first,
// it returns cluster.ErrUnavailable, and the next call goes on from there. Concurrent calls share the work.
func (r *Reader) UpdateTable(ctx context.Context) error {
	round := r.table.findNextRound()
	for {
		done, err := r.advanceTable(round)
		if err != nil {
			return fmt.Errorf("load the account table: %w", err)
		}
		if done {
			return nil
		}
		job.Yield(ctx)
		if ctx.Err() != nil {
			return fmt.Errorf("%w: this node is still loading its accounts: %w", cluster.ErrUnavailable, ctx.Err())
		}
	}
}

func (t *accountTable) findNextRound() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.begun + 1
}

// advanceTable loads at most one piece, and reports whether the given round has ended.
func (r *Reader) advanceTable(round uint64) (bool, error) {
	t := r.table
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended >= round {
		return true, nil
	}
	if t.begun == t.ended {
		if err := r.beginRound(); err != nil {
			return false, err
		}
	}
	count := min(len(t.stale), loadPiece)
	if err := r.loadProfiles(t.stale[:count]); err != nil {
		return false, err
	}
	t.stale = t.stale[count:]
	if len(t.stale) == 0 {
		t.stale = nil
		t.ended = t.begun
		t.allScram.Store(t.importedHashes == 0)
	}
	t.isBehind.Store(t.ended < t.begun)
	return t.ended >= round, nil
}

// beginRound lists the accounts whose profiles are out of date. The table's lock is held.
func (r *Reader) beginRound() error {
	t := r.table
	if t.watcher == nil {
		t.watcher = r.cfg.Directory.Watch(directory.AccountTables...)
	}
	retries, err := r.retryDamaged()
	if err != nil {
		return err
	}
	ids, all := takeAccounts(t.watcher)
	t.needsAll = t.needsAll || all
	if t.needsAll {
		t.isBehind.Store(true)
		ids, err = r.ListAccountIDs(0, math.MaxInt)
		if err != nil {
			return err
		}
		ids = slices.AppendSeq(ids, maps.Keys(t.profiles)) // an installed state may lack them
	}
	t.stale = sortAccounts(append(ids, retries...))
	t.needsAll = false
	t.begun++
	return nil
}

// retryDamaged loads one damaged account again, and returns the others if it is whole now. That happens
// without a change of its rows when a root key reaches this node late.
func (r *Reader) retryDamaged() ([]mailstore.AccountID, error) {
	damaged := r.table.damaged
	var probe mailstore.AccountID
	for probe = range damaged { // the order is random
		break
	}
	if probe == 0 {
		return nil, nil
	}
	if err := r.loadProfiles([]mailstore.AccountID{probe}); err != nil {
		return nil, err
	}
	if _, isDamaged := damaged[probe]; isDamaged {
		return nil, nil
	}
	return slices.Collect(maps.Keys(damaged)), nil
}

// takeAccounts is machine.Watcher.Take for tables of accounts.
func takeAccounts(w *machine.Watcher) (ids []mailstore.AccountID, all bool) {
	numbers, all := w.Take()
	for _, n := range numbers {
		ids = append(ids, mailstore.AccountID(n))
	}
	return ids, all
}

// sortAccounts sorts ids and removes repetitions. Rows are read fastest in that order.
func sortAccounts(ids []mailstore.AccountID) []mailstore.AccountID {
	slices.Sort(ids)
	return slices.Compact(ids)
}

// loadProfiles replaces the profiles of some accounts. The table's lock is held.
func (r *Reader) loadProfiles(ids []mailstore.AccountID) error {
	if len(ids) == 0 {
		return nil
	}
	t := r.table
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	for _, id := range ids {
		row, found, err := snap.Account(id)
		if err != nil {
			return err
		}
		r.stats.profiles.Add(1)
		if !found || Status(row.Status) == Closed {
			delete(t.damaged, id)
			t.replaceProfile(id, nil)
			continue
		}
		p := loadedProfile{Profile: describeRow(&row)}
		err = boundary.Run(boundary.Job, func() error { return r.openProfile(snap, &row, &p) })
		if err != nil {
			p.damage = profileDamage{addresses: err, terms: err}
		}
		err = p.damage.joinErrors()
		if isReadFailure(err) {
			return err
		}
		if err != nil {
			t.damaged[id] = p.damage
		} else if _, wasDamaged := t.damaged[id]; wasDamaged {
			delete(t.damaged, id)
			t.recoveries++
		}
		t.replaceProfile(id, p.packProfile())
	}
	return nil
}

// isReadFailure reports whether an error comes from this node's disk, and not from one account's data.
func isReadFailure(err error) bool {
	_, isPanic := errors.AsType[*boundary.Panic](err)
	return err != nil && !isPanic && !errors.Is(err, mailstore.ErrDamaged) && !errors.Is(err, machine.ErrCorrupt)
}

// replaceProfile stores an account's profile, or removes it if next is nil.
func (t *accountTable) replaceProfile(id mailstore.AccountID, next *packedProfile) {
	var before, after []uint32
	if old := t.profiles[id]; old != nil {
		before = old.references
		t.countProfile(old, -1)
		delete(t.profiles, id)
	}
	if next != nil {
		after = next.references
		t.countProfile(next, 1)
		t.profiles[id] = next
	}
	t.references.replaceHashes(id, before, after)
}

// countProfile adds a profile to the table's sums, or with the sign -1 takes it away.
func (t *accountTable) countProfile(p *packedProfile, sign int) {
	class := p.class.Value()
	addCount(t.accountsByGroup, class.Group, sign)
	addCount(t.accountsByPlan, class.Plan, sign)
	t.customers.countProfile(p.unpackProfile(0), sign)
	if class.ImportedHash && class.Status == Active {
		t.importedHashes += sign
	}
	for _, addr := range splitAddresses(p.addresses) {
		_, domain, _ := address.Split(addr)
		// Without a copy, the key would keep the addresses of an erased account in memory.
		addCount(t.addressesByDomain, strings.Clone(domain), sign)
	}
}

func addCount[K comparable](counts map[K]int, key K, n int) {
	counts[key] += n
	if counts[key] == 0 {
		delete(counts, key)
	}
}

// readTable updates the table, and calls read under its lock.
func (r *Reader) readTable(ctx context.Context, read func(*accountTable) error) error {
	if err := r.UpdateTable(ctx); err != nil {
		return err
	}
	r.table.mu.Lock()
	defer r.table.mu.Unlock()
	return read(r.table)
}

// findDamage returns the error of some account in which a given part is damaged, or nil.
func (t *accountTable) findDamage(part func(profileDamage) error) error {
	for id, damage := range t.damaged {
		if err := part(damage); err != nil {
			return fmt.Errorf("account %s: %w", id, err)
		}
	}
	return nil
}

// RecallProfile returns an account's profile as of the last UpdateTable, or later. If the table has none,
// it reports false, and the result has the status Closed.
func (r *Reader) RecallProfile(id mailstore.AccountID) (Profile, bool) {
	r.table.mu.Lock()
	defer r.table.mu.Unlock()
	p := r.table.profiles[id]
	if p == nil {
		return Profile{ID: id, Class: Class{Status: Closed}}, false
	}
	return p.unpackProfile(id), true
}

// FindProfiles returns the accounts whose profile matches, in no order, as this node knows them. It passes
// over the whole table, so it is for the commands of the operator.
func (r *Reader) FindProfiles(ctx context.Context, matches func(Profile) bool) ([]mailstore.AccountID, error) {
	var ids []mailstore.AccountID
	err := r.readTable(ctx, func(t *accountTable) error {
		for id, p := range t.profiles {
			if matches(p.unpackProfile(id)) {
				ids = append(ids, id)
			}
		}
		return nil
	})
	return ids, err
}

// CountByGroup returns the number of accounts in each mail group, as this node knows it.
func (r *Reader) CountByGroup(ctx context.Context) (counts map[cluster.GroupID]int, err error) {
	err = r.readTable(ctx, func(t *accountTable) error {
		counts = maps.Clone(t.accountsByGroup)
		return nil
	})
	return counts, err
}

// CountByPlan returns the number of accounts that have each plan, as this node knows it. If some terms
// are damaged, it counts the others and also returns mailstore.ErrDamaged.
func (r *Reader) CountByPlan(ctx context.Context) (counts map[string]int, err error) {
	err = r.readTable(ctx, func(t *accountTable) error {
		counts = maps.Clone(t.accountsByPlan)
		return t.findDamage(func(d profileDamage) error { return d.terms })
	})
	return counts, err
}

// CountAddresses returns the number of addresses in each of the operator's domains, as this node knows
// it. It returns mailstore.ErrDamaged if an address cannot be read.
func (r *Reader) CountAddresses(ctx context.Context) (map[string]int, error) {
	names, err := r.ListDomainNames()
	if err != nil {
		return nil, err
	}
	counts := make(map[string]int, len(names))
	err = r.readTable(ctx, func(t *accountTable) error {
		for _, name := range names {
			counts[name] = t.addressesByDomain[name]
		}
		return t.findDamage(func(d profileDamage) error { return d.addresses })
	})
	return counts, err
}
