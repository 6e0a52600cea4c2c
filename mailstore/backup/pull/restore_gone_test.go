package pull_test

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/lookup"
)

// TestRestoreReferencesNoGoneBody restores a moment at which an account referenced a body that
// no pull has copied. A cluster that kept such a reference would wait for the body for ever.
func TestRestoreReferencesNoGoneBody(t *testing.T) {
	second := []mailstore.Range{{First: 2, Last: 2}}
	moveToArchive := func(k *kit, a *lookup.Account) mailstore.Mailbox {
		inbox, err := a.Mailbox(lookup.Inbox)
		testkit.NoError(t, err)
		archive, err := a.Mailbox("Archive")
		testkit.NoError(t, err)
		_, err = k.Commit.Copy(k.t.Context(), a, inbox.ID, second, archive.ID, true)
		testkit.NoError(t, err)
		return archive
	}
	for name, c := range map[string]struct {
		prepare          func(*kit, *lookup.Account)
		visible, deleted int
	}{
		"visible": {func(*kit, *lookup.Account) {}, 1, 0},
		"hidden":  {func(k *kit, a *lookup.Account) { k.expunge(a, second...) }, 1, 0},
		"hidden beside recoverable mail": {func(k *kit, a *lookup.Account) {
			k.expunge(a, mailstore.Range{First: 1, Last: 2})
		}, 0, 1},
		"in a deleted mailbox": {func(k *kit, a *lookup.Account) {
			testkit.NoError(t, k.Commit.Delete(k.t.Context(), a, moveToArchive(k, a).Name))
		}, 1, 0},
		"purged": {func(k *kit, a *lookup.Account) {
			testkit.NoError(t, k.Commit.Delete(k.t.Context(), a, moveToArchive(k, a).Name))
			testkit.NoError(t, k.Commit.PurgeDeleted(k.t.Context(), a))
		}, 1, 0},
		"suspended": {func(k *kit, a *lookup.Account) { testkit.NoError(t, k.Commit.SuspendAccount(k.t.Context(), a.ID())) }, 1, 0},
		"erased":    {func(k *kit, a *lookup.Account) { testkit.NoError(t, k.Commit.CloseAccount(k.t.Context(), a.ID())) }, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t)
			k.keepLogs(true)
			anna := k.Account("anna@example.se", "password one")
			testkit.NoError(t, k.Commit.SetUndeleteTime(t.Context(), anna, new(100*24*time.Hour)))
			k.deliver(300, anna)
			st := repo.NewDir(vfs.NewMem(), "r")
			_, err := k.pullWith(st, withLogs)
			testkit.NoError(t, err)
			k.Advance(time.Minute)
			k.deliver(300, anna)
			c.prepare(k, anna)
			k.Advance(time.Minute)
			at := k.Now()
			k.Advance(time.Minute)
			if name != "erased" {
				testkit.NoError(t, k.Commit.CloseAccount(t.Context(), anna.ID()))
			}
			for driver := k.Commit.NewDriver(); driver.Step(t.Context()); {
			}
			_, err = k.pullWith(st, withLogs)
			testkit.NoError(t, err)

			src, err := k.at(st, at)
			testkit.NoError(t, err)
			r := k.restore(src)
			m, gone := r.mails[anna.Group()], r.missing[anna.Group()].Gone
			if len(gone) != 1 {
				t.Fatalf("%d bodies are gone, want 1", len(gone))
			}
			for b, err := range m.AllBodiesAfter(cluster.BodyID{}) {
				testkit.NoError(t, err)
				if gone[b.ID] {
					t.Errorf("the state references a body that no backup has: %+v", b)
				}
			}
			rd := m.Read()
			defer rd.Close()
			account, _, err := rd.Account(anna.ID())
			testkit.NoError(t, err)
			hidden, err := rd.Undelete(anna.ID())
			testkit.NoError(t, err)
			if int(account.UsedMessages) != c.visible || int(hidden.Messages) != c.deleted {
				t.Errorf("%d visible and %d deleted messages, want %d and %d", account.UsedMessages, hidden.Messages, c.visible, c.deleted)
			}
		})
	}
}
