package load

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/bench/perf/corpus"
)

// Absences stops, starts and inspects single nodes. Node i listens at address i of
// Delivery.
type Absences interface {
	// Stop shuts a node down cleanly and waits until its process exits.
	Stop(ctx context.Context, node int) error
	// Start starts the process of a node that was stopped and returns at once.
	Start(ctx context.Context, node int) error
	// Replica returns a node's own report, or an error if the node does not answer.
	Replica(ctx context.Context, node int) (Replica, error)
	// Verify makes a node check that it has every body that its state references.
	Verify(ctx context.Context, node int) error
}

// Replica describes the data that a node has.
type Replica struct {
	Bodies, Bytes int64 // stored bodies and their size on disk
	Complete      bool  // none is known to be missing
	// Applied is how far each group's log has been applied here, Commit how
	// far it is known to be committed.
	Applied, Commit map[uint32]uint64
}

// entriesBehind returns the number of entries that the node must still apply to reach commit.
func (h Replica) entriesBehind(commit map[uint32]uint64) (n uint64) {
	for g, index := range commit {
		n += index - min(index, h.Applied[g])
	}
	return n
}

// BackfillOptions configures Backfill.
type BackfillOptions struct {
	Nodes       Absences
	Node        int           // the node to stop
	Messages    int           // delivered meanwhile; 0: 10000
	Source      corpus.Source // of these
	Connections int           // that deliver them; 0: 16
	// Rate and the next two fields configure the steady delivery that measures write
	// latency. The default is 50 per second over 4 connections.
	Rate              float64
	SteadyConnections int
	SteadySource      corpus.Source // nil: text
	Quiet             time.Duration // length of the phases before and away; 0: 10 s
	Timeout           time.Duration // for being whole again; 0: 10 min
	Progress          func(Progress)
}

// Backfilled describes how a node caught up.
type Backfilled struct {
	Node     int   `json:"node"`
	Messages int64 `json:"messages"`     // delivered while it was away
	Raw      int64 `json:"raw_bytes"`    // of these
	Bodies   int64 `json:"bodies"`       // that it lacked when it was started
	Stored   int64 `json:"stored_bytes"` // size of these bodies on disk
	// Answers and Complete are the seconds from process start until the node first
	// answered, and until it had all data that existed at its start.
	Answers  float64 `json:"answers_seconds"`
	Complete float64 `json:"whole_seconds"`
	// Moving is the part of Complete in which bodies were transferred.
	Moving     float64 `json:"moving_seconds"`
	StoredMBps float64 `json:"stored_mbps"` // averaged over Complete
	RawMBps    float64 `json:"raw_mbps"`    // averaged over Complete
	MovingMBps float64 `json:"moving_mbps"` // stored bytes over Moving
	// Steady has the steady delivery's results by phase: before, away, backfill, after.
	Steady []Phase `json:"steady"`
	// P50, P99 and Max are the latencies during the backfill divided by those before it.
	P50 float64 `json:"p50_factor"`
	P99 float64 `json:"p99_factor"`
	Max float64 `json:"max_factor"`
	// Course has at most a thousand samples of the node's progress.
	Course []BackfillLook `json:"course"`
}

// BackfillLook is one sample of a node's progress after its start.
type BackfillLook struct {
	Seconds  float64 `json:"seconds"`
	Bodies   int64   `json:"bodies"`
	Bytes    int64   `json:"bytes"`
	Behind   uint64  `json:"entries_behind"` // unapplied entries committed before the node started
	Complete bool    `json:"whole"`
}

// The phases of a backfill.
const (
	phaseBefore   = "before"
	phaseFill     = "fill"
	phaseAway     = "away"
	phaseBackfill = "backfill"
	phaseAfter    = "after"
)

