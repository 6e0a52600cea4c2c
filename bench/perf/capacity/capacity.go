// Package capacity measures what a large store costs a node, in two builds of altmail.
//
// For each size the previous build fills one node and is measured. The node is then
// upgraded in place and measured again, so both builds see the same store, and the disk
// holds at most two copies of it.
package capacity

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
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
	partErase   = "erase"
	partOffload = "offload"
)

var allParts = []string{partMemory, partErase, partOffload}

// minSize is the smallest store, in messages.
const minSize = 4 * erasedMessages

// Options configure Run. Only Dir, Parts and RTT are optional.
type Options struct {
	Altmail, Previous string   // the programs
	Dir               string   // where the scratch directory is made; empty: the system's
	Sizes             []int    // messages of each store, ascending
	Parts             []string // memory, erase, offload; empty: all
	Source            corpus.Source
	StoreNodes        int // of Garage: 1 or 3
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
	case slices.ContainsFunc(o.Parts, func(p string) bool { return !slices.Contains(allParts, p) }):
		return fmt.Errorf("%w: the parts are %q", load.ErrTarget, allParts)
	case min(o.Connections, o.Count, o.Rounds) < 1 || o.StoreNodes != 1 && o.StoreNodes != 3:
		return fmt.Errorf("%w: connections, count and rounds must be positive, and Garage has 1 or 3 nodes", load.ErrTarget)
	case o.hasPart(partOffload) && !hasLargeMessage(o.Source, o.Sizes[0]/minAccounts):
		return fmt.Errorf("%w: the messages are too short to be offloaded; give --size 0, or --parts memory,erase", load.ErrTarget)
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
	var err error
	for _, size := range o.Sizes {
		p := &Point{Messages: size, Nodes: 1}
		if err = r.addPoint(ctx, &o, p, (*store).compareBuilds); err != nil {
			break
		}
	}
	if err == nil && o.hasPart(partOffload) && !o.RTT.IsZero() {
		err = r.addPoint(ctx, &o, &Point{Messages: minSize, Nodes: 3, RTT: o.RTT.String()}, (*store).measureAtDistance)
	}
	if len(r.Points) == 0 {
		return nil, err
	}
	return r, err
}

// addPoint measures one store in a scratch directory, which it removes.
func (r *Result) addPoint(ctx context.Context, o *Options, p *Point, measure func(*store, context.Context) error) error {
	dir, err := os.MkdirTemp(o.Dir, "altmail-growth-")
	if err != nil {
		return err
	}
	p.Previous, p.Current = Figures{}, Figures{}
	s := &store{o: o, point: p, dir: dir, began: time.Now()}
	if err = measure(s, ctx); err != nil {
		err = fmt.Errorf("%d messages: %w", p.Messages, err)
		if s.cluster != nil {
			err = fmt.Errorf("%w\n%s", err, s.node().Log(10))
		}
	}
	if len(p.Previous)+len(p.Current) > 0 {
		r.Points = append(r.Points, p)
	}
	return errors.Join(err, s.stop(), os.RemoveAll(dir))
}

// compareBuilds fills one node and measures it with both builds.
func (s *store) compareBuilds(ctx context.Context) (err error) {
	launch := lab.Launch{Bin: s.o.Previous, Dir: filepath.Join(s.dir, "altmail"), Nodes: 1, MailGroups: 1, Plain: true, DefaultCache: true}
	if s.cluster, err = launch.Start(ctx); err != nil {
		return err
	}
	if err := s.fillAccounts(ctx); err != nil {
		return err
	}
	if err := s.measureMemoryAndErasure(ctx, s.point.Previous); err != nil {
		return err
	}
	if s.o.hasPart(partOffload) {
		if err := s.measureDiskAndJoin(ctx, s.point.Previous); err != nil {
			return err
		}
	}
	s.logStep("upgrading")
	s.cluster.Bin = s.o.Altmail
	if err := s.measureMemoryAndErasure(ctx, s.point.Current); err != nil {
		return err
	}
	if !s.o.hasPart(partOffload) {
		return nil
	}
	if err := s.offloadBodies(ctx); err != nil {
		return err
	}
	if err := s.measureDiskAndJoin(ctx, s.point.Current); err != nil {
		return err
	}
	return s.measureOutage(ctx)
}

// measureMemoryAndErasure restarts the node with the cluster's program and runs those parts.
func (s *store) measureMemoryAndErasure(ctx context.Context, f Figures) error {
	if err := s.node().Terminate(); err != nil {
		return err
	}
	if err := s.cluster.Serve(ctx, s.node()); err != nil {
		return err
	}
	if err := s.waitComplete(ctx, s.node()); err != nil {
		return err
	}
	if s.o.hasPart(partMemory) {
		if err := s.measureMemory(ctx, f); err != nil {
			return err
		}
	}
	if s.o.hasPart(partErase) {
		return s.measureErasure(ctx, f)
	}
	return nil
}

// measureAtDistance measures an outage of the store with three nodes that are apart.
func (s *store) measureAtDistance(ctx context.Context) error {
	c, err := lab.Launch{Bin: s.o.Altmail, Dir: filepath.Join(s.dir, "altmail"), Nodes: s.point.Nodes, RTT: s.o.RTT}.StartBenchmark(ctx)
	if err != nil {
		return err
	}
	s.cluster = c
	if err := s.fillAccounts(ctx); err != nil {
		return err
	}
	if err := s.attachBucket(ctx); err != nil {
		return err
	}
	return s.measureOutage(ctx)
}
