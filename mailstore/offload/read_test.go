package offload_test

import (
	"testing"
)

// TestPrefetchReadsNoStateAfterReturning matters when a node stops. It waits for its sessions before
// it closes the state, but not for the requests that they have left behind.
func TestPrefetchReadsNoStateAfterReturning(t *testing.T) {
	f := newFixture(t)
	m := f.add(50_000)
	f.OffloadAll()
	before := f.store.CountReads()

	offloaded, _ := f.Offload.Prefetch(f.Context(), f.account.Group(), f.account.ID(), m.body, true)
	f.Offload.Connect(nil, nil)
	if !offloaded {
		t.Fatal("the body is not offloaded")
	}
	f.store.AwaitReads(before + 1)
}
