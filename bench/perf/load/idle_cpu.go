package load

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// IdleCPU waits for settle and then leaves the target alone for d. It returns the cores
// that all its processes kept busy during d, and those of the busiest process.
func IdleCPU(ctx context.Context, t *Target, settle, d time.Duration) (all, busiest float64, err error) {
	var marks [2]map[thread]time.Duration
	var at [2]time.Time
	for i, wait := range []time.Duration{settle, d} {
		select {
		case <-ctx.Done():
			return 0, 0, ctx.Err()
		case <-time.After(wait):
		}
		marks[i], at[i] = threadTimes(t.processTree()), time.Now()
		if len(marks[i]) == 0 {
			return 0, 0, fmt.Errorf("%w: the CPU time of its processes is unknown", ErrTarget)
		}
	}
	each := map[int]float64{}
	for th, used := range marks[1] {
		cores := (used - marks[0][th]).Seconds() / at[1].Sub(at[0]).Seconds()
		all += cores
		each[th.pid] += cores
		busiest = max(busiest, each[th.pid])
	}
	return all, busiest, nil
}

// thread names a thread by its process and its schedstat file.
type thread struct {
	pid  int
	file string
}

// threadTimes returns the CPU time of every thread of the processes. /proc/PID/stat
// counts in steps of 10 ms, which is too coarse for an idle server.
func threadTimes(pids []int) map[thread]time.Duration {
	out := map[thread]time.Duration{}
	for _, pid := range pids {
		// Glob fails only for a malformed pattern.
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
		for _, file := range files {
			var used time.Duration
			// A thread may end while it is looked at.
			if b, err := os.ReadFile(file); err == nil {
				if _, err := fmt.Sscan(string(b), &used); err == nil {
					out[thread{pid, file}] = used
				}
			}
		}
	}
	return out
}
