package population

import (
	"context"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/cluster"
)

// survey measures one program with one population.
type survey struct {
	*site
	options *Options
	figures map[string]float64
}

// measureParts starts the first node, and measures the selected parts and then the memory.
func (s *survey) measureParts(ctx context.Context) error {
	if err := s.startFirst(ctx); err != nil {
		return err
	}
	if err := s.waitForAccounts(ctx); err != nil {
		return err
	}
	if err := s.waitForAddress(ctx); err != nil {
		return err
	}
	for _, p := range parts {
		if len(s.options.Parts) > 0 && !slices.Contains(s.options.Parts, p.name) {
			continue
		}
		s.logStep("part " + p.name)
		if err := p.measure(s, ctx); err != nil {
			return fmt.Errorf("part %s: %w", p.name, err)
		}
	}
	return s.recordMemory(peakMemory, "VmHWM")
}

// recordMemory records a field of each node's /proc/PID/status. The node's name ends that of the figure.
func (s *survey) recordMemory(figure, field string) error {
	for _, n := range s.cluster.Nodes {
		bytes, err := process.ReadMemory(n.PID, field)
		if err != nil {
			return err
		}
		s.figures[figure+n.Name] = float64(bytes) / 1e6
	}
	return nil
}

// sumCPU returns the CPU time that all nodes have used.
func (s *survey) sumCPU() (sum time.Duration, err error) {
	for _, pid := range s.cluster.PIDs() {
		used, err := process.ReadCPU(pid)
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// measureCPU returns the milliseconds of CPU that all nodes use during some work, also in the background.
func (s *survey) measureCPU(work func() error) (float64, error) {
	before, err := s.sumCPU()
	if err != nil {
		return 0, err
	}
	if err := work(); err != nil {
		return 0, err
	}
	after, err := s.sumCPU()
	return (after - before).Seconds() * 1000, err
}

// enoughCPU is the number of milliseconds after which costly work is not repeated.
const enoughCPU = 3000

// recordCPU repeats some work up to so many times, and records the median of measureCPU.
func (s *survey) recordCPU(figure string, times int, work func() error) error {
	var samples []float64
	var total float64
	for len(samples) < times && total < enoughCPU {
		used, err := s.measureCPU(work)
		if err != nil {
			return fmt.Errorf("%s: %w", figure, err)
		}
		samples = append(samples, used)
		total += used
	}
	s.figures[figure] = findMedian(samples)
	return nil
}

// recordTime records the seconds that some work takes.
func (s *survey) recordTime(figure string, work func() error) error {
	began := time.Now()
	if err := work(); err != nil {
		return fmt.Errorf("%s: %w", figure, err)
	}
	s.figures[figure] = time.Since(began).Seconds()
	return nil
}

func findMedian(samples []float64) float64 {
	return slices.Sorted(slices.Values(samples))[len(samples)/2]
}

// passTime lets some time pass, unless ctx ends first.
func passTime(ctx context.Context, d time.Duration) error {
	cluster.Sleep(ctx, d)
	return ctx.Err()
}
