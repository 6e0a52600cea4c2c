package job

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestScansYieldWithinABound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var scans, urgent atomic.Int64
		count := func(n *atomic.Int64) Step {
			return NewStep(func(context.Context) error {
				n.Add(1)
				return nil
			})
		}
		r := Runner{IsBusy: func() bool { return true }}
		r.Start(t.Context(),
			Job{Name: "scan", Step: count(&scans), Every: time.Second / 2, Limit: time.Second, Yields: true},
			Job{Name: "urgent", Step: count(&urgent), Every: time.Second / 2})
		time.Sleep(maxYield - time.Second)
		if scans.Load() > 0 || urgent.Load() == 0 || len(r.ListConditions()) > 0 {
			t.Errorf("%d scans, %d urgent runs, %v", scans.Load(), urgent.Load(), r.ListConditions())
		}
		time.Sleep(2*yieldPeriod - maxYield)
		if percent := 100 * scans.Load() / urgent.Load(); percent < 75 || percent > 85 {
			t.Errorf("on a node that is always busy, the scan had %d %% of its runs", percent)
		}
	})
}

func TestRunYieldsBetweenItems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isBusy, isDone atomic.Bool
		r := Runner{IsBusy: isBusy.Load}
		r.Start(t.Context(), Job{Name: "scan", Limit: 5 * time.Second, Yields: true, Step: NewStep(func(ctx context.Context) error {
			isBusy.Store(true)
			Yield(ctx)
			isDone.Store(true)
			return nil
		})})
		time.Sleep(maxYield - time.Second)
		if isDone.Load() || len(r.ListConditions()) > 0 {
			t.Errorf("the run has not waited, or is overdue: %v", r.ListConditions())
		}
		time.Sleep(2 * time.Second)
		if !isDone.Load() {
			t.Error("the wait has no bound")
		}
	})
}
