package soak

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"altmail.se/altmail/bench/perf/report"
	"altmail.se/altmail/cluster/host/ram"
)

const (
	// mostGrowth is the factor by which the spared node's use of a resource may rise from the second
	// quarter of its time to the last. The first quarter lets a node settle that has just started.
	mostGrowth = 1.25
	// leastMinutes is the length of the shortest test whose growth is judged. In a shorter one, the
	// mailboxes are still filling.
	leastMinutes = 30
)

// boundedResources must level off under a steady load. The caches may fill at any time, so they are
// only held to their bounds.
var boundedResources = []string{heap, outsideHeap, goroutines, descriptors, overhead}

// mostRise limits the rise of each bounded resource in its own unit, because mostGrowth alone would
// allow more to a node that has already leaked much. Each is about a quarter of a healthy node's use.
var mostRise = map[string]float64{heap: 15, outsideHeap: 20, goroutines: 60, descriptors: 35, overhead: 20}

// Result is what a soak test has done and measured.
type Result struct {
	Seed  uint64 `json:"seed"`
	Users int    `json:"users"`
	// Dormant is the number of accounts that were rarely used.
	Dormant int    `json:"dormant"`
	RTT     string `json:"rtt"`
	// Actions counts the steps of the provider run, and Done the users' successful operations, by name.
	Actions map[string]int `json:"actions"`
	Done    map[string]int `json:"done"`
	// Failed counts the operations with a temporary error.
	Failed int `json:"failed"`
	// Returned counts the messages for the outside that came back to their senders.
	Returned int      `json:"returned"`
	Samples  []Sample `json:"samples"`
}

func (r *Result) countMinutes() float64 {
	if len(r.Samples) == 0 {
		return 0
	}
	return r.Samples[len(r.Samples)-1].Minute
}

// listQuarters returns the spared node's use of a resource in each quarter of its time, or nil if
// there are too few samples. It takes the lower quartile: work in progress adds to some samples, but
// a leak to all.
func (r *Result) listQuarters(resource string) []float64 {
	values := r.traceSpared(resource).Y
	if len(values) < 4 {
		return nil
	}
	var levels []float64
	for i := range 4 {
		levels = append(levels, findPercentile(values[i*len(values)/4:(i+1)*len(values)/4], 25))
	}
	return levels
}

// findPeaks returns each cache of any node at the time when it was fullest, by its name.
func (r *Result) findPeaks() map[string]ram.Cache {
	measureFill := func(c ram.Cache) float64 { return float64(c.Used) / float64(max(c.Limit, 1)) }
	peaks := map[string]ram.Cache{}
	for _, s := range r.Samples {
		for _, node := range s.Caches {
			for name, cache := range node {
				if measureFill(cache) >= measureFill(peaks[name]) {
					peaks[name] = cache
				}
			}
		}
	}
	return peaks
}

// checkCaches returns an error for each cache that was ever above its bound.
func (r *Result) checkCaches() error {
	var errs []error
	for name, peak := range r.findPeaks() {
		if peak.Used > peak.Limit {
			errs = append(errs, fmt.Errorf("the cache %s had %d bytes, but its bound is %d", name, peak.Used, peak.Limit))
		}
	}
	return errors.Join(errs...)
}

// checkGrowth returns an error for each resource that did not level off, or one error if the
// spared node was restarted.
func (r *Result) checkGrowth() error {
	if !slices.IsSorted(r.traceSpared(cpuTime).Y) {
		return errors.New("the spared node was restarted, which would hide a leak")
	}
	if r.countMinutes() < leastMinutes {
		return nil
	}
	var errs []error
	for _, resource := range boundedResources {
		quarters := r.listQuarters(resource)
		if quarters == nil || quarters[1] <= 0 {
			errs = append(errs, fmt.Errorf("%s: not measured", resource))
		} else if quarters[3] > computeLimit(resource, quarters[1]) {
			errs = append(errs, fmt.Errorf("%s: grew from %.0f to %.0f", resource, quarters[1], quarters[3]))
		}
	}
	return errors.Join(errs...)
}

// computeLimit returns the level up to which a resource may rise from that of the second quarter.
func computeLimit(resource string, level float64) float64 {
	return min(level*mostGrowth, level+mostRise[resource])
}

