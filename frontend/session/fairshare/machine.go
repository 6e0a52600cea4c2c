package fairshare

import (
	"bytes"
	"errors"
	"io"
	"os"
	"runtime"
	"runtime/metrics"
	"strconv"
	"sync"
)

// Machine says how many cores a node has, and how many are wanted.
type Machine struct {
	// Cores is the number of cores that the node may use.
	Cores int
	// CountRunnable returns how many threads and goroutines run or wait for a core at this instant,
	// including the caller and those of other processes.
	CountRunnable func() int
}

// LocalMachine returns the machine that the program runs on.
func LocalMachine() Machine {
	return Machine{Cores: runtime.GOMAXPROCS(0), CountRunnable: countRunnable}
}

// countRunnable adds what the Go runtime and the kernel know: the kernel does not see the goroutines
// that wait for a thread, and the runtime does not see other processes.
func countRunnable() int {
	samples := []metrics.Sample{
		{Name: "/sched/goroutines/running:goroutines"},
		{Name: "/sched/goroutines/runnable:goroutines"},
	}
	metrics.Read(samples)
	running := int(samples[0].Value.Uint64())
	waiting := int(samples[1].Value.Uint64())
	// Threads on cores that the node may not use are not in its way.
	otherCores := max(runtime.NumCPU()-runtime.GOMAXPROCS(0), 0)
	return max(running, countRunnableThreads()-otherCores) + waiting
}

// openLoadAverage opens the file that stays open for countRunnableThreads.
var openLoadAverage = sync.OnceValues(func() (*os.File, error) { return os.Open("/proc/loadavg") })

// countRunnableThreads returns the number of runnable threads of all processes, or 0 if the system
// does not report it as Linux does.
func countRunnableThreads() int {
	f, err := openLoadAverage()
	if err != nil {
		return 0
	}
	var buf [64]byte
	n, err := f.ReadAt(buf[:], 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return 0
	}
	return parseRunnableThreads(buf[:n])
}

// parseRunnableThreads returns the 2 of a line such as "0.20 0.18 0.12 2/80 11206", or 0 for a line
// of another form. See proc_loadavg(5).
func parseRunnableThreads(line []byte) int {
	before, _, found := bytes.Cut(line, []byte("/"))
	if !found {
		return 0
	}
	n, err := strconv.ParseUint(string(before[bytes.LastIndexByte(before, ' ')+1:]), 10, 31)
	if err != nil {
		return 0
	}
	return int(n)
}
