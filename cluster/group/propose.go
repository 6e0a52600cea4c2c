package group

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// These are the errors of a single proposal attempt.
var (
	// errNotLeader means that the attempt had no effect; another node may be the leader.
	errNotLeader = errors.New("not the leader")
	// errUnknown means that the attempt may have happened. The same operation id is tried again.
	errUnknown = errors.New("outcome unknown")
	// errPending means that the leader is still processing the proposal.
	errPending = errors.New("the operation is still in progress")
)

const (
	retryPause    = 20 * time.Millisecond
	maxRetryPause = 100 * time.Millisecond
	// opLimit bounds how long the leader works on one proposal.
	opLimit = 30 * time.Second
)

// Propose returns once the command is fsynced on a majority of voters and
// applied on this node. It goes to the leader, here or by a forward, and is
// tried again with the same operation id until ctx ends. ErrTooLarge and ErrNoSpace
// mean that it did not happen; ErrUnavailable and ErrStopped that
// it may have.
func (g *Group) Propose(ctx context.Context, p cluster.Proposal) (cluster.Outcome, error) {
	if len(p.Command) > MaxCommand || len(p.Bodies) > MaxBodies {
		return cluster.Outcome{}, fmt.Errorf("%w: %d bytes, %d bodies", cluster.ErrTooLarge, len(p.Command), len(p.Bodies))
	}
	if p.Op == (cluster.OpID{}) {
		return cluster.Outcome{}, fmt.Errorf("%w: no operation id", cluster.ErrRefused)
	}
	g.stats.proposed.Add(1)
	unknown := false // an earlier attempt may have happened
	pause := retryPause
	var last error
	for {
		if err := g.stopReason(); err != nil {
			return cluster.Outcome{}, err
		}
		if ctx.Err() != nil {
			return cluster.Outcome{}, unavailableError(ctx, last)
		}
		changed := g.leaderChanged()
		out, err := g.proposeOnce(ctx, p)
		if err == nil {
			return out, nil
		}
		switch {
		case errors.Is(err, errUnknown):
			unknown = true
		case errors.Is(err, errNotLeader):
			// Nothing has happened. Try again.
		case errors.Is(err, cluster.ErrNoSpace), errors.Is(err, cluster.ErrTooLarge), errors.Is(err, cluster.ErrRefused):
			if !unknown {
				return cluster.Outcome{}, err
			}
		}
		last = err
		g.stats.retried.Add(1)
		pause = awaitRetry(ctx, changed, pause)
	}
}

// awaitRetry waits until the pause is over, the leader changes or ctx ends. It returns the
// length of the next pause.
func awaitRetry(ctx context.Context, leaderChanged <-chan struct{}, pause time.Duration) time.Duration {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-leaderChanged:
		return retryPause
	case <-timer.C:
		return min(2*pause, maxRetryPause)
	case <-ctx.Done():
		return pause
	}
}

func unavailableError(ctx context.Context, last error) error {
	if last == nil {
		return fmt.Errorf("%w: %w", cluster.ErrUnavailable, context.Cause(ctx))
	}
	// Do not wrap last: a refusal would wrongly imply that no attempt took effect.
	return fmt.Errorf("%w: %w: %v", cluster.ErrUnavailable, context.Cause(ctx), last)
}

// proposeOnce submits the proposal once to the current leader.
func (g *Group) proposeOnce(ctx context.Context, p cluster.Proposal) (cluster.Outcome, error) {
	if g.leadingTerm() != 0 {
		o := g.beginProposal(ctx, g.o.Node, p)
		cluster.NotifyQueued(ctx)
		return o.wait(ctx)
	}
	id, node := g.leader()
	if node.IsZero() || node == g.o.Node {
		return cluster.Outcome{}, errNotLeader
	}
	g.stats.forwarded.Add(1)
	size := min(int64(len(p.Command)+len(p.Bodies)*refSize), g.o.Tuning.ProposeBytes)
	if err := g.slots.Acquire(ctx, 1); err != nil {
		return cluster.Outcome{}, fmt.Errorf("%w: too many proposals", errNotLeader)
	}
	if err := g.inFlightBytes.Acquire(ctx, size); err != nil {
		g.slots.Release(1)
		return cluster.Outcome{}, fmt.Errorf("%w: too many proposals", errNotLeader)
	}
	out, err := g.forwarder.forwardProposal(ctx, id, p)
	g.inFlightBytes.Release(size)
	g.slots.Release(1)
	return out, err
}

