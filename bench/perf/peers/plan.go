package peers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/report"
)

// works returns the workloads of a job to measure for a peer in a round. The first
// round measures all. Later rounds measure only those with a target, because targets
// use medians. With Full, or when workloads are selected by name, all rounds measure
// them.
func (o *Options) works(round int, peer string, j job) []report.Work {
	var out []report.Work
	all := o.Full || len(o.Works) > 0
	for _, w := range j.works {
		switch {
		case !o.isSelected(w.Name):
		case all, round == 1 && !isTooSlow(peer, w.Name), hasTarget(peer, w.Name):
			out = append(out, w)
		}
	}
	return out
}

// hasTarget reports whether a target compares a peer's figure.
func hasTarget(peer, work string) bool {
	return slices.ContainsFunc(report.Targets(), func(t report.Target) bool {
		return t.Work == work && (t.Peer == peer || t.Against == peer ||
			(t.Against == report.BestPeer && !strings.HasPrefix(peer, "altmail") && !isTooSlow(peer, work)))
	})
}

// isTooSlow reports whether a measurement is too slow to be worthwhile. mail_crypt reopens
// each message for every ENVELOPE, and disk use for text is compared for only two
// peers. The CPU use at rest has a target only for three altmail nodes.
func isTooSlow(peer, work string) bool {
	if work == "disk.text" {
		return peer != "altmail-3" && peer != "dovecot-sdbox-zstd"
	}
	return work == "idle.cpu" || (strings.HasSuffix(peer, "-crypt") && (strings.HasPrefix(work, "read.") || work == "disk.mixed"))
}

// patience limits how long one read workload is repeated.
const patience = 15 * time.Second

// Rough costs of starting, filling and reading on two cores. Delivery and similar
// workloads have a fixed duration.
const (
	startTime   = 5 * time.Second // with stopping and wiping
	warmTime    = 8 * time.Second // the first messages, and settling
	copyRate    = 250e6           // bytes of mail a second, of one copy of the large mailbox
	mixedSize   = 90e3
	fillRate    = 250.0 // messages a second, mixed
	textRate    = 700.0
	connectTime = 6 * time.Millisecond
)

// readTime estimates the duration of a read workload on 10,000 messages, including
// repeats.
func readTime(work string) time.Duration {
	switch work {
	case "read.body-all", "read.body-random":
		return 15 * time.Second
	case "read.envelope", "read.bodystructure", "read.headers":
		return 2 * time.Second
	}
	return time.Second / 2
}

// estimateDuration estimates the duration of a job that has not run yet.
func (o *Options) estimateDuration(j job, only bool) time.Duration {
	work := o.Duration + min(time.Second, o.Duration/2) + time.Second
	switch {
	case j.name == "read":
		var sum time.Duration
		for _, w := range j.works {
			sum += readTime(w.Name)
		}
		return time.Duration(float64(sum) * float64(o.Messages) / 10_000)
	case j.name == "idle.cpu":
		return 3 * o.restTime()
	case j.name == "idle.memory":
		return 5*time.Second + time.Duration(o.Idle)*connectTime
	case j.name == "disk."+string(corpus.Text):
		return time.Duration(3*float64(o.Messages)/textRate*float64(time.Second)) + 5*time.Second
	case j.name == "disk."+string(corpus.Mixed):
		return time.Duration(float64(o.Messages)/fillRate*float64(time.Second)) + 5*time.Second
	case only:
		return work + work/2 // includes draining the queue
	}
	return work
}

// stageTime estimates the duration of a stage. took has the known job durations.
func (o *Options) stageTime(p Peer, st stage, todo []job, took map[string]time.Duration) time.Duration {
	d := startTime
	switch st {
	case fresh:
		d += warmTime
	case filled:
		copies := 1.0
		if strings.HasSuffix(p.Name(), "-3") {
			copies = 3
		}
		d += time.Duration(copies * float64(o.Messages) * mixedSize / copyRate * float64(time.Second))
	}
	for _, j := range todo {
		if known, ok := took[p.Name()+" "+j.name]; ok {
			d += known
			continue
		}
		d += o.estimateDuration(j, p.DeliveryOnly())
	}
	return d
}

// progressed compares the actual time so far with the estimate.
type progressed struct {
	thought, took time.Duration
}

// factor returns the correction for estimates, once there is enough data.
func (p progressed) factor() float64 {
	if p.thought < 30*time.Second {
		return 1
	}
	return p.took.Seconds() / p.thought.Seconds()
}

// estimateRemaining estimates the remaining time, starting at a round.
func (c *Comparison) estimateRemaining(from int, p progressed) (time.Duration, error) {
	took, err := c.knownDurations()
	if err != nil {
		return 0, err
	}
	var sum time.Duration
	for round := from; round <= c.opts.Rounds; round++ {
		for _, p := range c.peers {
			for st := empty; st <= filled; st++ {
				todo, err := c.remainingJobs(round, p, st)
				if err != nil {
					return 0, err
				}
				if len(todo) > 0 {
					sum += c.opts.stageTime(p, st, todo, took)
				}
			}
		}
	}
	return time.Duration(float64(sum) * p.factor()), nil
}

// knownDurations returns how long jobs took in this comparison, by peer and job, the
// last round's. A later round may do less of a job than the first one did.
func (c *Comparison) knownDurations() (map[string]time.Duration, error) {
	out := map[string]time.Duration{}
	for round := 1; round <= c.opts.Rounds; round++ {
		for _, p := range c.peers {
			for _, j := range c.jobs {
				runs, err := readRuns(c.resultPath(round, p.Name(), j.name))
				if errors.Is(err, os.ErrNotExist) {
					continue
				}
				if err != nil {
					return nil, err
				}
				var sum float64
				for _, r := range runs {
					if slices.ContainsFunc(c.opts.works(2, p.Name(), j), func(w report.Work) bool { return w.Name == r.Work }) {
						sum += r.Took
					}
				}
				if sum > 0 {
					out[p.Name()+" "+j.name] = time.Duration(sum * float64(time.Second))
				}
			}
		}
	}
	return out, nil
}

// runRound runs the remaining jobs of one round.
func (c *Comparison) runRound(ctx context.Context, round int, seen *progressed) error {
	left, err := c.estimateRemaining(round, *seen)
	if err != nil {
		return err
	}
	if left > 0 {
		c.logLine("round %d of %d; about %s left", round, c.opts.Rounds, left.Round(time.Minute/2))
	}
	for _, p := range c.peers {
		for st := empty; st <= filled; st++ {
			todo, err := c.remainingJobs(round, p, st)
			if err != nil {
				return err
			}
			if len(todo) == 0 {
				continue
			}
			took, err := c.knownDurations()
			if err != nil {
				return err
			}
			thought := c.opts.stageTime(p, st, todo, took)
			began := time.Now()
			if err := c.runStage(ctx, round, p, st, todo); err != nil {
				return err
			}
			if err := ctx.Err(); err != nil {
				return err
			}
			seen.thought += thought
			seen.took += time.Since(began)
		}
	}
	return nil
}

// describeScope says what the rounds after the first leave out.
func (o *Options) describeScope() string {
	if o.Full || len(o.Works) > 0 || o.Rounds == 1 {
		return fmt.Sprintf("%d rounds", o.Rounds)
	}
	return fmt.Sprintf("%d rounds, of figures that no target compares only the first one (--full: all)", o.Rounds)
}
