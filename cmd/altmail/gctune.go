package main

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
)

const (
	minHeadroom = 32 << 20 // bytes; less would make collections too frequent under load
	minPercent  = 10       // sweeping takes time for all of the heap
	maxPercent  = 100      // Go's default
)

var collectorTuned sync.Once

// tuneCollector keeps the garbage collector from doubling a node's large tables. It adjusts the
// collector after each collection until the process ends. It does nothing if the environment sets
// GOGC, or if it was called before.
//
// By default the heap grows to twice its live size between collections. Most of a large
// node's heap is the block cache, the memtables and the table of bodies. They hold no
// pointers and cost the collector almost nothing, so they need no such headroom. The
// headroom is sized by what a collection has to scan instead, which keeps the
// collector's CPU time per allocated byte bounded.
func tuneCollector() {
	if os.Getenv("GOGC") == "" {
		collectorTuned.Do(adjustCollector)
	}
}

// adjustCollector sets the headroom, and runs again after the next collection.
func adjustCollector() {
	s := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/scan/heap:bytes"},
		{Name: "/gc/scan/stack:bytes"},
		{Name: "/gc/scan/globals:bytes"},
	}
	metrics.Read(s)
	live := s[0].Value.Uint64()
	scanned := s[1].Value.Uint64()
	roots := s[2].Value.Uint64() + s[3].Value.Uint64()
	debug.SetGCPercent(computePercent(live+roots, scanned+roots))
	// The object has a pointer, so the runtime does not batch it with others that stay alive.
	runtime.AddCleanup(new(*byte), func(struct{}) { adjustCollector() }, struct{}{})
}

// computePercent returns GOGC for so many live bytes, of which the collector scans some.
func computePercent(live, scanned uint64) int {
	headroom := max(minHeadroom, 2*scanned)
	percent := 100 * headroom / max(live, 1)
	return int(min(max(percent, minPercent), maxPercent))
}
