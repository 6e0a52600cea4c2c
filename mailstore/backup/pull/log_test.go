package pull_test

import (
	"context"
	"errors"
	"maps"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/pull"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

func withLogs(o *pull.Options) { o.Logs = true }

// at opens the source of a time between two snapshots.
func (k *kit) at(st repo.Storage, t time.Time) (*restore.Source, error) {
	k.t.Helper()
	ctx := context.Background()
	r, err := repo.Open(ctx, st, repo.ByGroup)
	testkit.NoError(k.t, err)
	s, next, err := r.At(ctx, t)
	if err != nil {
		return nil, err
	}
	src, err := restore.Open(ctx, r, s, []age.Identity{k.id}, k.ca)
	testkit.NoError(k.t, err)
	return src, src.Until(ctx, next, t)
}

func (k *kit) keepLogs(on bool) {
	for g := range cluster.GroupID(len(k.Mail()) + 1) {
		k.Solo(g).Keep(on)
	}
}

func (k *kit) rows() map[cluster.GroupID]map[string]string {
	out := map[cluster.GroupID]map[string]string{}
	for _, g := range k.Mail() {
		m, _ := k.MailState(g)
		out[g] = rows(k.t, m)
	}
	return out
}

// TestAt: every state between two pulls can be restored.
func TestAt(t *testing.T) {
	k := newKit(t)
	k.keepLogs(true)
	anna, bo := k.Account("anna@example.se", "password one"), k.Account("bo@example.se", "password two")
	for range 10 {
		k.deliver(300, anna, bo)
	}
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pullWith(st, withLogs)
	testkit.NoError(t, err)

	type moment struct {
		at   time.Time
		rows map[cluster.GroupID]map[string]string
	}
	var moments []moment
	pause := func() {
		k.Advance(time.Minute)
		moments = append(moments, moment{k.Now(), k.rows()})
		k.Advance(time.Minute)
	}
	pause()
	k.deliver(300, anna)
	pause()
	k.expunge(anna, mailstore.Range{First: 1, Last: 5}) // their bodies are in the repository
	pause()
	k.Account("cilla@example.se", "password three")
	k.deliver(300, bo)
	pause()
	res, err := k.pullWith(st, withLogs)
	testkit.NoError(t, err)
	if res.Since.IsZero() || res.Snapshot.Since == nil {
		t.Fatal("no logs came")
	}
	k.check(st)
	for i, m := range moments {
		src, err := k.at(st, m.at)
		testkit.NoError(t, err)
		if !src.Time().Equal(m.at) {
			t.Errorf("it stands for %s, not for %s", src.Time(), m.at)
		}
		r := k.restore(src)
		if r.sum.Expunged+r.sum.Lost > 0 {
			t.Errorf("moment %d: %+v", i, r.sum)
		}
		for g, want := range m.rows {
			if got := rows(t, r.mails[g]); !maps.Equal(got, want) {
				t.Errorf("moment %d, group %s: %d rows, had %d, or others", i, g, len(got), len(want))
			}
		}
	}

	// Times before or after all backups cannot be restored.
	for _, at := range []time.Time{k.Now().Add(time.Hour), k.Now().Add(-time.Hour)} {
		if _, err := k.at(st, at); !errors.Is(err, repo.ErrMissing) {
			t.Errorf("%s: %v", at, err)
		}
	}
}

// TestAtBegin: opening a snapshot may take seconds. Changes made meanwhile are not in
// a restore to the second before.
func TestAtBegin(t *testing.T) {
	k := newKit(t)
	k.keepLogs(true)
	anna := k.Account("anna@example.se", "password one")
	for range 5 {
		k.deliver(300, anna)
	}
	st := repo.NewDir(vfs.NewMem(), "r")
	_, err := k.pullWith(st, withLogs)
	testkit.NoError(t, err)
	k.Advance(time.Minute)
	at, want := k.Now().Add(time.Second), k.rows()
	k.pin = func() {
		k.Advance(2 * time.Second)
		k.expunge(anna, mailstore.Range{First: 1, Last: 4})
	}
	_, err = k.pullWith(st, withLogs)
	testkit.NoError(t, err)
	k.Advance(time.Minute)
	_, err = k.pullWith(st, withLogs)
	testkit.NoError(t, err)
	src, err := k.at(st, at)
	testkit.NoError(t, err)
	r := k.restore(src)
	for g := range want {
		if got := rows(t, r.mails[g]); !maps.Equal(got, want[g]) {
			t.Errorf("group %s: %d rows, had %d, or others", g, len(got), len(want[g]))
		}
	}
}

// TestLogEndsInSnapshot: the whole log on top of one snapshot is the next one, to the
// bit.
func TestLogEndsInSnapshot(t *testing.T) {
	k, anna, st := pulledOnce(t)
	for range 20 {
		k.deliver(300, anna)
	}
	k.expunge(anna, mailstore.Range{First: 3, Last: 7})
	res, err := k.pullWith(st, withLogs)
	testkit.NoError(t, err)

	src := k.source(st, res.Snapshot.Since.String())
	testkit.NoError(t, src.Until(context.Background(), res.Snapshot, time.Now().Add(time.Hour)))
	db, err := machine.Open(vfs.NewMem(), "replayed", machine.Options{})
	testkit.NoError(t, err)
	for i, g := range src.Groups() {
		var m cluster.Machine
		if g.Group == 0 {
			m, err = directory.Open(db)
		} else {
			m, err = state.Open(db, cluster.GroupID(g.Group))
		}
		testkit.NoError(t, err)
		testkit.NoError(t, src.Install(context.Background(), i, m, func(int, int) {}))
		want := &res.Snapshot.Core.Groups[i]
		if d, index := m.Digest(); cluster.Digest(want.Digest) != d || index != want.Index {
			t.Errorf("group %d ends at %d with %x, the snapshot is of %d with %x", g.Group, index, d, want.Index, want.Digest)
		}
		testkit.NoError(t, m.Close())
	}
	testkit.NoError(t, db.Close())
}

// TestNoLog: where logs do not reach back, or a snapshot between is pruned, times in
// between are refused, and snapshots are as good as ever.
func TestNoLog(t *testing.T) {
	k := newKit(t)
	k.keepLogs(true)
	anna := k.Account("anna@example.se", "password one")
	st := repo.NewDir(vfs.NewMem(), "r")
	var snaps []*repo.Snapshot
	for i := range 4 {
		k.deliver(300, anna)
		if i == 1 {
			k.keepLogs(true) // drops the log kept so far
		}
		k.Advance(time.Minute)
		res, err := k.pullWith(st, withLogs)
		testkit.NoError(t, err)
		snaps = append(snaps, res.Snapshot)
		if (res.Snapshot.Since != nil) != (i > 1) {
			t.Errorf("pull %d: since %v", i, res.Snapshot.Since)
		}
		k.Advance(time.Minute)
	}
	between := func(i int) time.Time { return snaps[i].Time().Add(time.Minute) }
	for i, want := range []error{repo.ErrMissing, nil, nil} {
		if _, err := k.at(st, between(i)); !errors.Is(err, want) {
			t.Errorf("after snapshot %d: %v, want %v", i, err, want)
		}
	}
	w, err := repo.NewWriter(context.Background(), st, "")
	testkit.NoError(t, err)
	_, err = w.Prune(context.Background(), snaps[2:3], 0, func(int, int) {})
	testkit.NoError(t, errors.Join(err, w.Close()))
	k.check(st)
	for i := range 3 {
		if _, err := k.at(st, between(i)); !errors.Is(err, repo.ErrMissing) {
			t.Errorf("after snapshot %d, with one pruned: %v", i, err)
		}
	}
	k.restore(k.source(st, "latest"))
}
