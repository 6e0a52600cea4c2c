package fairshare

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
)

func TestParseRunnableThreads(t *testing.T) {
	for line, want := range map[string]int{
		"0.20 0.18 0.12 2/80 11206\n":         2,
		"120.20 99.18 80.12 131/8000 11206\n": 131,
		"0.00 0.00 0.00 0/0 0\n":              0,
		"0.20 0.18 0.12 -2/80 11206\n":        0,
		"0.20 0.18 0.12\n":                    0,
		"":                                    0,
	} {
		if got := parseRunnableThreads([]byte(line)); got != want {
			t.Errorf("%q: %d, want %d", line, got, want)
		}
	}
}

func FuzzParseRunnableThreads(f *testing.F) {
	f.Add([]byte("0.20 0.18 0.12 2/80 11206\n"), uint16(3))
	f.Fuzz(func(t *testing.T, line []byte, n uint16) {
		if got := parseRunnableThreads(line); got < 0 {
			t.Errorf("%d threads", got)
		}
		if got := parseRunnableThreads(fmt.Appendf(nil, "1 2 3 %d/%s", n, line)); got != int(n) {
			t.Errorf("%d threads, want %d", got, n)
		}
	})
}

func TestLocalMachineSeesWaitingGoroutines(t *testing.T) {
	m := LocalMachine()
	var stop atomic.Bool
	var busy sync.WaitGroup
	defer busy.Wait()
	defer stop.Store(true)
	for range 4*m.Cores + 20 {
		busy.Go(func() {
			for !stop.Load() {
				runtime.Gosched()
			}
		})
	}
	// The runtime's count is approximate, so it may miss goroutines that move between queues.
	for range 1000 {
		if m.CountRunnable() > 2*m.Cores+10 {
			return
		}
	}
	t.Errorf("%d runnable on %d cores", m.CountRunnable(), m.Cores)
}
