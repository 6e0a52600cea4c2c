package group

import (
	"context"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// readBatcher runs rounds. Each answers the callers that were waiting when it began; later
// callers wait for the next round.
type readBatcher struct {
	window cluster.Window

	mu      sync.Mutex
	waiting []chan readResult
}

type readResult struct {
	at  position
	err error
}

func (b *readBatcher) wait(ctx context.Context) (position, error) {
	ch := make(chan readResult, 1)
	b.mu.Lock()
	b.waiting = append(b.waiting, ch)
	b.mu.Unlock()
	b.window.Wake()
	select {
	case r := <-ch:
		return r.at, r.err
	case <-ctx.Done():
		return position{}, ctx.Err()
	}
}

// serveReaders runs one round of the readBatcher.
func (g *Group) serveReaders() (answered bool) {
	b := &g.readers
	b.mu.Lock()
	served := b.waiting
	b.waiting = nil
	b.mu.Unlock()
	if len(served) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.CallWait)
	defer cancel()
	at, err := g.readRound(ctx)
	for _, ch := range served {
		ch <- readResult{at, err}
	}
	return err == nil
}

// ReadIndex returns once the local state is at least as new as every change
// answered anywhere before the call.
func (g *Group) ReadIndex(ctx context.Context) error {
	pause := retryPause
	var last error
	var need position // the lowest read index so far; each one is valid
	for {
		if err := g.stopReason(); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return unavailableError(ctx, last)
		}
		changed := g.leaderChanged()
		at, err := g.readers.wait(ctx)
		if err == nil && (need.index == 0 || at.index < need.index) {
			need = at
		}
		if need.index != 0 {
			last = g.awaitReadIndex(ctx, need)
			if last == nil {
				return nil
			}
			continue
		}
		last = err
		pause = awaitRetry(ctx, changed, pause)
	}
}

// awaitReadIndex waits until this node has applied a read index. It gives up after a while,
// because the entry may be unable to commit, and the next read index may then be lower.
func (g *Group) awaitReadIndex(ctx context.Context, at position) error {
	if g.applied.isSettled(at) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, g.o.Tuning.commitPatience())
	defer cancel()
	return g.applied.waitSettled(ctx, at)
}

// readRound gets a read index from the leader, which may be this node.
func (g *Group) readRound(ctx context.Context) (position, error) {
	g.stats.readRounds.Add(1)
	if g.leadingTerm() != 0 {
		return g.confirmRead(ctx)
	}
	id, node := g.leader()
	if node.IsZero() || node == g.o.Node {
		return position{}, errNotLeader
	}
	cctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := g.whileLeader(id, cancel)
	defer stop()
	resp, _, err := g.callLeader(cctx, id, cluster.MethodReadIndex, []byte{wireVersion})
	if err != nil {
		return position{}, fmt.Errorf("read index: %w", err)
	}
	code, at, err := decodeReadIndex(resp)
	if err != nil {
		return position{}, err
	}
	n := commitNotice{leader: id, term: at.term, index: at.index}
	switch code {
	case codeDone:
		g.trans.passCommitNotice(n)
	case codeStored:
		g.trans.passDurableNotice(n)
	default:
		return position{}, errNotLeader
	}
	return at, nil
}

// confirmRead returns a read index on the leader. It is valid if a majority of
// the voters is still in this term after it was read. A voter persists a newer
// term before it votes in it, so a majority in this term has elected nobody
// else. The index covers the changes of earlier terms: this node has
// applied an entry of its own term.
func (g *Group) confirmRead(ctx context.Context) (position, error) {
	r := g.raft.Load()
	term := g.leadingTerm()
	if r == nil || term == 0 {
		return position{}, errNotLeader
	}
	at := position{term, g.findReadIndex(ctx, r, term)}
	return at, g.confirmLeadership(ctx, r, term)
}

// handleReadIndex answers another node's read index.
func (g *Group) handleReadIndex(ctx context.Context, from cluster.NodeID, c caller, req []byte) ([]byte, error) {
	if len(req) != 1 || req[0] != wireVersion {
		return nil, fmt.Errorf("%w: read index", errWire)
	}
	r, term := g.raft.Load(), g.leadingTerm()
	if r == nil || term == 0 {
		return appendReadIndex(nil, codeNotLeader, position{}), nil
	}
	at := position{term: term}
	confirmed := g.isPairedWith(c) && c.term == term
	if confirmed {
		// The caller and this node were both in term after the read began.
		at.index = g.findReadIndex(ctx, r, term)
	} else {
		// One round of confirmations serves all waiting readers.
		got, err := g.readers.wait(ctx)
		at.index = got.index
		confirmed = err == nil && got.term == term
	}
	if confirmed && at.index > g.capAtDurable(r.CommitIndex()) {
		if c.term == term && g.announceDurable(c, at.index) {
			return appendReadIndex(nil, codeStored, at), nil
		}
		// Any other caller takes the index as a commit notice.
		confirmed = g.awaitReadIndex(ctx, at) == nil
	}
	if !confirmed || g.leadingTerm() != term {
		return appendReadIndex(nil, codeNotLeader, position{}), nil
	}
	g.notices.recordCarried(from, at.index)
	return appendReadIndex(nil, codeDone, at), nil
}

// confirmLeadership asks the voters of the latest configuration whether they are in term,
// and returns nil on a majority of them. This node counts if it votes.
func (g *Group) confirmLeadership(ctx context.Context, r *raft.Raft, term uint64) error {
	conf := r.GetConfiguration().Configuration()
	need := countVoters(conf)/2 + 1
	have, asked := 0, 0
	ch := make(chan bool, len(conf.Servers))
	for _, s := range conf.Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		if s.ID == g.self {
			have++
			continue
		}
		asked++
		go func() { ch <- g.askVoter(ctx, s, term) }()
	}
	for range asked {
		if have >= need {
			break
		}
		select {
		case yes := <-ch:
			if yes {
				have++
			}
		case <-ctx.Done():
			return fmt.Errorf("confirm leadership: %w", ctx.Err())
		}
	}
	if have < need || r.CurrentTerm() != term {
		return fmt.Errorf("%w: %d of %d voters confirm", errNotLeader, have, need)
	}
	return nil
}

// CheckReady returns nil if a proposal from this node can commit: the node reaches a
// leader that has a majority and accepts proposals, and the entries in the leader's log
// get committed and applied here. It writes nothing.
func (g *Group) CheckReady(ctx context.Context) error {
	if err := g.ReadIndex(ctx); err != nil {
		return err
	}
	last := g.store.Durable()
	refusing := g.checkAccepting() != nil
	if id, node := g.leader(); id != g.self {
		p, ok := g.pollMember(ctx, id)
		if !ok {
			return fmt.Errorf("%w: the leader %s does not answer", cluster.ErrUnavailable, node)
		}
		last, refusing = p.last, p.refusing
	}
	if refusing {
		return fmt.Errorf("%w: the leader refuses new mail; see altmail cluster status", cluster.ErrUnavailable)
	}
	return g.WaitApplied(ctx, last)
}

// checkAccepting returns why this leader would refuse a proposal with a body, or nil.
func (g *Group) checkAccepting() error {
	if !g.health.hasSpace(g) {
		return cluster.ErrNoSpace
	}
	return g.checkWritable()
}
