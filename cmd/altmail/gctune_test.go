package main

import (
	"math/bits"
	"os"
	"os/exec"
	"runtime"
	"runtime/metrics"
	"testing"
)

// collectUntil runs collections until GOGC is within bounds.
func collectUntil(t *testing.T, least, most uint64) {
	t.Helper()
	s := []metrics.Sample{{Name: "/gc/gogc:percent"}}
	for range 1000 {
		runtime.GC()
		if metrics.Read(s); least <= s[0].Value.Uint64() && s[0].Value.Uint64() <= most {
			return
		}
	}
	t.Fatalf("GOGC is %d, want %d to %d", s[0].Value.Uint64(), least, most)
}

func TestHeadroomFollowsThePointers(t *testing.T) {
	// The other tests leave live memory behind, so this one needs a process of its own.
	if os.Getenv("ALTMAIL_TEST_ALONE") == "" {
		alone := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		alone.Env = append(os.Environ(), "ALTMAIL_TEST_ALONE=1", "GOGC=")
		if out, err := alone.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	tuneCollector()
	table := make([]byte, 128<<20)
	collectUntil(t, 23, 25) // minHeadroom
	pointers := make([]*byte, 32<<20/(bits.UintSize/8))
	collectUntil(t, 38, 43) // twice their size
	runtime.KeepAlive(pointers)
	runtime.KeepAlive(table)
	collectUntil(t, maxPercent, maxPercent)
}

func TestPercentBounds(t *testing.T) {
	for _, c := range []struct {
		live, scanned uint64
		want          int
	}{{0, 0, maxPercent}, {50 << 30, 20 << 20, minPercent}, {1 << 30, 1 << 30, maxPercent}, {1 << 30, 256 << 20, 50}} {
		if got := computePercent(c.live, c.scanned); got != c.want {
			t.Errorf("%d bytes live, %d scanned: got %d, want %d", c.live, c.scanned, got, c.want)
		}
	}
}
