package offload_test

import (
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/offload"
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
		f.check(err)
		_, missing, err := offload.CountBodies(f.Lookup, g, f.mail)
		if f.check(err); len(page.Bodies) != want || !page.IsLast || missing != uint64(want) {
			t.Fatalf("%+v and %d missing, want %d", page, missing, want)
		}
	}
	expectStranded(0)
	f.check(commit.ChangeRecord(f.Context(), f.Commit, offload.SettingsRecord, func(s *offload.Settings) error {
		*s = offload.Settings{}
		return nil
	}))
	expectStranded(1)
	_, err := f.Offload.Repair(f.Context(), g, [][]byte{data})
	f.check(err)
	expectStranded(0)
	f.want(false, m)
}

func TestRecoveredClusterWaitsForClaim(t *testing.T) {
	f := newFixture(t)
	old, expunged := f.add(100), f.add(100)
	f.OffloadAll()
	f.check(commit.ChangeRecord(f.Context(), f.Commit, offload.SettingsRecord, func(s *offload.Settings) error {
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
	f.check(f.Offload.Claim(f.Context()))
	f.PassHours(6)
	f.wantWarning("")
	f.wantObjects(2)
	f.want(true, old, young)
}
