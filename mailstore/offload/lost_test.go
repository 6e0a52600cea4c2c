package offload_test

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/storetest"
)

// TestRepairWithoutBucket has the state that a recovery leaves if the directory is older than the
// attachment.
func TestRepairWithoutBucket(t *testing.T) {
	f := newFixture(t)
	m, g := f.add(100), f.account.Group()
	f.OffloadAll()
	data := f.store.ReadObject(f.findKey(m, 0))
	expectStranded := func(want int) {
		t.Helper()
		page, err := f.Offload.ListLost(f.Context(), g, cluster.BodyID{})
		testkit.NoError(t, err)
		_, missing, err := offload.CountBodies(f.Lookup, g, f.mail)
		if testkit.NoError(t, err); len(page.Bodies) != want || !page.IsLast || missing != uint64(want) {
			t.Fatalf("%+v and %d missing, want %d", page, missing, want)
		}
	}
	expectStranded(0)
	testkit.NoError(t, commit.ChangeRecord(f.Context(), f.Commit, offload.SettingsRecord, func(s *offload.Settings) error {
		*s = offload.Settings{}
		return nil
	}))
	expectStranded(1)
	_, err := f.Offload.Repair(f.Context(), g, [][]byte{data})
	testkit.NoError(t, err)
	expectStranded(0)
	f.want(false, m)
}

// A body may be damaged on the only node, and is then not recorded as lost.
func TestRepairDamagedLastCopy(t *testing.T) {
	t.Parallel()
	fs := vfs.NewMem()
	f := &fixture{T: t, Stack: storetest.NewWith(t, storetest.Options{FS: fs})}
	f.account = f.Account("anna@example.org", "pw")
	g := f.account.Group()
	f.mail, _ = f.MailState(g)
	m, intact := f.add(5000), f.add(100)
	data, err := f.Bodies.ReadByKey(g, [16]byte(m.body[:]))
	testkit.NoError(t, err)
	for _, path := range f.Bodies.ListActiveFiles() {
		file, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		testkit.NoError(t, err)
		_, err = file.WriteAt(make([]byte, 100), 4500)
		testkit.NoError(t, errors.Join(err, file.Close()))
	}
	if err := f.Bodies.Verify(f.Context(), g, m.body); !errors.Is(err, mailstore.ErrDamaged) {
		t.Fatalf("the body is not damaged: %v", err)
	}

	for _, want := range []int{1, 0} {
		page, err := f.Offload.ListLost(f.Context(), g, cluster.BodyID{})
		testkit.NoError(t, err)
		repaired, err := f.Offload.Repair(f.Context(), g, [][]byte{data})
		if testkit.NoError(t, err); len(page.Bodies) != want || repaired != want {
			t.Fatalf("%d bodies are listed and %d repaired, want %d", len(page.Bodies), repaired, want)
		}
	}
	f.want(false, m, intact)
}

func TestRecoveredClusterWaitsForClaim(t *testing.T) {
	f := newFixture(t)
	old, expunged := f.add(100), f.add(100)
	f.OffloadAll()
	testkit.NoError(t, commit.ChangeRecord(f.Context(), f.Commit, offload.SettingsRecord, func(s *offload.Settings) error {
		s.MarkRecovered(f.Now())
		return nil
	}))
	f.remove(expunged)
	young := f.add(100)
	f.PassHours(sweepHours)
	f.wantWarning("the cluster was recovered")
	f.wantObjects(2)
	f.want(true, old)
	f.want(false, young)
	testkit.NoError(t, f.Offload.TakeOwnership(f.Context()))
	f.PassHours(6)
	f.wantWarning("")
	f.wantObjects(2)
	f.want(true, old, young)
}
