//go:build e2e

package soak

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/faults/provider"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/cluster/testkit"
)

func makeProviderOptions(t *testing.T, bin string) provider.Options {
	return provider.Options{Bin: bin, Dir: t.TempDir(), Seed: 1, RTT: 20 * time.Millisecond, Progress: t.Output()}
}

// TestSeededLeak runs the shortest test that is judged, with a program that leaks memory.
func TestSeededLeak(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes over half an hour; see .ci/long leak")
	}
	bin, err := lab.BuildWithBug(t.Context(), t.TempDir(), "leak_commands", "faults")
	testkit.NoError(t, err)
	o := Options{Options: makeProviderOptions(t, bin), Duration: (leastMinutes + 1) * time.Minute, Users: 20, Dormant: 750}
	r, err := Run(t.Context(), o)
	if r == nil {
		t.Fatal(err)
	}
	if err := r.Text(t.Output()); err != nil {
		t.Error(err)
	}
	if !strings.Contains(fmt.Sprint(err), heap+": grew") {
		t.Fatalf("the leak was not found; the error is %v", err)
	}
	t.Log(err)
}

// TestSoak runs a short soak test, and checks that it measured every resource.
func TestSoak(t *testing.T) {
	bin, err := lab.Build(t.Context(), t.TempDir(), "faults")
	testkit.NoError(t, err)
	r, err := Run(t.Context(), Options{Options: makeProviderOptions(t, bin), Duration: 30 * time.Second, Users: 4, Dormant: 8})
	testkit.NoError(t, err)
	for _, resource := range append([]string{cpuTime, caches}, boundedResources...) {
		if values := r.traceHighest(resource).Y; len(values) == 0 || values[0] <= 0 {
			t.Errorf("%s: the samples are %v", resource, values)
		}
	}
	err = r.WriteFiles(t.TempDir())
	if err != nil {
		t.Error(err)
	}
}

func TestLedger(t *testing.T) {
	l := ledger{"acknowledged": true, "unknown": false}
	for names, want := range map[string]string{
		"acknowledged":              "<nil>",
		"acknowledged unknown":      "<nil>",
		"unknown":                   "is lost",
		"acknowledged acknowledged": "stored twice",
		"acknowledged expunged":     "was expunged",
	} {
		if got := fmt.Sprint(l.compareNames(strings.Fields(names))); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", names, got, want)
		}
	}
}

func TestGrowth(t *testing.T) {
	for want, countGoroutines := range map[string]func(minute float64) float64{
		"<nil>":                    func(minute float64) float64 { return min(30*minute, 300) },
		"goroutines: grew":         func(minute float64) float64 { return 300 + 4*minute },
		"goroutines: not measured": func(float64) float64 { return 0 },
	} {
		var r Result
		for minute := 0.0; minute < 60; minute++ {
			usage := map[string]float64{outsideHeap: 60, heap: 100, caches: 9 * minute, descriptors: 80, overhead: 90, goroutines: countGoroutines(minute)}
			r.Samples = append(r.Samples, Sample{Minute: 60 + minute, Spared: "n", Nodes: map[string]map[string]float64{"n": usage}})
		}
		if got := fmt.Sprint(r.checkGrowth()); !strings.HasPrefix(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// TestLeakFailsAtAnyAge checks that what a node leaked before it was spared does not hide its leak.
func TestLeakFailsAtAnyAge(t *testing.T) {
	healthy := map[string]float64{heap: 50, outsideHeap: 60, goroutines: 250, descriptors: 140, overhead: 80}
	for _, resource := range boundedResources {
		leakPerMinute := healthy[resource] / 50
		for _, age := range []float64{0, 15, 60} { // minutes
			var r Result
			for minute := 0.0; minute < 60; minute++ {
				usage := maps.Clone(healthy)
				usage[resource] += (age + minute) * leakPerMinute
				r.Samples = append(r.Samples, Sample{Minute: 60 + minute, Spared: "n", Nodes: map[string]map[string]float64{"n": usage}})
			}
			if got := fmt.Sprint(r.checkGrowth()); !strings.HasPrefix(got, resource+": grew") {
				t.Errorf("%s: a node that is spared after %.0f minutes leaks %g per minute, but the error is %s", resource, age, leakPerMinute, got)
			}
		}
	}
}

func TestCacheAboveItsBoundFails(t *testing.T) {
	for used, want := range map[float64]string{100: "<nil>", 101: "the cache bucket had 101 bytes, but its bound is 100"} {
		var r Result
		for _, bytes := range []float64{5, used, 0} {
			found := findCaches(map[string]float64{
				`altmail_cache_bytes{cache="bucket"}`:       bytes,
				`altmail_cache_limit_bytes{cache="bucket"}`: 100,
			})
			r.Samples = append(r.Samples, Sample{Caches: map[string]map[string]ram.Cache{"n": found}})
		}
		if got := fmt.Sprint(r.checkCaches()); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestRestartOfSparedNodeFails(t *testing.T) {
	var r Result
	for _, seconds := range []float64{100, 110, 2, 12} {
		r.Samples = append(r.Samples, Sample{Spared: "n", Nodes: map[string]map[string]float64{"n": {cpuTime: seconds}}})
	}
	if got := fmt.Sprint(r.checkGrowth()); !strings.Contains(got, "restarted") {
		t.Errorf("got %s, want an error about the restart", got)
	}
}
