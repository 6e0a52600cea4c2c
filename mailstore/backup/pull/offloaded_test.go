package pull_test

import (
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/pull"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/offload/offloadtest"
	"altmail.se/altmail/mailstore/state"
)

// newOffloadedKit returns a cluster with n offloaded messages and a local one, and an empty
// repository.
func newOffloadedKit(t *testing.T, n int) (*kit, *lookup.Account, *offloadtest.Store, repo.Storage) {
	k := newKit(t)
	k.keepLogs(true)
	anna := k.Account("anna@example.se", "password one")
	for range n {
		k.deliver(1000, anna)
	}
	store := k.AttachBucket()
	k.OffloadAll()
	k.deliver(1000, anna)
	return k, anna, store, repo.NewDir(vfs.NewMem(), "r")
}

func (k *kit) expectPulled(st repo.Storage, bodies, unavailable int) {
	k.t.Helper()
	res, err := k.pullWith(st, withLogs)
	if testkit.NoError(k.t, err); res.Gone != 0 || res.Bodies != bodies || res.Unavailable != unavailable {
		k.t.Fatalf("%+v, want %d bodies and %d unavailable", res, bodies, unavailable)
	}
}

func (r *restored) listMail() (all []*state.Mail) {
	for _, m := range r.mails {
		all = append(all, m)
	}
	return all
}

func TestOffloadedBodiesArePulledOnce(t *testing.T) {
	k, _, store, st := newOffloadedKit(t, 40)
	// The store answers only when two downloads wait.
	var waiting atomic.Int32
	both := make(chan struct{})
	store.SetFault(func(_ http.ResponseWriter, r *http.Request) bool {
		if offloadtest.IsRead(r) {
			if waiting.Add(1) == 2 {
				close(both)
			}
			select {
			case <-both:
			case <-r.Context().Done():
				t.Error("the bodies are downloaded one at a time")
			}
		}
		return false
	})
	k.expectPulled(st, 41, 0)
	store.SetFault(offloadtest.Refuse)
	k.expectPulled(st, 0, 0)
	k.check(st)
	if n := k.readable(k.source(st, "latest")); n != 41 {
		t.Errorf("%d messages can be extracted", n)
	}
}

func TestUnavailableBodiesAreNotGone(t *testing.T) {
	for name, lacking := range map[string]int{"down": 3, "missing": 1, "wrong": 1} {
		t.Run(name, func(t *testing.T) {
			k, _, store, st := newOffloadedKit(t, 3)
			key := store.ListBodies()[1]
			data := store.ReadObject(key)
			switch name {
			case "down":
				store.SetFault(offloadtest.Refuse)
			case "missing":
				store.DeleteObject(key)
			case "wrong":
				store.WriteObject(key, make([]byte, len(data)))
			}
			k.expectPulled(st, 4-lacking, lacking)
			if n := k.server.Stats().Finished; n != 0 {
				t.Errorf("an incomplete pull counts as a backup")
			}
			first := k.source(st, "latest")
			if sum := k.restore(first).sum; sum.Expunged != 0 || sum.Lost != lacking {
				t.Errorf("restored %+v", sum)
			}
			if v, err := first.Repo.Verify(t.Context(), false, func(int64, int64) {}); err != nil || v.Incomplete[first.Snap.Name] != lacking {
				t.Errorf("verify: %+v, %v", v, err)
			}
			if warnings := strings.Join(condition.ListTexts(k.Offload.ListWarnings()), "\n"); strings.Contains(warnings, "bucket repair") == (name == "down") {
				t.Errorf("warnings: %q", warnings)
			}

			// The next pull completes the first snapshot too.
			store.SetFault(nil)
			store.WriteObject(key, data)
			k.PassHours(1)
			k.expectPulled(st, lacking, 0)
			k.check(st)
		})
	}
}

func TestBodiesMoveDuringPull(t *testing.T) {
	k, anna, _, st := newOffloadedKit(t, 3)
	res, err := k.pullMeanwhile(st, func() {
		k.OffloadAll()
		k.expunge(anna, mailstore.Range{First: 1, Last: 1})
	})
	if testkit.NoError(t, err); res.Gone != 1 || res.Bodies != 3 || res.Unavailable != 0 {
		t.Fatalf("%+v", res)
	}
	k.check(st)
}

