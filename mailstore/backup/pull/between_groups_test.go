package pull_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
)

// interruptEachPin pulls a new cluster once for each pin of a pull. prepare fills the cluster,
// and returns a change that is made just before that pin, and a check of the snapshot.
func interruptEachPin(t *testing.T, prepare func(*kit) (change func(), check func(*restore.Source))) {
	pins := 0
	counted := newKit(t)
	counted.beforeView = func() { pins++ }
	_, err := counted.pull(repo.NewDir(vfs.NewMem(), "r"))
	testkit.NoError(t, err)
	for pin := range pins {
		t.Run(fmt.Sprint("pin ", pin), func(t *testing.T) {
			k := newKit(t)
			change, check := prepare(k)
			calls := 0
			k.beforeView = func() {
				if calls == pin {
					change()
				}
				calls++
			}
			st := repo.NewDir(vfs.NewMem(), "r")
			_, err := k.pull(st)
			testkit.NoError(t, err)
			check(k.source(st, "latest"))
		})
	}
}

// TestLockedWhilePinned: a snapshot has the keys of its mail, whenever the account gets new ones.
func TestLockedWhilePinned(t *testing.T) {
	testkit.MarkSlow(t)
	interruptEachPin(t, func(k *kit) (func(), func(*restore.Source)) {
		anna := k.Account("anna@example.se", "password one")
		k.deliver(300, anna)
		lock := func() {
			_, _, err := k.Commit.LockAccount(t.Context(), anna.ID(), []byte("password one"))
			if err != nil {
				k.t.Error(err)
			}
		}
		return lock, func(src *restore.Source) {
			if n := k.readable(src); n != 1 {
				k.t.Errorf("%d messages are readable, want 1", n)
			}
		}
	})
}

// openHandoff delivers a message to two accounts. The group of keeper owes it to that of waiter,
// which is pinned earlier.
func (k *kit) openHandoff() (keeper, waiter *lookup.Account) {
	waiter = k.Account("anna@example.se", "password one")
	keeper = k.Account("bo@example.se", "password two")
	if waiter.Group() >= keeper.Group() {
		k.t.Fatalf("the accounts are in the groups %v and %v", waiter.Group(), keeper.Group())
	}
	k.Solo(waiter.Group()).Before(func(cluster.Proposal) error { return cluster.ErrUnavailable })
	k.deliver(300, keeper, waiter)
	k.Solo(waiter.Group()).Before(nil)
	return keeper, waiter
}

// checkHandedOff checks that a restore has the message of openHandoff for waiter, or still owes it.
func (k *kit) checkHandedOff(src *restore.Source, keeper, waiter *lookup.Account) {
	mails := k.restore(src).mails
	found := len(rows(k.t, mails[waiter.Group()]))
	r := mails[keeper.Group()].Read()
	err := r.Handoffs(func(*state.HandoffRow) error {
		found++
		return nil
	})
	testkit.NoError(k.t, errors.Join(err, r.Close()))
	if found == 0 {
		k.t.Error("the restore has neither the acknowledged message nor its handoff")
	}
}

// TestHandoffWhilePinned: a message that passes between two groups is in at least one of them.
func TestHandoffWhilePinned(t *testing.T) {
	interruptEachPin(t, func(k *kit) (func(), func(*restore.Source)) {
		keeper, waiter := k.openHandoff()
		finish := func() { k.Commit.NewDriver().Step(t.Context()) }
		return finish, func(src *restore.Source) { k.checkHandedOff(src, keeper, waiter) }
	})
}

// TestHandoffBeforeBodies: the body of a handoff is copied although only its target has it by then.
func TestHandoffBeforeBodies(t *testing.T) {
	k := newKit(t)
	keeper, waiter := k.openHandoff()
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pullMeanwhile(st, func() {
		k.Commit.NewDriver().Step(t.Context())
		k.expunge(keeper, mailstore.Range{First: 1, Last: 1})
	})
	testkit.NoError(t, err)
	k.checkHandedOff(k.source(st, "latest"), keeper, waiter)
}

// TestAtDuringHandoff: a time at which a handoff was open gets its body from the target's group.
func TestAtDuringHandoff(t *testing.T) {
	k := newKit(t)
	k.keepLogs(true)
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pullWith(st, withLogs)
	testkit.NoError(t, err)
	keeper, waiter := k.openHandoff()
	k.Advance(time.Minute)
	at := k.Now()
	k.Advance(time.Minute)
	k.Commit.NewDriver().Step(t.Context())
	k.expunge(keeper, mailstore.Range{First: 1, Last: 1})
	_, err = k.pullWith(st, withLogs)
	testkit.NoError(t, err)
	src, err := k.at(st, at)
	testkit.NoError(t, err)
	k.checkHandedOff(src, keeper, waiter)
}
