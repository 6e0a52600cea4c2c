package soak

import (
	"context"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/load"
)

// The resources of a node, with their units.
const (
	memory      = "resident memory, MB"
	heap        = "heap in use, MB"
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
			usage, err := measureNode(t.ctx, n)
			if err != nil {
				fmt.Fprintf(t.Progress, "no sample of %s: %v\n", n.Name, err)
				continue
			}
			s.Nodes[n.Name] = usage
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

func measureNode(ctx context.Context, n *lab.Node) (map[string]float64, error) {
	metrics, err := n.ReadMetrics(ctx)
	if err != nil {
		return nil, err
	}
	allocated, _, _, err := load.DiskUse([]string{n.DataDir})
	if err != nil {
		return nil, err
	}
	return map[string]float64{
		memory:      metrics["process_resident_memory_bytes"] / 1e6,
		heap:        metrics["go_memstats_heap_inuse_bytes"] / 1e6,
		goroutines:  metrics["go_goroutines"],
		descriptors: metrics["process_open_fds"],
		cpuTime:     metrics["process_cpu_seconds_total"],
		disk:        float64(allocated) / 1e6,
		overhead:    (float64(allocated) - metrics["altmail_body_live_bytes"]) / 1e6,
	}, nil
}
