package group

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// keepDigests is the number of recent check digests that a node remembers.
const keepDigests = 64

// checks holds this node's digests at the check entries and the result of the last check. Members
// compare digests (G8), and the majority's digest is correct (R5).
type checks struct {
	mu      sync.Mutex
	digests map[uint64]cluster.Digest
	order   []uint64
	last    CheckResult

	readOnly atomic.Bool
}

// CheckResult is the outcome of the last digest comparison on this node.
type CheckResult struct {
	Index    uint64
	At       time.Time
	Agree    int // voters with the majority's digest
	Differ   int // members with another digest, also those without a vote
	Unknown  int // voters that did not answer
	Majority bool
}

func (c *checks) store(index uint64, d cluster.Digest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.digests == nil {
		c.digests = make(map[uint64]cluster.Digest)
	}
	if _, ok := c.digests[index]; ok {
		return
	}
	c.digests[index] = d
	c.order = append(c.order, index)
	if len(c.order) > keepDigests {
		delete(c.digests, c.order[0])
		c.order = append(c.order[:0], c.order[1:]...)
	}
}

func (c *checks) get(index uint64) (cluster.Digest, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d, ok := c.digests[index]
	return d, ok
}

// newestIndex returns the index of the last check this node has applied.
func (c *checks) newestIndex() (index uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.order) == 0 {
		return 0, false
	}
	return c.order[len(c.order)-1], true
}

func (c *checks) recordResult(res CheckResult) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last = res
}

func (c *checks) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.digests)
	c.order = c.order[:0]
}

// These are the operations of cluster.MethodDigest.
const (
	digestAsk     = 1 // return the digest at this check
	digestCompare = 2 // compare digests with the other voters at this check
)

// handleDigest returns the digest at a check, or starts a comparison.
func (g *Group) handleDigest(_ context.Context, _ cluster.NodeID, req []byte) ([]byte, error) {
	if len(req) != 10 || req[0] != wireVersion {
		return nil, fmt.Errorf("%w: digest", errWire)
	}
	if err := g.stopReason(); err != nil {
		return nil, err
	}
	index := binary.BigEndian.Uint64(req[2:])
	switch req[1] {
	case digestAsk:
		d, ok := g.checks.get(index)
		if !ok {
			return []byte{wireVersion, 0}, nil
		}
		return append([]byte{wireVersion, 1}, d[:]...), nil
	case digestCompare:
		g.startComparison(index)
		return []byte{wireVersion, 1}, nil
	}
	return nil, fmt.Errorf("%w: digest", errWire)
}

// startComparison runs compareDigests in the background, unless the group has stopped.
func (g *Group) startComparison(index uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closing || g.failed != nil {
		return
	}
	g.spawn(func() {
		if err := g.compareDigests(g.ctx, index, false); err != nil && g.ctx.Err() == nil {
			g.o.Log.Warn("could not compare the replicas", "check", index, "err", err)
		}
	})
}

// callDigest sends digestAsk or digestCompare to a node. ok reports whether the reply has a digest.
func (g *Group) callDigest(
	ctx context.Context, node cluster.NodeID, op byte, index uint64,
) (d cluster.Digest, ok bool, err error) {
	req := binary.BigEndian.AppendUint64([]byte{wireVersion, op}, index)
	cctx, cancel := context.WithTimeout(ctx, g.o.Tuning.CallWait)
	defer cancel()
	resp, err := g.o.Router.call(cctx, g.o.Group, node, cluster.MethodDigest, req)
	if err != nil {
		return d, false, err
	}
	if len(resp) == 2+len(d) && resp[0] == wireVersion && resp[1] == 1 {
		copy(d[:], resp[2:])
		return d, true, nil
	}
	if len(resp) != 2 || resp[0] != wireVersion {
		return d, false, fmt.Errorf("%w: digest", errWire)
	}
	return d, false, nil
}

// Check logs a digest check and compares what the voters report. It returns
// cluster.ErrUnavailable if this node does not lead, or loses the leadership.
func (g *Group) Check(ctx context.Context) error {
	r := g.raft.Load()
	term := g.leadingTerm()
	if r == nil || term == 0 {
		return ErrNotLeader
	}
	buf := appendEntry(nil, &cluster.Entry{Kind: cluster.KindCheck})
	index, err := g.commitInternalEntry(r, buf)
	if err != nil {
		return fmt.Errorf("digest check: %w", err)
	}
	return g.compareDigests(ctx, index, true)
}

// digestVote is a member's digest at a check.
type digestVote struct {
	node     cluster.NodeID
	digest   cluster.Digest
	answered bool
}