// inflight holds the proposals this leader works on, by operation id: a retry
// joins the one under way.
type inflight struct {
	mu  sync.Mutex
	ops map[cluster.OpID]*op
	// kept holds the operations that a follower was told are pending, until it asks again.
	kept map[cluster.OpID]*keptOp
}

type keptOp struct {
	*op
	expiry *time.Timer
}

// keepForRetry holds an operation for the follower's next forward, which takes a round trip. If the
// operation ends meanwhile, that forward gets its result and proposes nothing. Beyond the bound it
// proposes again, and the machine repeats its first result, because an operation id is executed
// once (R13).
func (f *inflight) keepForRetry(id cluster.OpID, o *op, t *Tuning) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if int64(len(f.kept)) >= t.ProposeCount {
		return
	}
	k := &keptOp{op: o}
	k.expiry = time.AfterFunc(2*t.CallWait, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.kept[id] == k {
			delete(f.kept, id)
		}
	})
	f.kept[id] = k
}

// findOperation returns the running or kept operation with an id, or nil. A kept result is given
// out once, because a stale command leaves its id free for another. mu is held.
func (f *inflight) findOperation(id cluster.OpID) *op {
	if k := f.kept[id]; k != nil {
		k.expiry.Stop()
		delete(f.kept, id)
		return k.op
	}
	if o := f.ops[id]; o != nil && !o.announced.Load() {
		return o
	}
	return nil
}

// op is a proposal that this leader works on.
type op struct {
	submitted atomic.Bool // it waits only for raft
	// announced is set once a follower takes the result from its own apply. Its next proposal
	// with this id may be another command.
	announced atomic.Bool
	// logged is closed when its entry is in the log, at the position at.
	logged chan struct{}
	at     position

	once sync.Once
	done chan struct{}
	out  cluster.Outcome
	term uint64
	err  error
}

// recordLogged gives the running operations the positions of their entries.
func (f *inflight) recordLogged(logs []*raft.Log) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range logs {
		if o := f.ops[opOf(l.Data)]; o != nil && l.Type == raft.LogCommand && o.at.index == 0 {
			o.at = position{l.Term, l.Index}
			close(o.logged)
		}
	}
}

// indexIn returns the index of the operation's entry, or 0 unless it was logged in term.
func (o *op) indexIn(term uint64) uint64 {
	select {
	case <-o.logged:
		if o.at.term == term {
			return o.at.index
		}
	default:
	}
	return 0
}

// hasPending reports whether there are proposals under way.
func (f *inflight) hasPending() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.ops) > 0
}

// finish ends an operation; only the first end counts.
func (f *inflight) finish(id cluster.OpID, o *op, out cluster.Outcome, term uint64, err error) {
	o.once.Do(func() {
		f.mu.Lock()
		if f.ops[id] == o {
			delete(f.ops, id)
		}
		f.mu.Unlock()
		o.out = out
		o.term = term
		o.err = err
		close(o.done)
	})
}

// abortAll fails all pending operations, because a stopped raft instance drops its queue
// without answering.
func (f *inflight) abortAll() {
	f.mu.Lock()
	ops := maps.Clone(f.ops)
	f.mu.Unlock()
	for id, o := range ops {
		f.finish(id, o, cluster.Outcome{}, 0, errUnknown)
	}
}

// isDone reports whether the operation has ended. Only then may its result be read.
func (o *op) isDone() bool {
	select {
	case <-o.done:
		return true
	default:
		return false
	}
}

func (o *op) wait(ctx context.Context) (cluster.Outcome, error) {
	select {
	case <-o.done:
		return o.out, o.err
	case <-ctx.Done():
		return cluster.Outcome{}, fmt.Errorf("%w: %w", errUnknown, ctx.Err())
	}
}

// beginProposal starts a proposal on this leader, or joins the one with its id. The
// bytes of p are not used after it returns.
func (g *Group) beginProposal(ctx context.Context, from cluster.NodeID, p cluster.Proposal) *op {
	g.inflight.mu.Lock()
	if o := g.inflight.findOperation(p.Op); o != nil {
		g.inflight.mu.Unlock()
		return o
	}
	o := &op{logged: make(chan struct{}), done: make(chan struct{})}
	g.inflight.ops[p.Op] = o
	g.inflight.mu.Unlock()

	e := cluster.Entry{Kind: cluster.KindCommand, First: p.First, Op: p.Op, Command: p.Command, Bodies: p.Bodies}
	buf := appendEntry(make([]byte, 0, entryFixed+len(p.Bodies)*refSize+len(p.Command)), &e)
	bodies := append([]cluster.BodyRef(nil), p.Bodies...)
	limit := opLimit
	if d, ok := cluster.FindDeadline(ctx); ok {
		limit = min(limit, time.Until(d))
	}
	if len(bodies) == 0 && g.submitInline(p.Op, o, buf) {
		return o
	}
	id := p.Op
	go func() {
		out, term, err := g.runProposal(o, limit, from, buf, bodies)
		g.inflight.finish(id, o, out, term, err)
	}()
	return o
}

