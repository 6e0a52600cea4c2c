package group

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// These are the bounds of a lineage.
const (
	maxLinks = 128
	maxAcks  = 1024
)

// position identifies a log entry.
type position struct{ term, index uint64 }

// before orders positions as an election does: by term, then by index.
func (p position) before(q position) bool {
	return p.term < q.term || (p.term == q.term && p.index < q.index)
}

// link records a change of term in the committed history: next was applied
// directly after prev. Two histories can reuse a term and an index, so the link
// includes the time stamp of next.
type link struct {
	prev, next position
	stamp      uint64
}

// ack is what one member remembers about another.
type ack struct {
	server raft.ServerID
	index  uint64 // a committed index that was durable in its log
	forked bool   // it has committed a different history
}

// lineage summarizes one member's history. Members exchange it, and each stores
// its own in the log file.
type lineage struct {
	server     raft.ServerID
	rolledBack bool     // it lost acknowledged entries and has not caught up
	tip        position // the newest entry it has applied
	last       position // the end of its log
	links      []link   // oldest first; there can be gaps
	acks       []ack
}

// provesCommitted reports whether match holds for an entry that l proves committed.
func (l *lineage) provesCommitted(match func(position) bool) bool {
	return match(l.tip) || slices.ContainsFunc(l.links, func(k link) bool { return match(k.prev) || match(k.next) })
}

// rulesOut reports whether other has committed an entry that a link of l rules out.
func (l *lineage) rulesOut(other *lineage) bool {
	for _, k := range l.links {
		// Nothing was committed between the two ends of a link.
		isBetween := func(p position) bool { return k.prev.before(p) && p.before(k.next) }
		if other.provesCommitted(isBetween) {
			return true
		}
		// A term begins only once.
		for _, theirs := range other.links {
			if theirs.next.term == k.next.term && theirs != k {
				return true
			}
		}
	}
	return false
}

// conflictsWith reports whether neither history can be a prefix of the other.
func (l *lineage) conflictsWith(other *lineage) bool { return l.rulesOut(other) || other.rulesOut(l) }

func (l *lineage) encode() []byte {
	b := []byte{wireVersion}
	member := func(s raft.ServerID, flag bool) {
		b = append(b, encodeGreeting(string(s))...)
		if flag {
			b = append(b, 1)
		} else {
			b = append(b, 0)
		}
	}
	numbers := func(vs ...uint64) {
		for _, v := range vs {
			b = binary.BigEndian.AppendUint64(b, v)
		}
	}
	member(l.server, l.rolledBack)
	numbers(l.tip.term, l.tip.index, l.last.term, l.last.index, uint64(len(l.links)), uint64(len(l.acks)))
	for _, k := range l.links {
		numbers(k.prev.term, k.prev.index, k.next.term, k.next.index, k.stamp)
	}
	for _, a := range l.acks {
		member(a.server, a.forked)
		numbers(a.index)
	}
	return b
}

func decodeLineage(b []byte) (l lineage, err error) {
	bad := false
	take := func(n int) (field []byte) {
		if len(b) < n {
			bad = true
			return make([]byte, n)
		}
		field, b = b[:n], b[n:]
		return field
	}
	number := func() uint64 { return binary.BigEndian.Uint64(take(8)) }
	pos := func() position { return position{number(), number()} }
	member := func() (raft.ServerID, bool) {
		length := take(1)[0]
		name := take(int(length))
		flag := take(1)[0]
		if flag > 1 {
			bad = true
		}
		return raft.ServerID(name), flag == 1
	}
	version := take(1)[0]
	l.server, l.rolledBack = member()
	l.tip = pos()
	l.last = pos()
	links := number()
	acks := number()
	if version != wireVersion || links > maxLinks || acks > maxAcks {
		return lineage{}, fmt.Errorf("%w: lineage", errWire)
	}
	for range links {
		l.links = append(l.links, link{pos(), pos(), number()})
	}
	for range acks {
		server, forked := member()
		l.acks = append(l.acks, ack{server, number(), forked})
	}
	if bad || len(b) != 0 {
		return lineage{}, fmt.Errorf("%w: lineage", errWire)
	}
	return l, nil
}
