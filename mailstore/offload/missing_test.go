package offload_test

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/offload/offloadtest"
)

func TestMissingObjects(t *testing.T) {
	for name, damage := range map[string]func(f *fixture, key string, data []byte){
		"deleted":   func(f *fixture, key string, _ []byte) { f.store.DeleteObject(key) },
		"truncated": func(f *fixture, key string, data []byte) { f.store.WriteObject(key, data[:len(data)/2]) },
		"front":     func(f *fixture, key string, data []byte) { data[20]++; f.store.WriteObject(key, data) },
		"end":       func(f *fixture, key string, data []byte) { data[len(data)*3/4]++; f.store.WriteObject(key, data) },
	} {
		for _, reader := range []bool{false, true} {
			t.Run(fmt.Sprint(name, reader), func(t *testing.T) {
				f := newFixture(t)
				m := f.add(600_000)
				f.OffloadAll()
				key := f.findKey(m, 0)
				backup := f.store.ReadObject(key)
				damage(f, key, slices.Clone(backup))
				if !reader {
					f.PassHours(sweepHours)
				} else if err := f.read(m); !errors.Is(err, mailstore.ErrBucket) || errors.Is(err, mailstore.ErrDamaged) || errors.Is(err, mailstore.ErrExpunged) {
					t.Fatalf("want only unavailable: %v", err)
				}
				f.PassHours(1)
				f.wantWarning("altmail bucket repair")
				status := f.status()
				if named, err := f.Offload.FindMissingMessages(f.Context(), &status, 10); err != nil || len(named) != 1 || named[0].ID != m.content || named[0].Object != key {
					t.Errorf("named %+v, %v", named, err)
				}
				page, err := f.Offload.ListMissing(f.Context(), f.account.Group(), cluster.BodyID{})
				if err != nil || len(page.Bodies) != 1 || page.Bodies[0].ID != m.body {
					t.Errorf("listed %+v, %v", page, err)
				}
				if n, err := f.Offload.Repair(f.Context(), f.account.Group(), [][]byte{[]byte("other"), backup}); n != 1 || err != nil {
					t.Fatalf("repaired %d: %v", n, err)
				}
				f.want(false, m)
				f.wantWarning("")
				f.PassHours(2 * sweepHours)
				f.want(true, m)
				f.wantObjects(1)
			})
		}
	}
}

func TestLostBucket(t *testing.T) {
	testkit.MarkSlow(t)
	f := newFixture(t)
	batch := make([]commit.AppendMessage, 100)
	for range 6 {
		for i := range batch {
			batch[i].Message = newMessage(10)
		}
		_, err := f.Commit.Append(f.Context(), f.account, 1, batch, 0)
		testkit.NoError(t, err)
	}
	f.OffloadAll()
	empty := offloadtest.NewStore(t)
	if err := f.Offload.Set(f.Context(), offload.Change{Address: empty.Address}); !errors.Is(err, offload.ErrUnsuitable) {
		t.Fatalf("an address without the objects: %v", err)
	}
	testkit.NoError(t, f.Offload.Set(f.Context(), offload.Change{Address: empty.Address, AcceptMissing: true}))
	var proposals atomic.Int64
	f.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
		proposals.Add(1)
		return nil
	})
	f.PassHours(1)
	f.wantWarning("600 in all")
	if n := proposals.Load(); n > 220 {
		t.Errorf("the report names 200 objects, but took %d proposals", n)
	}
	for page := (offload.MissingPage{}); !page.IsLast; {
		var err error
		page, err = f.Offload.ListMissing(f.Context(), f.account.Group(), page.Next)
		testkit.NoError(t, err)
		var backup [][]byte
		for _, ref := range page.Bodies {
			backup = append(backup, f.store.ReadObject(f.findKey(message{body: ref.ID}, 0)))
		}
		_, err = f.Offload.Repair(f.Context(), f.account.Group(), backup)
		testkit.NoError(t, err)
	}
	f.PassHours(3)
	f.wantWarning("")
	if g := f.groupStatus(); g.Offloaded.Bodies != 600 || len(empty.ListBodies()) != 600 {
		t.Errorf("%+v, %d objects", g, len(empty.ListBodies()))
	}
}

func TestOutageLosesNothing(t *testing.T) {
	f := newFixture(t)
	m := f.add(100)
	f.OffloadAll()
	f.store.SetFault(offloadtest.Refuse)
	young := f.add(100)
	if err := f.read(m); !errors.Is(err, mailstore.ErrBucket) {
		t.Error(err)
	}
	if lost, err := f.Offload.DeclareLost(f.Context(), f.account.Group(), m.body); lost || err == nil {
		t.Errorf("lost during an outage: %v, %v", lost, err)
	}
	f.PassHours(sweepHours)
	f.want(false, young)
	if f.wantWarning("the bucket fails for this node"); f.groupStatus().Missing != 0 {
		t.Error("an outage counts as missing objects")
	}
	f.store.SetFault(nil)
	f.PassHours(3)
	f.want(true, m, young)
	f.wantWarning("")
}

func TestLostBodyReturns(t *testing.T) {
	f := newFixture(t)
	m := f.add(100)
	f.OffloadAll()
	key := f.findKey(m, 0)
	saved := f.store.ReadObject(key)
	for _, missing := range []bool{false, true} {
		if missing {
			f.store.DeleteObject(key)
		}
		if lost, err := f.Offload.DeclareLost(f.Context(), f.account.Group(), m.body); lost != missing || err != nil {
			t.Fatalf("lost %v, missing %v: %v", lost, missing, err)
		}
	}
	if err := f.read(m); !errors.Is(err, mailstore.ErrDamaged) {
		t.Error(err)
	}
	f.store.WriteObject(key, saved)
	f.PassHours(sweepHours + 2)
	f.want(true, m)
}
