package offload_test

import (
	"net/http"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/offload/offloadtest"
	"altmail.se/altmail/mailstore/state"
)

// TestSweepWarningEnds covers an outage between two sweeps, which are days apart.
func TestSweepWarningEnds(t *testing.T) {
	f := newFixture(t)
	m := f.add(100)
	f.OffloadAll()
	down := false
	f.store.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		down = down || offloadtest.IsRead(r) // the sweep has ended, and its read-back begins
		return down && offloadtest.Refuse(w, r)
	})
	f.PassHours(sweepHours + 3)
	f.wantWarning("cannot check the bucket")
	f.store.SetFault(nil)
	f.PassHours(1)
	f.wantWarning("")
	f.want(true, m)
}

// TestReturnedObjectsAreCounted loses more objects than a report names, and puts them back.
func TestReturnedObjectsAreCounted(t *testing.T) {
	f := newFixture(t)
	batch := make([]commit.AppendMessage, 100)
	for range 3 {
		for i := range batch {
			batch[i].Message = newMessage(10)
		}
		_, err := f.Commit.Append(f.Context(), f.account, state.Inbox, batch, 0)
		testkit.NoError(t, err)
	}
	f.OffloadAll()
	saved := map[string][]byte{}
	for _, key := range f.store.ListBodies() {
		saved[key] = f.store.ReadObject(key)
		f.store.DeleteObject(key)
	}
	f.PassHours(sweepHours)
	f.wantWarning("300 in all")
	for key, data := range saved {
		f.store.WriteObject(key, data)
	}
	f.PassHours(2)
	f.wantWarning("")
}

// TestExpungeKeepsUploadWarning expunges a message whose upload waits for its read-back.
func TestExpungeKeepsUploadWarning(t *testing.T) {
	f := newFixture(t)
	f.store.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		return offloadtest.IsRead(r) && offloadtest.Refuse(w, r)
	})
	f.add(100)
	expunged := f.add(100)
	f.PassHours(9)
	f.wantWarning("cannot offload")
	f.wantObjects(2)
	f.remove(expunged)
	for range 4 {
		f.PassHours(1)
		f.wantWarning("cannot offload")
	}
}

// fillBucket starts a new process with garbage to delete, in a bucket that refuses each PUT of more
// than room bytes. room is negative for a bucket over its quota.
func (f *fixture) fillBucket(room int64) {
	m := f.add(100)
	f.OffloadAll()
	f.store.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		return r.Method == http.MethodPut && r.ContentLength > room && offloadtest.Refuse(w, r)
	})
	f.replaceManager(func(*offload.Config) {})
	f.remove(m)
	f.PassHours(sweepHours + 3)
}

func TestBucketAtItsQuotaIsEmptied(t *testing.T) {
	f := newFixture(t)
	f.fillBucket(0)
	f.wantObjects(0)
	f.wantWarning("")
}

// TestBucketOverItsQuotaIsReported covers a store that takes no mark. A copy of the cluster could not
// show itself, so nothing may be deleted.
func TestBucketOverItsQuotaIsReported(t *testing.T) {
	f := newFixture(t)
	f.fillBucket(-1)
	f.wantObjects(1)
	f.wantWarning("nothing is deleted until the store accepts writes")
	f.store.SetFault(nil)
	f.PassHours(3)
	f.wantObjects(0)
	f.wantWarning("")
}
