package group

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// takeOver prepares a new leader to serve: it first applies an epoch entry of its own term (R7).
// Only then is IsLeader true. It returns on success or when the leadership ends.
func (g *Group) takeOver(r *raft.Raft) {
	term := r.CurrentTerm()
	stillLeads := func() bool {
		return g.ctx.Err() == nil && g.raft.Load() == r && r.State() == raft.Leader && r.CurrentTerm() == term
	}
	pause := 5 * time.Millisecond
	for stillLeads() {
		err := g.logTermStart(r, term)
		if err == nil {
			g.leadTerm.Store(term)
			if !stillLeads() {
				g.leadTerm.CompareAndSwap(term, 0)
			}
			g.notices.wakePusher()
			g.signalLeaderChange()
			if g.checks.readOnly.Load() {
				g.checkNow()
			}
			return
		}
		if g.fetch.repairing.Load() {
			// This node cannot apply an epoch entry until its state is rebuilt.
			if err := g.handOver(r, cluster.NodeID{}); err != nil {
				g.o.Log.Warn("could not transfer leadership while this node's state is being replaced", "err", err)
			}
		}
		g.o.Log.Debug("epoch not yet logged", "term", term, "err", err)
		if !cluster.Sleep(g.ctx, pause) {
			return
		}
		pause = min(2*pause, 200*time.Millisecond)
	}
}

// handOver transfers the leadership to a voter, or for the zero id to the most
// up-to-date one.
func (g *Group) handOver(r *raft.Raft, to cluster.NodeID) error {
	s, err := g.chooseSuccessor(g.ctx, r, to)
	if err != nil {
		return err
	}
	return g.transferLeadership(r, s, func(f raft.Future) error { return g.awaitApply(r, f) })
}

// logTermStart logs the first entry of a leader's term.
func (g *Group) logTermStart(r *raft.Raft, term uint64) error {
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.CallWait)
	defer cancel()
	start := time.Now()
	if err := g.confirmLeadership(ctx, r, term); err != nil {
		return fmt.Errorf("epoch: %w", err)
	}
	if !g.clockAgreed(0, start) {
		// The voters that confirmed the term may not be those whose clocks agree.
		lctx, cancel := context.WithTimeout(ctx, g.o.Tuning.CallWait/2)
		g.pollStatus(lctx)
		cancel()
	}
	g.clock.beginLeadership(g.o.Machine.Time(), g.clockAgreed(0, start))
	buf := appendEntry(nil, &cluster.Entry{Kind: cluster.KindEpoch})
	_, err := g.commitInternalEntry(r, buf)
	return err
}

// watchDisk ends the process when the log's disk hangs for too long.
func (g *Group) watchDisk() {
	limit := g.o.Tuning.ExitAfter
	h := hang{seen: time.Now()}
	for {
		select {
		case <-g.ctx.Done():
			return
		case <-cluster.Tick(max(limit/20, time.Millisecond)):
			if g.o.Space.Waited() > 0 {
				h.since = time.Now() // a restart would not make space
			}
			hung := h.measureHang(time.Now(), g.store.Busy(), limit)
			if hung > limit {
				hung = hung.Round(time.Millisecond)
				g.stopFatally(fmt.Errorf("a write to the Raft log has not finished after %s: check the disk", hung))
				return
			}
		}
	}
}

// hang measures how long a disk has hung, excluding time in which the process was
// suspended (for example by a VM migration) during a write.
type hang struct {
	seen  time.Time // time of the last check
	since time.Time // first check after a suspension
}

// measureHang returns how much of the disk's busy time counts as a hang. It must be called
// many times per limit.
func (h *hang) measureHang(now time.Time, busy, limit time.Duration) time.Duration {
	if now.Sub(h.seen) > limit/2 {
		h.since = now
	}
	h.seen = now
	return min(busy, now.Sub(h.since))
}

// Alarm is something an operator should know.
type Alarm struct {
	Kind   AlarmKind
	Group  cluster.GroupID
	Index  uint64 // of the digest check, if it is about one
	Detail string // what was measured, or empty
}

// AlarmKind says what an Alarm is about.
type AlarmKind string

// These are the kinds of alarm.
const (
	AlarmClock      AlarmKind = "clock"            // this node's clock is far from the majority's
	AlarmSick       AlarmKind = "sick"             // this leader is much slower than another would be
	AlarmDiverged   AlarmKind = "state-differs"    // this node's state differs from the majority's
	AlarmNoMajority AlarmKind = "no-common-state"  // no value of the digest has a majority: read-only
	AlarmDamaged    AlarmKind = "state-damaged"    // this node's stored state is corrupt
	AlarmLogLost    AlarmKind = "log-damaged"      // the log was lost or damaged: this node enters the group anew
	AlarmRepaired   AlarmKind = "state-repaired"   // the state was replaced by a majority node's
	AlarmRemoved    AlarmKind = "removed"          // this node is not a member any more
	AlarmInstalled  AlarmKind = "state-installed"  // the node was too far behind and received a full state
	AlarmFetch      AlarmKind = "state-not-copied" // a copy of the state failed and is tried again
	AlarmRolledBack AlarmKind = "rolled-back"      // this node lost entries that it had acknowledged
	AlarmCaughtUp   AlarmKind = "caught-up"        // a rolled-back or copied node holds everything again
	AlarmForked     AlarmKind = "history-forked"   // another member has committed a different history
)

// alarmTexts are the log messages of the alarms.
var alarmTexts = map[AlarmKind]string{
	AlarmClock:      "this node's clock differs from the other nodes' clocks, so it hands over leadership: check time synchronization",
	AlarmSick:       "this node is much slower than another leader would be, so it hands over leadership: see altmail cluster status",
	AlarmDiverged:   "this node's state differs from the majority's and will be replaced",
	AlarmNoMajority: "no majority of the nodes has the same state; changes are refused: run altmail check on each node",
	AlarmDamaged:    "this node's state is damaged and will be copied from another node",
	AlarmRepaired:   "this node's state was replaced by a copy from another node",
	AlarmRemoved:    "this node was removed from the group",
	AlarmInstalled:  "this node was far behind and has copied the state from another node",
	AlarmFetch:      "could not copy the state from another node; retrying",
	AlarmRolledBack: "the data directory is older than what this node had acknowledged: it does not vote or lead until it has caught up; start all other nodes",
	AlarmCaughtUp:   "this node has caught up and votes again",
	AlarmForked:     "another node holds a different history, and both are kept: wipe nothing, see altmail cluster status",
}

func (g *Group) raiseAlarm(a Alarm) {
	a.Group = g.o.Group
	log := g.o.Log
	if a.Detail != "" {
		log = log.With("measured", a.Detail)
	}
	log.Warn(cmp.Or(alarmTexts[a.Kind], "alarm"), "alarm", string(a.Kind), "index", a.Index)
	if g.o.Alarm != nil {
		g.o.Alarm(a)
	}
}
