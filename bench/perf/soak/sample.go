package soak

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cluster/host/ram"
)

// The resources of a node, with their units.
const (
	memory = "resident memory, MB"
	caches = "caches, MB"
	// heap is what survives a collection, so it does not depend on when the last one was.
	heap = "live heap without caches, MB"
	// outsideHeap has the stacks, the runtime's tables, the program and the mapped files. It is a sum of
	// those. The resident memory minus the heap would jump, because Go also counts heap that it has not touched.
	outsideHeap = "resident memory outside the heap, MB"
	goroutines  = "goroutines"
	descriptors = "file descriptors"
	disk        = "disk, MB"
	// overhead leaves out the mail itself, which moves between the nodes and the bucket.
	overhead = "disk without live bodies, MB"
	// cpuTime is the total of a process, so it falls only at a restart.
	cpuTime = "CPU time, s"
)

// Sample is the state of the nodes at one time, and the latency since the sample before.
type Sample struct {
	Minute float64 `json:"minute"`
	// Nodes has each node's use of each resource. A node that did not answer is missing.
	Nodes map[string]map[string]float64 `json:"nodes"`
	// Caches has the bytes of each node's caches, by their names.
	Caches map[string]map[string]ram.Cache `json:"caches"`
	// Spared is the name of the node that no fault ends any more, or empty.
	Spared string `json:"spared"`
	// Median and P99 are the milliseconds of the successful operations, by their name.
	Median map[string]float64 `json:"median"`
	P99    map[string]float64 `json:"p99"`
	// Done counts the successful operations, and Failed those with a temporary error.
	Done   int `json:"done"`
	Failed int `json:"failed"`
}

// takeSamples takes about 240 samples, or fewer in a short test.
func (t *test) takeSamples() {
	began := time.Now()
	tick := time.NewTicker(max(t.Duration/240, 2*time.Second))
	defer tick.Stop()
	for {
		select {
		case <-t.stopped:
			return
		case <-tick.C:
		}
		s, nodes := t.collectOperations()
		s.Minute = time.Since(began).Minutes()
		for _, n := range nodes {
			// The list is that of the last step, and the current one may have killed a node.
			if err := t.measureNode(&s, n); err != nil && n.Up() {
				fmt.Fprintf(t.Progress, "no sample of %s: %v\n", n.Name, err)
			}
		}
		t.result.Samples = append(t.result.Samples, s)
	}
}

// collectOperations returns a sample with the operations since the last call, and the nodes to measure.
func (t *test) collectOperations() (Sample, []*lab.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := Sample{
		Nodes:  map[string]map[string]float64{},
		Caches: map[string]map[string]ram.Cache{},
		Median: map[string]float64{},
		P99:    map[string]float64{},
		Failed: t.failed,
	}
	if t.spared != nil {
		s.Spared = t.spared.Name
	}
	for name, times := range t.latencies {
		s.Median[name] = findPercentile(times, 50)
		s.P99[name] = findPercentile(times, 99)
		s.Done += len(times)
	}
	clear(t.latencies)
	t.failed = 0
	return s, t.nodes
}

// findPercentile returns a percentile below 100 of at least one value.
func findPercentile(values []float64, percent int) float64 {
	return slices.Sorted(slices.Values(values))[len(values)*percent/100]
}

// measureNode adds a node to a sample. It leaves a heap profile beside the node's log.
func (t *test) measureNode(s *Sample, n *lab.Node) error {
	profile := filepath.Join(filepath.Dir(n.Config), fmt.Sprintf("heap-minute-%03.0f.pprof", s.Minute))
	// Each profile begins with a collection. It takes two to empty a sync.Pool.
	for range 2 {
		if err := n.SaveProfile(t.ctx, "heap?gc=1", profile); err != nil {
			return err
		}
	}
	metrics, err := n.ReadMetrics(t.ctx)
	if err != nil {
		return err
	}
	allocated, _, _, err := load.DiskUse([]string{n.DataDir})
	if err != nil {
		return err
	}
	mappedFiles, err := n.ReadMemory("RssFile")
	if err != nil {
		return err
	}
	s.Caches[n.Name] = findCaches(metrics)
	cached := 0.0
	for _, cache := range s.Caches[n.Name] {
		cached += float64(cache.Used)
	}
	stacksAndTables := metrics["go_memstats_sys_bytes"] - metrics["go_memstats_heap_sys_bytes"]
	s.Nodes[n.Name] = map[string]float64{
		memory:      metrics["process_resident_memory_bytes"] / 1e6,
		caches:      cached / 1e6,
		heap:        (metrics["go_gc_heap_live_bytes"] - cached) / 1e6,
		outsideHeap: (float64(mappedFiles) + stacksAndTables) / 1e6,
		goroutines:  metrics["go_goroutines"],
		descriptors: metrics["process_open_fds"],
		cpuTime:     metrics["process_cpu_seconds_total"],
		disk:        float64(allocated) / 1e6,
		overhead:    (float64(allocated) - metrics["altmail_body_live_bytes"]) / 1e6,
	}
	return nil
}

// findCaches returns the caches that a node's metrics report, by their names.
func findCaches(metrics map[string]float64) map[string]ram.Cache {
	found := map[string]ram.Cache{}
	for metric, used := range metrics {
		labels, ok := strings.CutPrefix(metric, "altmail_cache_bytes")
		if !ok {
			continue
		}
		name := strings.TrimSuffix(strings.TrimPrefix(labels, `{cache="`), `"}`)
		found[name] = ram.Cache{Used: int64(used), Limit: int64(metrics["altmail_cache_limit_bytes"+labels])}
	}
	return found
}
