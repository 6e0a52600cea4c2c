package search

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// The indexer yields only until a sweep is overdue.
func TestOverdueSweepDoesNotYield(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for age, want := range map[time.Duration]time.Duration{time.Hour: 2 * workSlice, 3 * time.Hour: 0} {
			var got time.Duration
			yield := func(_ context.Context, worked time.Duration) { got += worked }
			in := NewIndexer(&Index{}, nil, IndexerOptions{Yield: yield})
			in.SetSweep(time.Hour)
			in.stale = time.Now().Add(-age)
			in.began = time.Now().Add(-2 * workSlice)
			if err := in.yieldCPU(t.Context()); err != nil || got != want {
				t.Errorf("compared %v ago: reported %v of work, want %v: %v", age, got, want, err)
			}
		}
	})
}