// collectDigests returns the digest of each voter and of each other member, at the check with an index.
func (g *Group) collectDigests(ctx context.Context, r *raft.Raft, index uint64, own cluster.Digest) (votes, others []digestVote) {
	ctx, cancel := context.WithTimeout(ctx, 2*g.o.Tuning.CallWait)
	defer cancel()
	servers := r.GetConfiguration().Configuration().Servers
	answers := make([]digestVote, len(servers))
	var wg sync.WaitGroup
	for i, s := range servers {
		if s.ID == g.self {
			answers[i] = digestVote{g.o.Node, own, true}
			continue
		}
		wg.Go(func() { answers[i] = g.awaitDigest(ctx, nodeOf(s.ID), index) })
	}
	wg.Wait()
	for i, s := range servers {
		if s.Suffrage == raft.Voter {
			votes = append(votes, answers[i])
		} else {
			others = append(others, answers[i])
		}
	}
	return votes, others
}

// awaitDigest asks a member for its digest until it has applied the check, or until ctx ends.
func (g *Group) awaitDigest(ctx context.Context, node cluster.NodeID, index uint64) digestVote {
	for {
		d, known, err := g.callDigest(ctx, node, digestAsk, index)
		if err == nil && known {
			return digestVote{node, d, true}
		}
		select {
		case <-time.After(g.o.Tuning.retryDelay()):
		case <-ctx.Done():
			return digestVote{node: node}
		}
	}
}

// compareDigests asks every member for its digest at a check. The value of a majority of all
// voters is correct. If this node differs, it repairs itself from a node of the
// majority; a leader asks other differing nodes to run their own comparison. Without a
// majority value, nothing is repaired and the group refuses changes.
func (g *Group) compareDigests(ctx context.Context, index uint64, lead bool) error {
	r := g.raft.Load()
	if r == nil {
		return errNotLeader
	}
	own, ok := g.checks.get(index)
	if !ok {
		return fmt.Errorf("check %d is not known here", index)
	}
	votes, others := g.collectDigests(ctx, r, index, own)
	res, truth := countDigests(votes, index)
	for _, other := range others {
		if other.answered && other.digest != truth {
			res.Differ++
		}
	}
	g.checks.recordResult(res)

	if !res.Majority {
		if res.Agree+res.Unknown > len(votes)/2 {
			return nil // the missing answers could still form a majority
		}
		wasReadOnly := g.checks.readOnly.Swap(true)
		if !wasReadOnly {
			g.raiseAlarm(Alarm{Kind: AlarmNoMajority, Index: index})
		}
		return nil
	}

	g.checks.readOnly.Store(false)
	if lead {
		g.notifyDiffering(ctx, slices.Concat(votes, others), truth, index)
	}
	if own == truth {
		return nil
	}
	g.raiseAlarm(Alarm{Kind: AlarmDiverged, Index: index})
	return g.repairFromMajority(ctx, votes, truth)
}

// countDigests returns the result of the check at index, and the digest with the most votes.
func countDigests(votes []digestVote, index uint64) (CheckResult, cluster.Digest) {
	res := CheckResult{Index: index, At: time.Now()}
	count := make(map[cluster.Digest]int)
	for _, v := range votes {
		if v.answered {
			count[v.digest]++
		} else {
			res.Unknown++
		}
	}
	var commonest cluster.Digest
	for digest, n := range count {
		if n > res.Agree {
			commonest = digest
			res.Agree = n
		}
	}
	res.Differ = len(votes) - res.Unknown - res.Agree
	res.Majority = res.Agree > len(votes)/2
	return res, commonest
}

// notifyDiffering asks the other members whose digest is not truth to run their own comparison.
func (g *Group) notifyDiffering(ctx context.Context, votes []digestVote, truth cluster.Digest, index uint64) {
	for _, v := range votes {
		if !v.answered || v.digest == truth || v.node == g.o.Node {
			continue
		}
		if _, _, err := g.callDigest(ctx, v.node, digestCompare, index); err != nil {
			g.o.Log.Warn("could not notify a node that its state differs", "err", err)
		}
	}
}

// repairFromMajority copies the state of a voter whose digest is truth. It tries one after the
// other, and returns the last error if all fail.
func (g *Group) repairFromMajority(ctx context.Context, votes []digestVote, truth cluster.Digest) error {
	var err error
	for _, v := range votes {
		if !v.answered || v.digest != truth || v.node == g.o.Node {
			continue
		}
		err = g.repairState(ctx, v.node)
		if err == nil || errors.Is(err, errBusy) {
			return nil
		}
	}
	return err
}
