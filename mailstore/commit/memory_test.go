package commit

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// TestMemory: operations wait for memory and release it, and one above the limit runs
// alone.
func TestMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMemory(100)
		first, err := m.reserveBytes(t.Context(), 60)
		testkit.NoError(t, err)
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := m.reserveBytes(short, 41); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("took what was not there: %v", err)
		}
		began := time.Now()
		time.AfterFunc(3*time.Second, first)
		large, err := m.reserveBytes(t.Context(), 1000)
		if err != nil || time.Since(began) != 3*time.Second || m.used.Load() != 100 {
			t.Fatalf("%v after %v, %d in use", err, time.Since(began), m.used.Load())
		}
		large()
		if m.used.Load() != 0 {
			t.Fatalf("%d still in use", m.used.Load())
		}
	})
}

func TestSmallMessagePassesLargeOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMemory(64 << 20)
		for range 2 {
			go m.reserveBytes(t.Context(), 64<<20) //nolint:errcheck // the second waits until the test ends
		}
		synctest.Wait()
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := m.reserveBytes(short, 500_000); err != nil {
			t.Error(err)
		}
	})
}
