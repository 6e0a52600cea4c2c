package peers

import (
	"bytes"
	"os"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/load"
)

// busy is processor time used up to a moment.
type busy struct {
	all, own time.Duration
	known    bool
}

// busyNow reads the CPU time of the whole machine and of the server and client.
func busyNow(t *load.Target) busy {
	b, err := os.ReadFile("/proc/stat")
	if err != nil || t.PIDs == nil {
		return busy{}
	}
	first, _, _ := bytes.Cut(b, []byte("\n"))
	f := strings.Fields(string(first)) // cpu user nice system idle iowait irq softirq steal …, proc(5)
	if len(f) < 9 || f[0] != "cpu" {
		return busy{}
	}
	out := busy{known: true}
	for i, s := range f[1:9] {
		n, err := strconv.ParseInt(s, 10, 64)
		if err != nil {
			return busy{}
		}
		if i != 3 && i != 4 { // idle, iowait
			out.all += time.Duration(n) * process.Tick
		}
	}
	out.own = process.TreeCPU(append(t.PIDs(), os.Getpid())...)
	return out
}

// otherCores returns the number of cores that unrelated processes kept busy since b, or
// nil if unknown.
func (b busy) otherCores(t *load.Target, took time.Duration) *float64 {
	now := busyNow(t)
	if !b.known || !now.known || took < time.Second/2 {
		return nil
	}
	cores := max(0, (now.all-b.all)-(now.own-b.own)).Seconds() / took.Seconds()
	return &cores
}