func (o *BackfillOptions) check(t *Target) error {
	if err := t.canDeliver(); err != nil {
		return err
	}
	if o.Nodes == nil {
		return badTarget("its nodes can't be stopped and started from here")
	}
	if len(t.Delivery.Addrs) < 3 {
		return badTarget("%d delivery addresses: a node can only be away from three or more, each with its own", len(t.Delivery.Addrs))
	}
	if o.Node < 0 || o.Node >= len(t.Delivery.Addrs) || o.Messages < 0 || o.Connections < 0 || o.Rate < 0 || o.SteadyConnections < 0 || o.Quiet < 0 || o.Timeout < 0 {
		return badTarget("node %d, %d messages, %d and %d connections, rate %g, %s, %s", o.Node, o.Messages, o.Connections, o.SteadyConnections, o.Rate, o.Quiet, o.Timeout)
	}
	o.Messages = cmp.Or(o.Messages, 10_000)
	o.Connections = cmp.Or(o.Connections, 16)
	o.Rate = cmp.Or(o.Rate, 50)
	o.SteadyConnections = cmp.Or(o.SteadyConnections, 4)
	if o.SteadySource == nil {
		o.SteadySource = corpus.New(corpus.Text, 1)
	}
	o.Quiet = cmp.Or(o.Quiet, 10*time.Second)
	o.Timeout = cmp.Or(o.Timeout, 10*time.Minute)
	return nil
}

// Backfill stops a node, delivers messages to the others, restarts the node and
// measures the time to catch up. A steady delivery measures the effect on the other
// nodes. The result counts the messages as operations and has the steady delivery's
// latency during the backfill.
func Backfill(ctx context.Context, t *Target, o BackfillOptions) (*Result, error) {
	if err := o.check(t); err != nil {
		return nil, err
	}
	f, err := newFeed(o.SteadySource, 0, 8<<20)
	if err != nil {
		return nil, err
	}
	b := &backfill{o: &o, r: &Result{Work: "backfill", Target: t.Name, Start: time.Now(), Connections: o.SteadyConnections, OfferedRate: o.Rate}}
	others := *t
	others.Delivery.Addrs = slices.Delete(slices.Clone(t.Delivery.Addrs), o.Node, o.Node+1)
	b.reportProgress(phaseBefore, 0)
	s, err := startSteady(ctx, &others, f, others.Delivery.Addrs, o.SteadyConnections, o.Rate, phaseBefore)
	if err != nil {
		return nil, err
	}
	sum, err := b.runPhases(ctx, &others, s)
	phases := s.stop()
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	sum.Steady = phases
	before, during := phaseNamed(phases, phaseBefore), phaseNamed(phases, phaseBackfill)
	sum.P50 = ratioOrZero(during.Latency.P50, before.Latency.P50)
	sum.P99 = ratioOrZero(during.Latency.P99, before.Latency.P99)
	sum.Max = ratioOrZero(during.Latency.Max, before.Latency.Max)
	b.r.Backfill, b.r.Latency = sum, during.Latency
	b.r.Ops, b.r.Bytes, b.r.Seconds = sum.Messages, sum.Raw, sum.Complete
	b.r.Rate, b.r.MBps = ratioOrZero(float64(sum.Messages), sum.Complete), sum.RawMBps
	for _, p := range phases {
		for k, n := range p.Errors {
			if b.r.Errors == nil {
				b.r.Errors = map[string]int64{}
			}
			b.r.Errors["steady "+p.Name+": "+k] += n
		}
	}
	if err := o.Nodes.Verify(ctx, o.Node); err != nil {
		return b.r, fmt.Errorf("the node says that it is whole: %w", err)
	}
	return b.r, nil
}

