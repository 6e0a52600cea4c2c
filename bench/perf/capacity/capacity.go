// Package capacity measures how the costs of a node grow with its store. For each size it
// fills one node and then measures the selected parts.
package capacity

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/garage"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
)

// The parts of a run.
const (
	partMemory  = "memory"
	partRestart = "restart"
	partErase   = "erase"
	partOffload = "offload"
)

var allParts = []string{partMemory, partRestart, partErase, partOffload}

// minSize is the smallest store, in messages.
const minSize = 4 * erasedMessages

// Options configure Run. Only Dir, Accounts, Parts and RTT are optional.
type Options struct {
	Altmail    string   // the program
	Dir        string   // where the scratch directory is made; empty: the system's
	Sizes      []int    // messages of each store, ascending
	Accounts   int      // the least number of accounts that share a store
	Parts      []string // of memory, restart, erase and offload; empty means all
	Source     corpus.Source
	StoreNodes int // of Garage: 1 or 3
	// RTT, if set, adds a small cluster of three nodes that far apart to the part offload.
	RTT lab.RTT
	// Each delivery rate is the median of Rounds runs, of Count messages over Connections.
	Connections, Count, Rounds int

	Command string    // for the report
	Log     io.Writer // gets one line for each step
}

func (o *Options) hasPart(name string) bool {
	return len(o.Parts) == 0 || slices.Contains(o.Parts, name)
}

func (o *Options) check() error {
	switch {
	case len(o.Sizes) == 0 || o.Sizes[0] < minSize || !slices.IsSorted(o.Sizes):
		return fmt.Errorf("%w: the sizes must ascend from at least %d messages", load.ErrTarget, minSize)
	case o.Accounts > o.Sizes[0]:
		return fmt.Errorf("%w: a store needs at least as many messages as accounts", load.ErrTarget)
	case slices.ContainsFunc(o.Parts, func(p string) bool { return !slices.Contains(allParts, p) }):
		return fmt.Errorf("%w: the parts are %q", load.ErrTarget, allParts)
	case min(o.Connections, o.Count, o.Rounds) < 1 || (o.StoreNodes != 1 && o.StoreNodes != 3):
		return fmt.Errorf("%w: connections, count and rounds must be positive, and Garage has 1 or 3 nodes", load.ErrTarget)
	case o.hasPart(partOffload) && !hasLargeMessage(o.Source, o.Sizes[0]/minAccounts):
		return fmt.Errorf("%w: the messages are too short to be offloaded; give --size 0, or --parts memory,restart,erase", load.ErrTarget)
	case o.hasPart(partOffload):
		_, err := garage.Find()
		return err
	}
	return nil
}

// hasLargeMessage reports whether one of the first n messages is likely to stay above
// the smallest offloaded size when it is compressed.
func hasLargeMessage(src corpus.Source, n int) bool {
	for i := range min(n, accountMessages/2, cmp.Or(src.Len(), n)) {
		if len(src.Message(i)) >= 32<<10 {
			return true
		}
	}
	return false
}

// Run measures each size in turn. After an error it also returns the figures so far, if
// there are any. Invalid options give load.ErrTarget.
func Run(ctx context.Context, o Options) (*Result, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	r := &Result{Date: time.Now(), Command: o.Command}
	err := r.addPoints(ctx, &o)
	if len(r.Points) == 0 {
		return nil, err
	}
	return r, err
}

// addPoints measures all stores, and stops at the first error.
func (r *Result) addPoints(ctx context.Context, o *Options) error {
	for _, size := range o.Sizes {
		p := &Point{Messages: size, Nodes: 1}
		if err := r.addPoint(ctx, o, p, lab.Launch.Start, (*store).measureParts); err != nil {
			return err
		}
	}
	if !o.hasPart(partOffload) || o.RTT.IsZero() {
		return nil
	}
	p := &Point{Messages: max(minSize, o.Accounts), Nodes: 3, RTT: o.RTT.String()}
	return r.addPoint(ctx, o, p, lab.Launch.StartBenchmark, (*store).measureAtDistance)
}

// addPoint measures one store in a scratch directory.
func (r *Result) addPoint(ctx context.Context, o *Options, p *Point, start lab.Starter, measure func(*store, context.Context) error) error {
	launch := lab.Launch{
		Bin:          o.Altmail,
		Dir:          o.Dir,
		Nodes:        p.Nodes,
		MailGroups:   1,
		Plain:        true,
		DefaultCache: true,
		Patience:     stepTime,
	}
	if p.Nodes > 1 {
		launch.RTT = o.RTT
	}
	p.Figures = Figures{}
	err := launch.RunInScratch(ctx, start, func(c *lab.Cluster) error {
		s := &store{o: o, point: p, cluster: c, began: time.Now()}
		return errors.Join(measure(s, ctx), s.stopGarage())
	})
	if len(p.Figures) > 0 {
		r.Points = append(r.Points, p)
	}
	if err != nil {
		return fmt.Errorf("%d messages: %w", p.Messages, err)
	}
	return nil
}

// measureParts fills one node, restarts it and measures the selected parts.
func (s *store) measureParts(ctx context.Context) error {
	if err := s.fillAccounts(ctx); err != nil {
		return err
	}
	// The restart drops the memory that only the filling needed.
	if err := s.node().Terminate(); err != nil {
		return err
	}
	if err := s.cluster.Serve(ctx, s.node()); err != nil {
		return err
	}
	if err := s.cluster.WaitComplete(ctx, s.node()); err != nil {
		return err
	}
	measures := map[string]func(context.Context) error{
		partMemory:  s.measureMemory,
		partRestart: s.measureRestart,
		partErase:   s.measureErasure,
		partOffload: s.measureOffload,
	}
	for _, part := range allParts {
		if !s.o.hasPart(part) {
			continue
		}
		if err := measures[part](ctx); err != nil {
			return fmt.Errorf("part %s: %w", part, err)
		}
	}
	return nil
}

// measureRestart measures the time from kill -9 until the node has answered a login and a SELECT.
func (s *store) measureRestart(ctx context.Context) error {
	s.logStep("killing and restarting")
	var seconds []float64
	for range s.o.Rounds {
		began := time.Now()
		if err := s.node().Kill(); err != nil {
			return err
		}
		if err := s.cluster.StartNode(ctx, s.node()); err != nil {
			return err
		}
		var refusal error
		err := s.cluster.WaitFor(ctx, "a SELECT", 10*time.Millisecond, func() (bool, error) {
			refusal = s.runCommands(0, "SELECT INBOX")
			return refusal == nil, nil
		})
		if err != nil {
			return errors.Join(err, refusal)
		}
		seconds = append(seconds, time.Since(began).Seconds())
	}
	s.point.Figures[restartTime] = median(seconds)
	return s.cluster.WaitComplete(ctx, s.node())
}

// measureAtDistance measures an outage of the store with three nodes that are apart.
func (s *store) measureAtDistance(ctx context.Context) error {
	if err := s.fillAccounts(ctx); err != nil {
		return err
	}
	if err := s.attachBucket(ctx); err != nil {
		return err
	}
	return s.measureOutage(ctx)
}
