package group

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/snapshot"
)

// applied is the state machine's result for one entry. On the leader, raft passes it
// to the proposal's future.
type applied struct {
	res cluster.Result
	err error
}

var errPaused = errors.New("the state is being replaced")

// fsm is the thin adapter between raft and the machine. Raft's state machine
// goroutine calls it; the repair takes mu to swap the state under it.
type fsm struct {
	g        *Group
	applying cluster.Stopwatch

	mu      sync.Mutex
	paused  bool   // entries are not applied: they are read from the log later
	upTo    uint64 // the newest entry received during the pause
	entries []cluster.Entry
	// singlyUpTo is the end of the log at the start. Up to there each entry is a batch of its
	// own, so a node that a batch has stopped finds the entry at its next start.
	singlyUpTo uint64
}

// Apply is not used: raft finds ApplyBatch.
func (f *fsm) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch executes committed entries: one machine batch for all of them.
func (f *fsm) ApplyBatch(logs []*raft.Log) []any {
	out := make([]applied, len(logs))
	resp := make([]any, len(logs))
	for i := range out {
		resp[i] = &out[i]
	}
	if err := f.g.waitCommitted(logs[len(logs)-1].Index); err != nil {
		for i := range out {
			out[i].err = err
		}
		return resp // the store has ended the group
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.paused {
		for i := range out {
			out[i].err = errPaused
		}
		f.upTo = logs[len(logs)-1].Index
		return resp
	}
	if err := f.applyEntries(logs, out); err != nil {
		for i := range out {
			out[i] = applied{err: err}
		}
		f.g.stopFatally(err)
	}
	return resp
}

// applyEntries executes the entries above the applied index. It skips the others, which were
// applied before a restart or are part of an installed state. out may be nil.
func (f *fsm) applyEntries(logs []*raft.Log, out []applied) error {
	if err := f.g.failure(); err != nil {
		return err
	}
	for len(logs) > 0 {
		n := len(logs)
		if logs[0].Index <= f.singlyUpTo {
			n = 1
		}
		if err := f.applyBatch(logs[:n], out); err != nil {
			return f.g.explainFailure(logs[:n], err)
		}
		logs = logs[n:]
		if out != nil {
			out = out[n:]
		}
	}
	return nil
}

// applyBatch executes entries as one batch of the machine.
func (f *fsm) applyBatch(logs []*raft.Log, out []applied) error {
	return f.g.changeState(func() error { return f.executeBatch(logs, out) })
}

// changeState calls a function that changes the state, and returns its panic as an error. The
// caller stops the group after any error. A repair changes the state on the goroutine of an
// operator's request, whose boundary would otherwise swallow the panic. A panic in apply must stop
// the node (R26).
func (g *Group) changeState(change func() error) (err error) {
	caught := boundary.Catch(func() { err = change() })
	if caught == nil {
		return err
	}
	g.o.Log.Error("a panic interrupted a change of the state", "cause", caught.Cause, "stack", caught.Stack)
	return errors.New(caught.Cause)
}

// executeBatch passes the entries above the applied index to the machine, and then wakes those
// who wait for them.
func (f *fsm) executeBatch(logs []*raft.Log, out []applied) error {
	g := f.g
	have, haveTerm := g.o.Machine.Applied()
	skip := 0
	for skip < len(logs) && logs[skip].Index <= have {
		if out != nil {
			out[skip].res.Skipped = true
		}
		skip++
	}
	// A state that came with an install is ahead of raft's configurations.
	for _, l := range logs {
		if l.Type == raft.LogConfiguration {
			g.recordConfiguration(l.Index, raft.DecodeConfiguration(l.Data))
		}
	}
	logs = logs[skip:]
	if len(logs) == 0 {
		return nil
	}

	f.entries = f.entries[:0]
	for _, l := range logs {
		e, err := entryOf(l)
		if err != nil {
			return err
		}
		f.entries = append(f.entries, e)
	}
	f.applying.Start()
	results, err := g.o.Machine.Apply(f.entries)
	f.applying.Stop(len(f.entries))
	if err != nil {
		return err
	}
	if len(results) != len(f.entries) {
		return fmt.Errorf("%d results for %d entries", len(results), len(f.entries))
	}
	for i := range results {
		if out != nil {
			out[skip+i].res = results[i]
		}
		if f.entries[i].Kind == cluster.KindCheck && len(results[i].Value) == len(cluster.Digest{}) {
			g.checks.store(f.entries[i].Index, cluster.Digest(results[i].Value))
		}
	}

	last := &f.entries[len(f.entries)-1]
	index, term := last.Index, last.Term
	g.histories.recordApplied(position{haveTerm, have}, f.entries)
	g.clock.observeEntryTime(g.o.Machine.Time(), term == g.term())
	g.forwarder.recordResults(f.entries, results)
	clear(f.entries)
	g.applied.advance(index, term)
	if g.leadTerm.Load() != 0 {
		g.notices.wakePusher()
	}
	g.stats.applied.Add(uint64(len(logs)))
	return nil
}

// recordConfiguration records an applied configuration. A member that is absent from it counts
// as removed only if an earlier one included it, because a joining member replays
// configurations that predate it.
func (g *Group) recordConfiguration(index uint64, c raft.Configuration) {
	g.confs.add(index, c)
	isMember := slices.ContainsFunc(c.Servers, func(s raft.Server) bool { return s.ID == g.self })
	wasMember := g.included.Swap(isMember)
	if wasMember && !isMember {
		g.raiseAlarm(Alarm{Kind: AlarmRemoved, Index: index})
	}
}

// Snapshot begins a marker: the state needs no copy.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.paused {
		return nil, errPaused
	}
	if err := f.g.failure(); err != nil {
		return nil, err
	}
	return markerSnapshot{f.g}, nil
}

