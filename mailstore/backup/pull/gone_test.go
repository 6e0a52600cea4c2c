package pull_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// TestGone: a body expunged during a pull is not served, and the snapshot records
// that.
func TestGone(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	for range 5 {
		k.deliver(1000, anna)
	}
	st := repo.NewDir(vfs.NewMem(), "r")
	res, err := k.pullMeanwhile(st, func() { k.expunge(anna, mailstore.Range{First: 2, Last: 3}) })
	testkit.NoError(t, err)
	if res.Gone != 2 || res.Bodies != 3 {
		t.Fatalf("%+v", res)
	}
	k.check(st)
}

// TestBehind: a node that has not heard yet of a message does not say it is expunged.
func TestBehind(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	for range 5 {
		k.deliver(1000, anna)
	}
	st := repo.NewDir(vfs.NewMem(), "r")
	res, err := k.pullMeanwhile(st, func() { k.behind.Store(true) })
	testkit.NoError(t, err)
	if res.Gone != 0 || res.Bodies != 5 {
		t.Fatalf("%+v", res)
	}
	k.check(st)
}

// TestGoneInOneGroup: a message that one group expunges during a pull is still fetched
// for the other groups.
func TestGoneInOneGroup(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password 0")
	to := []*lookup.Account{anna}
	for n := 1; len(to) < 2; n++ {
		if a := k.Account(fmt.Sprintf("account%d@example.se", n), "password"); a.Group() > anna.Group() {
			to = append(to, a)
		}
		if n == 50 {
			t.Fatal("all accounts are in one group")
		}
	}
	k.deliver(1000, to...)
	st := repo.NewDir(vfs.NewMem(), "r")
	res, err := k.pullMeanwhile(st, func() { k.expunge(anna, mailstore.Range{First: 1, Last: 1}) })
	testkit.NoError(t, err)
	if res.Gone != 0 || res.Bodies != 1 {
		t.Fatalf("%+v", res)
	}
	k.check(st)
}

// expunge removes messages of INBOX, durably.
func (k *kit) expunge(a *lookup.Account, ranges ...mailstore.Range) {
	k.t.Helper()
	box, err := a.Mailbox(lookup.Inbox)
	testkit.NoError(k.t, err)
	_, err = k.Commit.Store(context.Background(), a, box.ID, ranges, commit.FlagChange{Mode: commit.Add, Flags: mailstore.FlagDeleted})
	testkit.NoError(k.t, err)
	_, _, err = k.Commit.Expunge(context.Background(), a, box.ID, ranges)
	testkit.NoError(k.t, err)
	for _, g := range k.Mail() {
		m, _ := k.MailState(g)
		_, _, err := m.Sync()
		testkit.NoError(k.t, err)
	}
}
