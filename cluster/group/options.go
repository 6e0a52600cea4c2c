package group

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/host/diskfull"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/logstore"
)

// Options configure Open.
type Options struct {
	Group cluster.GroupID
	Node  cluster.NodeID
	// Incarnation numbers this node's membership in the group; with Node it is
	// the raft server id.
	Incarnation uint32
	// Dir is the group's directory, made if it is not there. The log is a plain
	// file in it; the markers go through FS.
	Dir string
	FS  vfs.FS // nil means the disk
	// Create makes a new member: without it a missing log is an error, because
	// a member that lost its log must come back under a new incarnation.
	Create bool
	// Bootstrap, with Create, makes this node the only voter of a new group.
	Bootstrap bool
	// Copied says that Dir is a copy and may lack entries that this member has
	// acknowledged. CaughtUp, if set, is called when that is ruled out.
	Copied   bool
	CaughtUp func()

	// Machine is the replicated state. The group does not close it.
	Machine cluster.Machine
	Gate    cluster.Gate
	Stream  raft.StreamLayer
	Router  *Router
	Keys    logstore.Keys
	// Journal stores the entries of all groups of the node with one sync.
	Journal *journal.Journal
	// Space, if set, makes the writes of the log and the markers wait while the disk is
	// full. Full, if set, reports that this node cannot store bodies; it then does not
	// stay leader.
	Space *diskfull.Waiter
	Full  func() bool
	Log   *slog.Logger
	// Fatal is called once with a failure after which the process must exit. The group
	// serves no further requests. Fatal must not call back into the group.
	Fatal func(error)
	// Alarm, if set, receives events for the operator. It must not block.
	Alarm func(Alarm)
	// Wall is the clock; nil means time.Now.
	Wall func() time.Time

	Tuning Tuning

	// LogFault is the fault hook of the log store, for tests.
	LogFault func(logstore.Op) error
	// NoSync skips the fsyncs of the log, for tests that do not need them.
	NoSync bool

	// test is set by tests of this package only.
	test testSwitches
}

// testSwitches let tests disable guards, to show why each is needed, and intercept
// requests and installs.
type testSwitches struct {
	fastHeartbeats bool // breaks the rule that heartbeats go through the main loop (G1)
	looseCommit    bool // without the cap on the commit index
	quiet          bool // without the push of commit notices
	noLineage      bool // breaks the rule that a rolled-back member does not vote (G13)
	unpaired       bool // does not call the leader as one of a pair, like a suspect member
	early          early
	onAppend       func(target raft.ServerAddress, req *raft.AppendEntriesRequest) error
	onAttempt      func(raft.ServerID) // an append, or its repetition, goes to the network
	onInstall      func(step string) error
	onStart        func(*Group) // called after raft starts, before the group records the instance
	onForward      func() error // fails a forward in place of the network
}

// Tuning holds the times and sizes of a group. Zero selects the default, which each
// comment gives in parentheses.
type Tuning struct {
	Heartbeat time.Duration // leader silence that starts an election (600 ms)
	Election  time.Duration // election timeout of a candidate (600 ms)
	Lease     time.Duration // a leader without a majority for so long steps down (1.8 s)
	Commit    time.Duration // idle followers get an empty append every 1-2 times this (2 s)

	GateWait   time.Duration // how long an append may wait for bodies (5 s)
	CallWait   time.Duration // one call between nodes (2 s)
	CheckEvery time.Duration // between digest checks (60 s, or 1/16 of EraseWithin); negative: never
	Health     time.Duration // between polls of the other members (2 s)
	SyncEvery  time.Duration // between syncs of an idle machine (10 s)
	Upkeep     time.Duration // between checks of the log's length and age (60 s, or 1/32 of EraseWithin)

	SnapshotEvery     time.Duration // maximum time between markers (24 h, or 1/8 of EraseWithin)
	SnapshotThreshold uint64        // entries after which a marker is due (20 000)
	// TrailingMax is how many entries stay behind a marker at most (200 000),
	// unless they are older than 3/8 of EraseWithin.
	TrailingMax uint64
	// TrailingBytes is how much log stays behind a marker at most for members
	// that have not applied it (64 MiB; the file has about twice that).
	TrailingBytes int64
	EraseWithin   time.Duration // 7 days
	// CompactEvery is how often the log file is rewritten (1/8 of EraseWithin).
	CompactEvery time.Duration

	// ProposeBytes and ProposeCount bound the proposals under way (16 MiB, 2048).
	ProposeBytes int64
	ProposeCount int64
	// ClockSlack is how far this node's clock may be from the majority's (30 s).
	ClockSlack time.Duration
	// Probe is the interval in which the nodes are measured and compared (600 ms).
	Probe time.Duration
	// ExitAfter is how long a write to the log may hang (20 s).
	ExitAfter time.Duration

	ForwardWindow int // forwards under way at once, at a short distance (4)
	MaxAppend     int // entries per append and per group commit (256)
	SessionIdle   time.Duration
	SessionLinger time.Duration
}

