// Package ram fits a node to the memory that it may use. Each large cache and budget is written for
// a node with Ample memory, and passes its size through Scale.
//
// Like GOMAXPROCS, the limit belongs to the process. Only a serving node sets it, so tests and other
// commands have the full sizes on any machine.
package ram

import (
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"sync/atomic"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

const (
	// Ample is the memory, in bytes, from which all caches and budgets have their full size.
	Ample = 2 << 30
	// Least is the memory, in bytes, that a node needs for messages of the largest size. Caches and
	// budgets shrink no further below it.
	Least = 512 << 20
	// outsideRuntime is what a cgroup charges besides the memory of the Go runtime: the program's
	// code, the kernel's buffers, and the pages of files that are being written.
	outsideRuntime = 48 << 20
)

// limit is the argument of SetLimit.
var limit atomic.Int64

// Measure returns the bytes of memory that the process may use: those of the machine, or the limit
// of its cgroup (version 1 or 2) if that is lower. It returns 0 if neither is known. If a cgroup
// exists but cannot be read, it returns the machine's memory together with the error.
func Measure() (int64, error) {
	machine, err := memlimit.FromSystem()
	if err != nil {
		machine = 0 // the library does not know this operating system
	}
	cgroup, err := memlimit.FromCgroup()
	switch {
	case errors.Is(err, memlimit.ErrNoLimit), errors.Is(err, memlimit.ErrNoCgroup), errors.Is(err, memlimit.ErrCgroupsNotSupported):
		return int64(machine), nil
	case err != nil:
		return int64(machine), fmt.Errorf("read the cgroup's memory limit: %w", err)
	case machine == 0:
		return int64(cgroup), nil
	}
	return int64(min(machine, cgroup)), nil
}

// SetLimit sets the bytes of memory that the process may use; 0 means unknown. It must be called
// before the caches and budgets are made. It also lets the garbage collector work harder near the
// limit, unless GOMEMLIMIT has set a limit for that.
func SetLimit(bytes int64) {
	limit.Store(bytes)
	if bytes > 0 && debug.SetMemoryLimit(-1) == math.MaxInt64 {
		debug.SetMemoryLimit(computeRuntimeLimit(bytes))
	}
}

// computeRuntimeLimit returns the soft limit of the Go runtime. It leaves a margin, because the heap
// goes on growing during a collection.
func computeRuntimeLimit(bytes int64) int64 {
	return max(bytes/8*7-outsideRuntime, bytes/2)
}

// Limit returns the argument of SetLimit, or 0.
func Limit() int64 {
	return limit.Load()
}

// Scale returns the size of a cache or budget on this node, given its size with Ample memory. The
// unit is the caller's. The result is at least a quarter of full.
func Scale[T int | int64](full T) T {
	bytes := Limit()
	if bytes == 0 || bytes >= Ample {
		return full
	}
	const mebibyte = 1 << 20 // smaller units could overflow
	return T(int64(full) * (max(bytes, Least) / mebibyte) / (Ample / mebibyte))
}

// Cache is the size of a bounded cache, in bytes.
type Cache struct {
	Used  int64 `json:"used"`
	Limit int64 `json:"limit"`
}