// traceLine returns a line with a point for each sample that has a value.
func (r *Result) traceLine(name string, readValue func(Sample) (float64, bool)) report.Line {
	line := report.Line{Name: name}
	for _, s := range r.Samples {
		if value, ok := readValue(s); ok {
			line.X = append(line.X, s.Minute)
			line.Y = append(line.Y, value)
		}
	}
	return line
}

func (r *Result) traceSpared(resource string) report.Line {
	return r.traceLine("spared node", func(s Sample) (float64, bool) {
		value, ok := s.Nodes[s.Spared][resource]
		return value, ok
	})
}

func (r *Result) traceHighest(resource string) report.Line {
	return r.traceLine("highest node", func(s Sample) (float64, bool) {
		highest := 0.0
		for _, usage := range s.Nodes {
			highest = max(highest, usage[resource])
		}
		return highest, len(s.Nodes) > 0
	})
}

func (r *Result) listPanels() []report.Panel {
	var panels []report.Panel
	addPanel := func(title string, logY bool, lines ...report.Line) {
		if len(lines[0].X) > 0 {
			panels = append(panels, report.Panel{Title: title, X: "minutes", OverTime: true, LogY: logY, Lines: lines})
		}
	}
	for _, resource := range []string{memory, caches, heap, outsideHeap, goroutines, descriptors, disk, overhead} {
		addPanel(resource, false, r.traceHighest(resource), r.traceSpared(resource))
	}
	for _, name := range []string{opDeliver, opStore, opFetch} {
		addPanel(name+", ms", true,
			r.traceLine("99th percentile", func(s Sample) (float64, bool) { return s.P99[name], s.P99[name] > 0 }),
			r.traceLine("median", func(s Sample) (float64, bool) { return s.Median[name], s.Median[name] > 0 }))
	}
	addPanel("operations per sample", false,
		r.traceLine("temporary error", func(s Sample) (float64, bool) { return float64(s.Failed), true }),
		r.traceLine("done", func(s Sample) (float64, bool) { return float64(s.Done), true }))
	return panels
}

// Text writes, as Markdown, the counts and tables of the spared node's resources and of the caches.
func (r *Result) Text(w io.Writer) error {
	var b strings.Builder
	fmt.Fprintf(&b, "%.0f minutes with seed %d, %d busy users, %d dormant accounts, and nodes %s apart.\n\n",
		r.countMinutes(), r.Seed, r.Users, r.Dormant, r.RTT)
	fmt.Fprintf(&b, "- Operations: %s.\n", formatCounts(r.Done))
	fmt.Fprintf(&b, "- Temporary errors: %d. Returned messages: %d.\n", r.Failed, r.Returned)
	fmt.Fprintf(&b, "- Actions: %s.\n\n", formatCounts(r.Actions))
	b.WriteString("| lower quartile at the spared node | first quarter | second | third | last |\n|---|---:|---:|---:|---:|\n")
	for _, resource := range slices.Concat(boundedResources, []string{caches, memory}) {
		if q := r.listQuarters(resource); q != nil {
			fmt.Fprintf(&b, "| %s | %.0f | %.0f | %.0f | %.0f |\n", resource, q[0], q[1], q[2], q[3])
		}
	}
	b.WriteString("\n| cache | fullest at any node, MB | bound, MB |\n|---|---:|---:|\n")
	peaks := r.findPeaks()
	for _, name := range slices.Sorted(maps.Keys(peaks)) {
		fmt.Fprintf(&b, "| %s | %.1f | %.1f |\n", name, float64(peaks[name].Used)/1e6, float64(peaks[name].Limit)/1e6)
	}
	if r.countMinutes() < leastMinutes {
		fmt.Fprintf(&b, "\nGrowth was not judged, because that needs %d minutes.\n", leastMinutes)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func formatCounts(counts map[string]int) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprint(name, " ", counts[name]))
	}
	return strings.Join(parts, ", ")
}

// JSON writes the result with all its samples.
func (r *Result) JSON(w io.Writer) error {
	return json.NewEncoder(w).Encode(r)
}

// WriteFiles writes the result into dir as Markdown and JSON, and plots its samples.
func (r *Result) WriteFiles(dir string) error {
	return report.WriteFiles(dir, "soak", r.Text, r.JSON, r.listPanels())
}
