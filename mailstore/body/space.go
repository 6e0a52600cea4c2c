package body

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
)

const (
	usageFresh   = time.Second      // how long a measurement of the disk holds
	refusalFresh = 5 * time.Second  // how long a write that lacked space counts
	reportFresh  = time.Minute      // how long a member's report holds
	reportEvery  = 10 * time.Second // how often members are asked when idle
)

// space tracks the free disk space of this node and of the other members, because full disks stop
// new bodies (R10). There are three classes of writes: new bodies are refused first, bodies that an
// entry already names may use a reserve, and reclaim may use all remaining space, because it frees
// space.
type space struct {
	s     *Store
	usage func() (vfs.DiskUsage, error)
	spent atomic.Int64 // bytes written since the measurement
	// refused is when the last write failed for lack of space, or nil if it has succeeded.
	refused atomic.Pointer[time.Time]

	mu      sync.Mutex
	at      time.Time
	limited bool
	last    vfs.DiskUsage
	members map[cluster.NodeID]report
}

// report is what a member says of its disk.
type report struct {
	hasSpace bool // it takes new bodies
	free     uint64
	at       time.Time
}

func (sp *space) init(s *Store) {
	sp.s = s
	sp.members = make(map[cluster.NodeID]report)
	sp.usage = s.opts.DiskUsage
	if sp.usage == nil {
		sp.usage = func() (vfs.DiskUsage, error) { return disk.MeasureUsage(s.fs, s.dir) }
	}
}

// forgetMeasurement forgets the measurement: the disk was just seen to be full.
func (sp *space) forgetMeasurement() {
	sp.mu.Lock()
	sp.at = time.Time{}
	sp.mu.Unlock()
}

// freeBytes returns the free bytes and whether the file system knows them.
func (sp *space) freeBytes() (free, total uint64, limited bool) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if now := time.Now(); sp.at.IsZero() || now.Sub(sp.at) > usageFresh {
		u, err := sp.usage()
		switch {
		case err == nil:
			sp.last, sp.limited = u, true
			sp.spent.Store(0)
		case errors.Is(err, vfs.ErrUnsupported):
			sp.limited = false
		default:
			// Keep the last measurement, minus the bytes written since.
			sp.s.stats.usageErrors.Add(1)
		}
		sp.at = now
	}
	free = sp.last.AvailBytes
	if spent := uint64(max(0, sp.spent.Load())); spent < free {
		free -= spent
	} else {
		free = 0
	}
	return free, sp.last.TotalBytes, sp.limited
}

func (sp *space) thresholds(total uint64) (refuse, reserve uint64) {
	return sp.s.opts.computeThresholds(total)
}

// DefaultReserve returns how many bytes a store with default options always leaves free on a disk
// of total bytes.
func DefaultReserve(total uint64) uint64 {
	_, reserve := (&Options{}).computeThresholds(total)
	return reserve
}

// computeThresholds returns RefuseFree and ReserveFree, or their defaults for a disk of total bytes.
func (o *Options) computeThresholds(total uint64) (refuse, reserve uint64) {
	refuse = o.RefuseFree
	reserve = o.ReserveFree
	if refuse == 0 {
		refuse = min(total/10, 20<<30)
	}
	if reserve == 0 {
		reserve = refuse / 8
	}
	return refuse, reserve
}

// admitBody returns cluster.ErrNoSpace unless a body of that class may be written now.
func (sp *space) admitBody(class putClass) error {
	free, total, limited := sp.freeBytes()
	if !limited {
		return nil
	}
	refuse, reserve := sp.thresholds(total)
	var needed uint64
	switch class {
	case putNew:
		needed = refuse
	case putMember:
		needed = reserve
	}
	if free < needed {
		sp.s.stats.refusedForSpace.Add(1)
		return cluster.ErrNoSpace
	}
	return nil
}

// Full reports whether this node refuses even the bodies that an entry names.
func (s *Store) Full() bool {
	// The free bytes show neither a quota nor a lack of inodes.
	if at := s.space.refused.Load(); at != nil && time.Since(*at) < refusalFresh {
		return true
	}
	free, total, limited := s.space.freeBytes()
	_, reserve := s.space.thresholds(total)
	return limited && free < reserve
}

