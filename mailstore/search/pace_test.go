package search

import (
	"testing"
	"testing/synctest"
	"time"
)

// While mail comes in, the indexer takes its small share only until a sweep is overdue.
func TestOverdueSweepGetsMoreCPU(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := NewIndexer(&Index{}, nil, IndexerOptions{Busy: 0.25})
		in.SetSweep(time.Hour)
		for age, want := range map[time.Duration]time.Duration{time.Hour: 300 * time.Millisecond, 3 * time.Hour: 100 * time.Millisecond} {
			now := time.Now()
			in.heard, in.stale, in.began = now, now.Add(-age), now.Add(-100*time.Millisecond)
			if err := in.limitCPU(t.Context()); err != nil || time.Since(now) != want {
				t.Errorf("compared %v ago: rested %v, want %v: %v", age, time.Since(now), want, err)
			}
		}
	})
}