// Restore is never called: raft gets no InstallSnapshot and restores nothing
// at a start.
func (f *fsm) Restore(r io.ReadCloser) error {
	return errors.Join(errors.New("installs do not go through raft"), r.Close())
}

// markerSnapshot is what raft takes for a snapshot. It makes one marker.
type markerSnapshot struct{ g *Group }

// Persist makes the state durable up to the marker before it completes the marker,
// because raft then deletes the log entries below it.
func (m markerSnapshot) Persist(sink raft.SnapshotSink) error {
	k, ok := sink.(*snapshot.Sink)
	if !ok {
		return fmt.Errorf("a marker of another store")
	}
	index, _, err := m.g.syncMachine()
	if err != nil {
		return err
	}
	if index < k.Index() {
		return fmt.Errorf("marker at %d above the durable state at %d", k.Index(), index)
	}
	if err := k.Close(); err != nil {
		return err
	}
	m.g.rebaseOnMarker()
	return nil
}

func (markerSnapshot) Release() {}

// configurations are the newest applied configurations, by the index of their
// entry: a fetched state needs the one it was made under.
type configurations struct {
	mu   sync.Mutex
	list []indexedConf
}

type indexedConf struct {
	index uint64
	conf  raft.Configuration
}

const keepConfs = 16

func (c *configurations) add(index uint64, conf raft.Configuration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := len(c.list); n > 0 && c.list[n-1].index >= index {
		return
	}
	c.list = append(c.list, indexedConf{index, conf})
	if len(c.list) > keepConfs {
		c.list = append(c.list[:0], c.list[1:]...)
	}
}

// at returns the newest configuration at or below index.
func (c *configurations) at(index uint64) (raft.Configuration, uint64, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := len(c.list) - 1; i >= 0; i-- {
		if c.list[i].index <= index {
			isKnown := len(c.list[i].conf.Servers) > 0 // see Rejoin
			return c.list[i].conf, c.list[i].index, isKnown
		}
	}
	return raft.Configuration{}, 0, false
}

func (c *configurations) reset(index uint64, conf raft.Configuration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.list = []indexedConf{{index, conf}}
}

// base is the newest marker: everything at or below it is committed and in the
// state of this node.
type base struct{ index, term uint64 }
