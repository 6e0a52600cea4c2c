package offload_test

import (
	"net/http"
	"testing"

	"altmail.se/altmail/mailstore/commit"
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
		f.check(err)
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