// isShort reports whether the disk is so full that AccountLimit may apply.
func (sp *space) isShort() bool {
	free, total, limited := sp.freeBytes()
	refuse, _ := sp.thresholds(total)
	return limited && free < 2*refuse
}

// ownReport is what this node reports to others.
func (sp *space) ownReport() report {
	free, total, limited := sp.freeBytes()
	refuse, _ := sp.thresholds(total)
	return report{hasSpace: !limited || free >= refuse, free: free}
}

// recordReport notes a member's report.
func (sp *space) recordReport(from cluster.NodeID, r report) {
	r.at = time.Now()
	sp.mu.Lock()
	sp.members[from] = r
	sp.mu.Unlock()
}

// HasSpace reports whether new bodies may be accepted for the group: most of its voters have disk
// space. One that has not been heard of for a minute counts as having it.
func (s *Store) HasSpace(group cluster.GroupID) bool {
	sp := &s.space
	voters := s.opts.Voters(group)
	own := sp.ownReport()
	sp.mu.Lock()
	defer sp.mu.Unlock()
	return voters.HasMajority(own.hasSpace, func(id cluster.NodeID) bool {
		r := sp.members[id]
		return r.hasSpace || time.Since(r.at) >= reportFresh
	})
}

// Usage describes a node's disk, in bytes. It is zero if the file system does not report it.
type Usage struct {
	Total, Free uint64
	Spare       uint64 // the part of Free that can be used before any account's mail is refused
}

// Usage measures this node's disk.
func (s *Store) Usage() Usage {
	free, total, limited := s.space.freeBytes()
	if !limited {
		return Usage{}
	}
	refuse, _ := s.space.thresholds(total)
	return Usage{total, free, free - min(free, 2*refuse)}
}

// MeasureGroup returns the number of a group's bodies on this node, and the bytes of their records.
func (s *Store) MeasureGroup(group cluster.GroupID) (bodies, bytes uint64) {
	g := s.findGroup(group)
	if g == nil {
		return 0, 0
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, seg := range g.segs {
		bodies += uint64(seg.count)
		bytes += uint64(seg.live)
	}
	return bodies, bytes
}

// readFailed records a failed disk read.
func (s *Store) readFailed() { s.unread.Store(time.Now().UnixNano()) }

// failsReads is how long Disk keeps reporting a failed read.
const failsReads = time.Minute

// Disk reports this node's disk status for operators: whether it accepts new bodies,
// and whether all reads of the last minute succeeded.
func (s *Store) Disk() (hasSpace, reads bool) {
	at := s.unread.Load()
	return s.space.ownReport().hasSpace, at == 0 || time.Since(time.Unix(0, at)) > failsReads
}

// AccountLimit returns the size above which an account gets no new mail, or 0 for no
// limit. A limit applies once this node and half of the voters have less than
// twice the free space at which all mail is refused. An account may then grow only
// while it is smaller than the space left, so it cannot use that space up alone.
func (s *Store) AccountLimit(group cluster.GroupID) uint64 {
	sp := &s.space
	free, total, limited := sp.freeBytes()
	refuse, _ := sp.thresholds(total)
	if !limited || free >= 2*refuse {
		return 0
	}
	voters := s.opts.Voters(group)
	sp.mu.Lock()
	defer sp.mu.Unlock()
	hasPlenty := func(id cluster.NodeID) bool {
		r := sp.members[id]
		return r.free >= 2*refuse || time.Since(r.at) >= reportFresh
	}
	for _, id := range voters.Others {
		if !hasPlenty(id) {
			free = max(free, sp.members[id].free)
		}
	}
	if voters.HasMajority(false, hasPlenty) {
		return 0
	}
	return max(free-min(free, refuse), refuse/4, smallAccount)
}

// smallAccount is the size up to which AccountLimit never stops an account.
const smallAccount = 16 << 20

// MeasureDisk returns the free and total bytes of the file system, from a recent measurement. Both are
// 0 if they are unknown.
func (s *Store) MeasureDisk() (free, total uint64) {
	free, total, _ = s.space.freeBytes()
	return free, total
}
