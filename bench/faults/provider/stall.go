package provider

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/bench/lab"
)

const (
	// MaxStall is the usual Options.MaxStall. By then the node has turned its clients away (P12).
	MaxStall = 30 * time.Second
	// stallPoll is the time between two readings of the nodes' indexes.
	stallPoll = 2 * time.Second
)

// stallWatch finds a node that applies nothing for a long time, although the others have committed
// more. The waits of a run are too patient to notice that, but the node's clients do.
type stallWatch struct {
	limit time.Duration

	mu    sync.Mutex
	nodes []*lab.Node // all that have ever run
	sick  *lab.Node   // may stall
	err   error       // about the first stall
}

// replica is one group at one node.
type replica struct {
	node  *lab.Node
	group string // the labels of its metrics
}

// indexes is a replica's progress in the log.
type indexes struct{ commit, applied float64 }

// lag says since when a replica has been behind without applying anything.
type lag struct {
	applied float64
	since   time.Time
}

func (w *stallWatch) addNode(n *lab.Node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes = append(w.nodes, n)
}

// excuseNode lets one node stall, or none if n is nil.
func (w *stallWatch) excuseNode(n *lab.Node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sick = n
}

// checkStalls returns an error if a node has stalled.
func (w *stallWatch) checkStalls() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

func (w *stallWatch) listWatched() []*lab.Node {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(w.nodes), func(n *lab.Node) bool { return n == w.sick || !n.Up() })
}

// watchNodes runs until ctx ends or a node stalls. It then saves the goroutines of all nodes.
func (w *stallWatch) watchNodes(ctx context.Context) {
	var lags map[replica]lag
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(stallPoll):
		}
		lags = updateLags(lags, readIndexes(ctx, w.listWatched()), time.Now())
		for r, l := range lags {
			if time.Since(l.since) > w.limit {
				w.recordStall(ctx, r, l)
				return
			}
		}
	}
}

func (w *stallWatch) recordStall(ctx context.Context, r replica, l lag) {
	const file = "stalled-goroutines.txt"
	errs := []error{fmt.Errorf("%s %s has applied nothing after entry %.0f since %s; see %s beside each node's log",
		r.node.Name, r.group, l.applied, l.since.Format(time.TimeOnly), file)}
	for _, n := range w.listWatched() {
		errs = append(errs, n.SaveProfile(ctx, "goroutine?debug=2", filepath.Join(filepath.Dir(n.Config), file)))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.err = errors.Join(errs...)
}

// readIndexes leaves out the nodes that do not answer. They are starting, or have just been killed.
func readIndexes(ctx context.Context, nodes []*lab.Node) map[replica]indexes {
	all := map[replica]indexes{}
	for _, n := range nodes {
		metrics, err := n.ReadMetrics(ctx)
		if err != nil {
			continue
		}
		for name, applied := range metrics {
			if group, ok := strings.CutPrefix(name, "altmail_raft_applied_index"); ok {
				all[replica{n, group}] = indexes{metrics["altmail_raft_commit_index"+group], applied}
			}
		}
	}
	return all
}

// updateLags returns the replicas that are behind the highest commit index of their group.
func updateLags(former map[replica]lag, current map[replica]indexes, now time.Time) map[replica]lag {
	committed := map[string]float64{}
	for r, at := range current {
		committed[r.group] = max(committed[r.group], at.commit)
	}
	lags := map[replica]lag{}
	for r, at := range current {
		if at.applied >= committed[r.group] {
			continue
		}
		l, ok := former[r]
		if !ok || l.applied != at.applied {
			l = lag{at.applied, now}
		}
		lags[r] = l
	}
	return lags
}
