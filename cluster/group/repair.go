package group

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/snapshot"
)

var errBusy = errors.New("a copy of the state is under way already")

// Repair replaces this node's damaged state with another voter's and returns when that
// is done.
func (g *Group) Repair(ctx context.Context) error {
	g.raiseAlarm(Alarm{Kind: AlarmDamaged, Index: g.appliedIndex()})
	err := fmt.Errorf("group %s: repair: %w: there is no other voter", g.o.Group, cluster.ErrRefused)
	for _, m := range g.Configuration() {
		if !m.Voter || m.Node == g.o.Node {
			continue
		}
		// A copy is compared with its source's running digest before it is used.
		err = g.repairState(ctx, m.Node)
		if err == nil {
			return nil
		}
	}
	return err
}

// repairState replaces this node's state with that of a node in the majority, keeping log
// and vote. Meanwhile raft keeps storing entries, but none are applied. The new state
// is at or above the old applied index, and applying resumes from the log after the
// swap.
func (g *Group) repairState(ctx context.Context, source cluster.NodeID) (err error) {
	if !g.fetch.begin() {
		return errBusy
	}
	defer g.fetch.end()
	g.fetch.repairing.Store(true)
	defer g.fetch.repairing.Store(false)
	if r := g.raft.Load(); r != nil && r.State() == raft.Leader {
		if err := g.handOver(r, cluster.NodeID{}); err != nil {
			return fmt.Errorf("repair: the leadership can't be handed over: %w", err)
		}
	}
	g.fsm.pauseApply()
	defer func() {
		if rerr := g.fsm.resumeApply(); rerr != nil {
			err = errors.Join(err, rerr)
			g.stopFatally(rerr)
		}
	}()
	f, err := g.fetchFrom(ctx, source, g.appliedIndex())
	if err != nil {
		return err
	}
	return g.replaceState(ctx, f)
}

// logWait bounds how long the copy of a lost state waits for the log to reach it.
const logWait = 2 * time.Hour

// replaceState puts a fetched state in, while applying is paused.
func (g *Group) replaceState(ctx context.Context, f snapshot.Fetched) error {
	// The state must not get ahead of the log: a crash would leave a log that
	// ends below it.
	for g.store.Durable() < f.Index {
		if g.fetch.offered.Load() > g.store.Durable() {
			return g.replaceAll(f)
		}
		if !cluster.Sleep(ctx, g.o.Tuning.retryDelay()) {
			return errors.Join(ctx.Err(), f.Stage.Abort())
		}
	}
	if err := g.fsm.swapStaged(f.Stage); err != nil {
		g.stopFatally(fmt.Errorf("repair at %d: %w", f.Index, err))
		return err
	}
	g.applied.advance(f.Index, f.Term)
	g.confs.add(f.ConfigurationIndex, f.Configuration) // its entry may be among those skipped
	g.checks.forget()
	g.raiseAlarm(Alarm{Kind: AlarmRepaired, Index: f.Index})
	return nil
}

// replaceAll installs a fetched state and empties the log. It is used when no member
// has the entries between the end of this log and the state.
func (g *Group) replaceAll(f snapshot.Fetched) error {
	if err := g.installState(f); err != nil {
		return err
	}
	if index, _ := g.o.Machine.Applied(); index < f.Index {
		return fmt.Errorf("the log has reached %d meanwhile", f.Index)
	}
	g.checks.forget()
	return nil
}

// copyStateFrom replaces the local state with that of a node, which must have applied index.
func (g *Group) copyStateFrom(node cluster.NodeID, index uint64) error {
	f, err := g.fetchFrom(g.ctx, node, index)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(g.ctx, logWait)
	defer cancel()
	return g.replaceState(ctx, f)
}

// rebuildState fetches a replacement for a lost state from any member, retrying until it
// succeeds. Meanwhile this member votes and stores entries but serves no requests.
// Open has already reserved the fetch and paused applying.
func (g *Group) rebuildState() {
	defer g.fetch.end()
	defer g.fetch.repairing.Store(false)
	marker, _ := g.snaps.Newest()
	pause := g.o.Tuning.retryDelay()
	for {
		// Use the log's configuration, because the members in the marker's may all have
		// left.
		for _, m := range g.Configuration() {
			if m.Node == g.o.Node {
				continue
			}
			err := g.copyStateFrom(m.Node, marker.Index)
			if err == nil {
				g.lost.Store(false)
				g.rebaseOnMarker()
				if err := g.fsm.resumeApply(); err != nil {
					g.stopFatally(err)
				}
				return
			}
			if g.stopReason() != nil {
				return
			}
			g.o.Log.Warn("could not rebuild the lost state; retrying", "from", m.Node, "err", err)
		}
		if !cluster.Sleep(g.ctx, pause) {
			return
		}
		pause = min(2*pause, time.Minute)
	}
}

// ScrubLog rereads the whole log. Damage ends the process; at the next start the node
// rejoins the group as a new member.
func (g *Group) ScrubLog(ctx context.Context, rest func()) (entries int, err error) {
	return g.store.Scrub(ctx, rest)
}

// pauseApply makes the adapter take entries without applying them.
func (f *fsm) pauseApply() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.paused = true
	f.upTo = 0
}

// swapStaged puts the staged state in, between two batches.
func (f *fsm) swapStaged(s cluster.Stage) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.g.changeState(s.Install)
}

// resumeApply applies the entries that arrived during the pause, then ends the pause. It must not
// block raft's state machine goroutine, or the main loop would soon stop answering
// appends and votes.
func (f *fsm) resumeApply() error {
	have, _ := f.g.o.Machine.Applied()
	next := have + 1
	for {
		after, more, err := f.catchUp(next)
		if err != nil {
			return err
		}
		if !more {
			return nil
		}
		next = after
	}
}

// catchUp applies a batch of waiting entries starting at next, and ends the pause when
// none remain. It returns the index after the batch.
func (f *fsm) catchUp(next uint64) (after uint64, more bool, err error) {
	const chunk = 256
	f.mu.Lock()
	defer f.mu.Unlock()
	var logs []*raft.Log
	for ; next <= f.upTo && len(logs) < chunk; next++ {
		l := new(raft.Log)
		if err := f.g.store.GetLog(next, l); err != nil {
			return 0, false, fmt.Errorf("entry %d after a repair: %w", next, err)
		}
		if l.Type == raft.LogCommand || l.Type == raft.LogConfiguration {
			logs = append(logs, l)
		}
	}
	if len(logs) > 0 {
		if err := f.applyEntries(logs, nil); err != nil {
			return 0, false, err
		}
	}
	f.paused = next <= f.upTo
	return next, f.paused, nil
}