// ratioOrZero returns a/b, or 0 if b is 0.
func ratioOrZero(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

type backfill struct {
	o *BackfillOptions
	r *Result
}

func (b *backfill) reportProgress(phase string, done int64) {
	if b.o.Progress != nil {
		b.o.Progress(Progress{Work: "backfill: " + phase, Done: done, Seconds: time.Since(b.r.Start).Seconds()})
	}
}

func (b *backfill) runPhases(ctx context.Context, others *Target, s *steady) (*Backfilled, error) {
	o := b.o
	if !sleep(ctx, o.Quiet) {
		return nil, ctx.Err()
	}
	had, err := o.Nodes.Replica(ctx, o.Node)
	if err != nil {
		return nil, err
	}
	s.nextPhase(phaseFill)
	b.reportProgress(phaseFill, 0)
	if err := o.Nodes.Stop(ctx, o.Node); err != nil {
		return nil, fmt.Errorf("stopping the node: %w", err)
	}
	run := Options{Connections: o.Connections, Count: o.Messages, Progress: o.Progress}
	fill, err := Deliver(ctx, others, DeliverOptions{Options: run, Source: o.Source, PoolBytes: 64 << 20})
	if err != nil {
		return nil, err
	}
	if n := fill.Failed(); n > 0 {
		return nil, fmt.Errorf("%d of %d messages were refused while a node was away: %v", n, o.Messages, fill.Errors)
	}
	s.nextPhase(phaseAway)
	b.reportProgress(phaseAway, 0)
	if !sleep(ctx, o.Quiet) {
		return nil, ctx.Err()
	}
	other := (o.Node + 1) % len(others.Delivery.Addrs)
	if other >= o.Node {
		other++
	}
	there, err := o.Nodes.Replica(ctx, other)
	if err != nil {
		return nil, err
	}
	s.nextPhase(phaseBackfill)
	sum := &Backfilled{
		Node: o.Node, Messages: fill.Ops, Raw: fill.Bytes,
		Bodies: there.Bodies - had.Bodies, Stored: there.Bytes - had.Bytes,
	}
	if err := b.waitCaughtUp(ctx, there, had.Bytes, sum); err != nil {
		return nil, err
	}
	s.nextPhase(phaseAfter)
	b.reportProgress(phaseAfter, sum.Messages)
	if !sleep(ctx, o.Quiet/2) {
		return nil, ctx.Err()
	}
	return sum, nil
}

const maxCourse = 1000

// waitCaughtUp starts the node and waits until it reaches there, a peer's state just before
// the start.
func (b *backfill) waitCaughtUp(ctx context.Context, there Replica, had int64, sum *Backfilled) error {
	o := b.o
	began := time.Now()
	if err := o.Nodes.Start(ctx, o.Node); err != nil {
		return fmt.Errorf("starting the node: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	last := had    // at the previous sample
	first := began // time of the last sample without progress
	for {
		looked := time.Now()
		h, err := o.Nodes.Replica(ctx, o.Node)
		if err == nil {
			if sum.Answers == 0 {
				sum.Answers = looked.Sub(began).Seconds()
			}
			if h.Bytes <= had {
				first = looked
			}
			last = h.Bytes
			b.reportProgress(phaseBackfill, h.Bodies)
			behind := h.entriesBehind(there.Commit)
			if len(sum.Course) < maxCourse {
				sum.Course = append(sum.Course, BackfillLook{looked.Sub(began).Seconds(), h.Bodies, h.Bytes, behind, h.Complete})
			}
			if h.Complete && behind == 0 {
				now := time.Now()
				sum.Complete = now.Sub(began).Seconds()
				sum.Moving = now.Sub(first).Seconds()
				break
			}
		}
		if !sleep(ctx, 20*time.Millisecond) {
			if err == nil {
				err = fmt.Errorf("it lacks %d bytes of %d", there.Bytes-last, there.Bytes)
			}
			return fmt.Errorf("the node is not whole again: %w: %w", ctx.Err(), err)
		}
	}
	sum.StoredMBps = ratioOrZero(float64(sum.Stored)/1e6, sum.Complete)
	sum.MovingMBps = ratioOrZero(float64(sum.Stored)/1e6, sum.Moving)
	sum.RawMBps = ratioOrZero(float64(sum.Raw)/1e6, sum.Complete)
	return nil
}
