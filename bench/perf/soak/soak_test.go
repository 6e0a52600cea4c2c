//go:build e2e

package soak

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/faults/provider"
	"altmail.se/altmail/bench/lab"
)

// TestSoak runs a short soak test, and checks that it measured every resource.
func TestSoak(t *testing.T) {
	bin, err := lab.Build(t.Context(), t.TempDir(), "faults")
	if err != nil {
		t.Fatal(err)
	}
	o := provider.Options{Bin: bin, Dir: t.TempDir(), Seed: 1, RTT: 20 * time.Millisecond, Progress: t.Output()}
	r, err := Run(t.Context(), Options{Options: o, Duration: 20 * time.Second, Users: 4})
	if err != nil {
		t.Fatal(err)
	}
	for _, resource := range append([]string{cpuTime}, boundedResources...) {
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
			usage := map[string]float64{memory: 200, heap: 100, descriptors: 80, overhead: 90, goroutines: countGoroutines(minute)}
			r.Samples = append(r.Samples, Sample{Minute: 60 + minute, Spared: "n", Nodes: map[string]map[string]float64{"n": usage}})
		}
		if got := fmt.Sprint(r.checkGrowth()); !strings.HasPrefix(got, want) {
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