// TestLocalBodyIsRequired checks that an unavailable object does not excuse a body that the nodes
// should have.
func TestLocalBodyIsRequired(t *testing.T) {
	k, anna, store, st := newOffloadedKit(t, 3)
	store.SetFault(offloadtest.Refuse)
	m, _ := k.MailState(anna.Group())
	testkit.NoError(t, m.LiveBodies(func(ref cluster.BodyRef) error { k.hide.Store(ref.ID, true); return nil }))
	if _, err := k.pull(st); !errors.Is(err, pull.ErrIncomplete) {
		t.Fatal(err)
	}
}

func TestReplayAcrossOffloadAndRecall(t *testing.T) {
	k, anna, _, st := newOffloadedKit(t, 2)
	k.expectPulled(st, 3, 0)
	k.deliver(1000, anna)
	k.OffloadAll()
	offloaded := k.Now()
	k.Advance(time.Minute)
	testkit.NoError(t, k.Offload.Detach(t.Context(), true))
	k.PassHours(2)
	recalled := k.Now()
	k.Advance(time.Minute)
	k.expectPulled(st, 1, 0)
	for at, want := range map[time.Time]uint64{offloaded: 4, recalled: 0} {
		src, err := k.at(st, at)
		testkit.NoError(t, err)
		r := k.restore(src)
		b, err := restore.ReadBucket(k.Ring, r.dir, r.listMail())
		if testkit.NoError(t, err); b.Offloaded.Bodies != want || r.sum.Expunged+r.sum.Lost != 0 || k.readable(src) != 4 {
			t.Errorf("%d offloaded bodies, want %d; %+v", b.Offloaded.Bodies, want, r.sum)
		}
	}
}

// TestReplaceBucket restores snapshots whose directory does not match the mail groups.
func TestReplaceBucket(t *testing.T) {
	for name, edit := range map[string]func(*offload.Settings){
		"attached":  func(*offload.Settings) {},
		"absent":    func(s *offload.Settings) { *s = offload.Settings{} },
		"detaching": func(s *offload.Settings) { s.Generation, s.Detaching, s.Foreign = 1, true, true },
	} {
		t.Run(name, func(t *testing.T) {
			k, _, _, st := newOffloadedKit(t, 3)
			former, err := lookup.ReadRecord[offload.Settings](k.Lookup, offload.SettingsRecord)
			testkit.NoError(t, err)
			k.expectPulled(st, 4, 0)
			testkit.NoError(t, commit.ChangeRecord(t.Context(), k.Commit, offload.SettingsRecord, func(s *offload.Settings) error { edit(s); return nil }))
			k.expectPulled(st, 0, 0)
			change := func(do func(*restored) error) restore.Bucket {
				r := k.restore(k.source(st, "latest"))
				testkit.NoError(t, do(r))
				b, err := restore.ReadBucket(k.Ring, r.dir, r.listMail())
				testkit.NoError(t, err)
				own, err := restore.ReadBucket(k.Ring, r.dir, nil)
				if testkit.NoError(t, err); own.Generation <= former.Generation {
					t.Errorf("generation %d after %d", own.Generation, former.Generation)
				}
				return b
			}
			b := change(func(r *restored) error { return restore.ReplaceBucket(k.Ring, r.dir, r.listMail(), nil, k.Now()) })
			if b.IsAttached() || b.Address != "" || b.Keys.Secret != "" || b.Offloaded.Bodies != 0 {
				t.Errorf("without a bucket: %+v", b)
			}
			next := &offload.Settings{Address: "s3://new/bucket", Prefix: "new", MinSize: 77}
			b = change(func(r *restored) error { return restore.ReplaceBucket(k.Ring, r.dir, r.listMail(), next, k.Now()) })
			if b.Prefix != "new" || b.Detaching || b.Foreign || len(b.Marks) > 0 || b.Offloaded.Bodies != 3 || (b.MinSize == 77) != (name == "absent") {
				t.Errorf("with a bucket: %+v", b)
			}
			b = change(func(r *restored) error { return restore.SuspendBucket(k.Ring, r.dir, r.listMail(), time.Time{}) })
			if b.Foreign == (name == "absent") || b.Offloaded.Bodies != 3 {
				t.Errorf("recovered: %+v", b)
			}
		})
	}
}
