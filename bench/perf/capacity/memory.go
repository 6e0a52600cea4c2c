package capacity

import (
	"context"
	"fmt"
	"time"

	"altmail.se/altmail/bench/perf/load"
)

const (
	deliveredShare = 40   // the rounds together deliver at least one message for so many stored ones
	deliveredBytes = 1500 // short, so that the store hardly grows
)

// measureMemory uses the active accounts in several rounds, which fills the caches and
// the Raft log. The resident memory is the median of samples from the last round.
func (s *store) measureMemory(ctx context.Context) error {
	s.logStep("delivering and reading")
	samples := map[string][]float64{}
	sampleMemory := func() error {
		b, err := s.node().ReadMetric(ctx, metricResident)
		samples[memory] = append(samples[memory], b/1e6)
		return err
	}
	for range s.o.Rounds {
		samples[memory] = nil
		r, err := s.deliver(ctx, load.Short{Of: s.o.Source, Size: deliveredBytes}, max(s.point.Messages/deliveredShare/s.o.Rounds, s.o.Count))
		if err != nil {
			return err
		}
		samples[deliveryRate] = append(samples[deliveryRate], r.Rate)
		samples[deliveryCPU] = append(samples[deliveryCPU], r.CPU.ServerPerOp*1000)
		for account := range s.countActive() {
			if err := s.timeReads(account, samples); err != nil {
				return err
			}
			if err := sampleMemory(); err != nil {
				return err
			}
		}
	}
	for name, values := range samples {
		s.point.Figures[name] = median(values)
	}
	return nil
}

// timeReads reads an account like a client's first synchronization, and adds the times
// to samples. It reads only messages of the filling.
func (s *store) timeReads(account int, samples map[string][]float64) error {
	c, err := s.logIn(account)
	if err != nil {
		return err
	}
	defer c.Close()
	for _, read := range []struct{ figure, command string }{
		{selectTime, "SELECT INBOX"},
		{listTime, fmt.Sprintf("UID FETCH 1:%d (FLAGS RFC822.SIZE ENVELOPE)", s.each)},
		{fetchTime, fmt.Sprintf("UID FETCH %d:%d BODY.PEEK[]", max(1, s.each-99), s.each)},
	} {
		began := time.Now()
		if _, err := c.Do(read.command); err != nil {
			return err
		}
		samples[read.figure] = append(samples[read.figure], time.Since(began).Seconds()*1000)
	}
	return nil
}