// submitInline submits an entry without starting a goroutine if it need not wait for
// anything, and reports whether it did.
func (g *Group) submitInline(id cluster.OpID, o *op, buf []byte) bool {
	if g.checkWritable() != nil || !g.slots.TryAcquire(1) {
		return false
	}
	size := min(int64(len(buf)), g.o.Tuning.ProposeBytes)
	if !g.inFlightBytes.TryAcquire(size) {
		g.slots.Release(1)
		return false
	}
	o.submitted.Store(true)
	g.submitter.add(&submission{
		buf: buf,
		done: func(res cluster.Result, index, term uint64, err error) {
			g.inFlightBytes.Release(size)
			g.slots.Release(1)
			g.inflight.finish(id, o, cluster.Outcome{Index: index, Value: res.Value}, term, err)
		},
	})
	return true
}

// checkWritable returns why this leader must not take proposals, or nil if it may.
func (g *Group) checkWritable() error {
	if g.checks.readOnly.Load() {
		return fmt.Errorf("%w: no state has a majority", errNotLeader)
	}
	return nil
}

// runProposal takes an encoded entry through raft on this leader.
func (g *Group) runProposal(
	o *op, limit time.Duration, from cluster.NodeID, buf []byte, bodies []cluster.BodyRef,
) (out cluster.Outcome, term uint64, err error) {
	ctx, cancel := context.WithTimeout(g.ctx, limit)
	defer cancel()
	size := min(int64(len(buf)), g.o.Tuning.ProposeBytes)
	if err := g.slots.Acquire(ctx, 1); err != nil {
		return out, 0, fmt.Errorf("%w: too many proposals", errNotLeader)
	}
	defer g.slots.Release(1)
	if err := g.inFlightBytes.Acquire(ctx, size); err != nil {
		return out, 0, fmt.Errorf("%w: too many proposals", errNotLeader)
	}
	defer g.inFlightBytes.Release(size)

	if len(bodies) > 0 {
		if !g.health.hasSpace(g) {
			return out, 0, cluster.ErrNoSpace
		}
		release := g.o.Gate.Pin(g.o.Group, bodies)
		defer func() {
			// An entry that may be in the log keeps its pin until it is durably applied.
			if err == nil || errors.Is(err, errUnknown) {
				g.pins.keepLogged([]pinned{{g.lastIndex(), release}})
			} else {
				release()
			}
		}()
		if err := g.o.Gate.Ensure(ctx, g.o.Group, from, notInLog, bodies); err != nil {
			return out, 0, fmt.Errorf("%w: bodies: %w", errNotLeader, err)
		}
	}
	if err := g.checkWritable(); err != nil {
		return out, 0, err
	}
	ended := make(chan struct{})
	o.submitted.Store(true)
	g.submitter.add(&submission{
		buf: buf,
		done: func(res cluster.Result, index, entryTerm uint64, submitErr error) {
			out = cluster.Outcome{Index: index, Value: res.Value}
			term = entryTerm
			err = submitErr
			close(ended)
		},
	})
	<-ended
	return out, term, err
}

// commitInternalEntry stamps an encoded entry that is no command, submits it to a raft instance
// and returns its index once it is applied. Each error is a cluster.ErrUnavailable.
func (g *Group) commitInternalEntry(r *raft.Raft, buf []byte) (index uint64, err error) {
	stampEntry(buf, g.clock.nextTimestamp())
	before := g.appliedIndex()
	future := r.ApplyLog(raft.Log{Data: buf}, 0)
	raftErr := g.awaitApply(r, future)
	_, index, err = g.interpretResponse(future, raftErr, before)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", cluster.ErrUnavailable, err)
	}
	return index, nil
}

// lastIndex is the last index this node holds, in the log or under its marker.
func (g *Group) lastIndex() uint64 {
	if r := g.raft.Load(); r != nil {
		return r.LastIndex()
	}
	last, _ := g.store.LastIndex() // it has no way to fail
	if b := g.base.Load(); b != nil {
		last = max(last, b.index)
	}
	return last
}