func setDefault[T comparable](v *T, d T) {
	var zero T
	if *v == zero {
		*v = d
	}
}

func (t *Tuning) setDefaults() {
	setDefault(&t.Heartbeat, 2*cluster.Beat)
	setDefault(&t.Election, t.Heartbeat)
	setDefault(&t.Lease, 3*t.Heartbeat)
	setDefault(&t.Commit, 2*time.Second)
	setDefault(&t.GateWait, 5*time.Second)
	setDefault(&t.CallWait, cluster.CallTimeout)
	setDefault(&t.Health, 2*time.Second)
	setDefault(&t.SyncEvery, 10*time.Second)
	setDefault(&t.SnapshotThreshold, 20_000)
	setDefault(&t.TrailingMax, 200_000)
	setDefault(&t.TrailingBytes, 64<<20)
	setDefault(&t.EraseWithin, 7*24*time.Hour)
	// In an idle group, the last entry can be deleted only after a check entry follows
	// it.
	setDefault(&t.CheckEvery, min(time.Minute, t.EraseWithin/16))
	setDefault(&t.SnapshotEvery, min(24*time.Hour, t.EraseWithin/8))
	setDefault(&t.Upkeep, min(time.Minute, t.EraseWithin/32))
	setDefault(&t.CompactEvery, t.EraseWithin/8)
	setDefault(&t.ProposeBytes, 16<<20)
	setDefault(&t.ProposeCount, 2048)
	setDefault(&t.ClockSlack, 30*time.Second)
	setDefault(&t.Probe, 2*cluster.Beat)
	setDefault(&t.ExitAfter, 20*time.Second)
	setDefault(&t.ForwardWindow, 4)
	setDefault(&t.MaxAppend, 256)
}

// retryDelay returns the pause before a repair or a digest check looks again.
func (t *Tuning) retryDelay() time.Duration { return min(t.Commit, 250*time.Millisecond) }

func (o *Options) check() error {
	if o.Stream == nil || o.Router == nil || o.Fatal == nil {
		return fmt.Errorf("group %s: incomplete options", o.Group)
	}
	return o.checkLocal()
}

// checkLocal validates the options for offline operations.
func (o *Options) checkLocal() error {
	switch {
	case o.Node.IsZero():
		return fmt.Errorf("group %s: no node id", o.Group)
	case o.Machine == nil || o.Gate == nil || o.Keys == nil || o.Journal == nil:
		return fmt.Errorf("group %s: incomplete options", o.Group)
	case o.Bootstrap && !o.Create:
		return fmt.Errorf("group %s: bootstrap of a group that is not new", o.Group)
	}
	if o.FS == nil {
		o.FS = disk.System
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Wall == nil {
		o.Wall = time.Now
	}
	o.Log = o.Log.With("group", uint32(o.Group))
	o.Tuning.setDefaults()
	return nil
}

// minTrailing entries stay in the log unless they are too old: a brief absence
// needs no install.
const minTrailing = 64

func (o *Options) raftConfig(log *slog.Logger) *raft.Config {
	t := o.Tuning
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(ServerName(o.Node, o.Incarnation))
	c.HeartbeatTimeout = t.Heartbeat
	c.ElectionTimeout = t.Election
	c.LeaderLeaseTimeout = min(t.Lease, t.Heartbeat) // see reloadConfig
	c.CommitTimeout = t.Commit
	c.MaxAppendEntries = t.MaxAppend
	c.BatchApplyCh = true
	c.ShutdownOnRemove = false
	c.TrailingLogs = max(t.TrailingMax, minTrailing)
	c.SnapshotThreshold = t.SnapshotThreshold
	c.SnapshotInterval = t.Upkeep
	// The state is on the disk and owns its applied index (G7).
	c.NoSnapshotRestoreOnStart = true
	c.PreVoteDisabled = false
	c.NoLegacyTelemetry = true
	c.Logger = newRaftLog(log)
	return c
}
