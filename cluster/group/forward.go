package group

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	port "altmail.se/altmail/cluster/transport"
)

// forwardPatience is how long a forward waits for an operation that the leader cannot
// submit yet, for example because its body is missing. The leader then answers "still
// under way" for it, so that it does not delay the others.
const forwardPatience = 100 * time.Millisecond

// forwarder sends this node's proposals to the leader in batches. The next batch
// accumulates while earlier calls are in flight.
type forwarder struct {
	g      *Group
	window cluster.Window

	mu    sync.Mutex
	queue []*fwdOp
	// awaited holds the operations whose callers wait. Callers may share an id.
	awaited map[cluster.OpID][]*fwdOp
}

type fwdOp struct {
	ctx  context.Context
	id   raft.ServerID
	p    cluster.Proposal
	done chan fwdResult // buffered for one result
	here waiter         // waits for the local apply of the returned index
	// begun means that the leader has started the operation. It may then take effect
	// regardless of how later calls end.
	begun bool
	// results are those of the entries with its id that this node has applied meanwhile.
	// They are under forwarder.mu.
	results map[position][]byte
}

type fwdResult struct {
	out cluster.Outcome
	err error
}

// fail ends an operation without an outcome.
func (op *fwdOp) fail(err error) {
	if op.begun {
		err = fmt.Errorf("%w: %w", errUnknown, err)
	}
	op.done <- fwdResult{err: err}
}

// forwardProposal forwards a proposal and returns its outcome once this node has applied it.
func (f *forwarder) forwardProposal(ctx context.Context, id raft.ServerID, p cluster.Proposal) (cluster.Outcome, error) {
	op := &fwdOp{ctx: ctx, id: id, p: p, done: make(chan fwdResult, 1)}
	defer f.forgetOperation(op)
	f.mu.Lock()
	f.awaited[p.Op] = append(f.awaited[p.Op], op)
	f.queue = append(f.queue, op)
	f.mu.Unlock()
	f.window.Wake()
	select {
	case r := <-op.done:
		return r.out, r.err
	case <-ctx.Done():
		f.g.applied.cancelWaiter(&op.here)
		return cluster.Outcome{}, fmt.Errorf("%w: %w", errUnknown, ctx.Err())
	}
}

func (f *forwarder) forgetOperation(op *fwdOp) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if rest := slices.DeleteFunc(f.awaited[op.p.Op], func(o *fwdOp) bool { return o == op }); len(rest) > 0 {
		f.awaited[op.p.Op] = rest
	} else {
		delete(f.awaited, op.p.Op)
	}
}

// recordResults keeps the results of awaited operations. An entry can be applied here before
// the leader's reply names it.
func (f *forwarder) recordResults(entries []cluster.Entry, results []cluster.Result) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range entries {
		e := &entries[i]
		for _, op := range f.awaited[e.Op] {
			if op.results == nil {
				op.results = make(map[position][]byte, 1)
			}
			op.results[position{e.Term, e.Index}] = results[i].Value
		}
	}
}

// awaitLocalResult ends an operation with the result that this node gets from the entry at p.
// There is none if another leader has replaced the entry, or if it came with a whole state.
func (f *forwarder) awaitLocalResult(op *fwdOp, p position) {
	op.begun, op.here.term = true, p.term
	f.g.applied.onApplied(&op.here, p.index, func(err error) {
		f.mu.Lock()
		value, ok := op.results[p]
		f.mu.Unlock()
		switch {
		case err != nil:
			op.fail(err)
		case !ok:
			op.fail(fmt.Errorf("entry %d of term %d was not applied here", p.index, p.term))
		default:
			op.done <- fwdResult{out: cluster.Outcome{Index: p.index, Value: value}}
		}
	})
}

// sendQueued sends one batch, and reports whether the leader answered.
func (f *forwarder) sendQueued() bool {
	f.mu.Lock()
	batch := f.takeBatch()
	more := len(f.queue) > 0
	f.mu.Unlock()
	if more {
		f.window.Hurry()
	}
	return len(batch) > 0 && f.sendBatch(batch)
}

// takeBatch removes a batch for one leader from the queue. mu is held.
func (f *forwarder) takeBatch() []*fwdOp {
	var batch []*fwdOp
	size := 0
	rest := f.queue[:0]
	for _, op := range f.queue {
		n := len(op.p.Command) + len(op.p.Bodies)*refSize + 64
		if op.ctx.Err() != nil {
			continue // its caller has left
		}
		isFull := len(batch) == maxForwardOps/2 || size+n > maxForwardBytes/2
		if len(batch) > 0 && (isFull || op.id != batch[0].id) {
			rest = append(rest, op)
			continue
		}
		batch = append(batch, op)
		size += n
	}
	clear(f.queue[len(rest):])
	f.queue = rest
	return batch
}

// callForward sends a batch to its leader. It returns one answer for each operation, the
// leader's term, and the term that this node has stated as one of a pair, or 0.
func (f *forwarder) callForward(batch []*fwdOp) (as []answer, term, pairTerm uint64, err error) {
	g := f.g
	id := batch[0].id
	req := []byte{wireVersion}
	req = binary.BigEndian.AppendUint16(req, uint16(len(batch)))
	for _, op := range batch {
		left := opLimit
		if d, ok := op.ctx.Deadline(); ok {
			left = min(left, time.Until(d))
		}
		req = appendForwarded(req, &op.p, left)
	}
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.CallWait)
	defer cancel()
	// Cancel the call if the leader changes.
	stop := g.whileLeader(id, cancel)
	defer stop()
	if inject := g.o.test.onForward; inject != nil {
		if err := inject(); err != nil {
			return nil, 0, 0, err
		}
	}
	resp, pairTerm, err := g.callLeader(ctx, id, cluster.MethodForward, req)
	if err != nil {
		return nil, 0, 0, err
	}
	term, as, err = decodeAnswers(resp)
	if err != nil {
		return nil, 0, 0, err
	}
	if len(as) != len(batch) {
		return nil, 0, 0, fmt.Errorf("%w: %d answers to %d operations", errWire, len(as), len(batch))
	}
	return as, term, pairTerm, nil
}

// sendBatch forwards a batch, passes each answer to its operation, and reports whether the
// leader has answered.
func (f *forwarder) sendBatch(batch []*fwdOp) (answered bool) {
	g := f.g
	id := batch[0].id
	as, term, pairTerm, err := f.callForward(batch)
	if err != nil {
		// A call had no effect if it was never sent or reached a node outside the group.
		// After any other failure the outcome is unknown.
		kind := errUnknown
		if errors.Is(err, port.ErrNotSent) || errors.Is(err, port.ErrNoMethod) || errors.Is(err, cluster.ErrNotMember) {
			kind = errNotLeader
		}
		for _, op := range batch {
			op.fail(fmt.Errorf("%w: %w", kind, err))
		}
		return false
	}
	notice := commitNotice{leader: id, term: term}
	stored := commitNotice{leader: id, term: pairTerm}
	var again []*fwdOp
	for i, a := range as {
		op := batch[i]
		if a.code == codePending {
			op.begun = true
			again = append(again, op)
			continue
		}
		if a.code == codeStored {
			stored.index = max(stored.index, a.index)
			f.awaitLocalResult(op, position{stored.term, a.index})
			continue
		}
		if a.code != codeDone {
			op.fail(errOf(a.code))
			continue
		}
		notice.index = max(notice.index, a.index)
		// A client must see its own change on this node, so the local apply wakes the
		// caller.
		g.applied.onApplied(&op.here, a.index, func(err error) {
			if err != nil {
				err = fmt.Errorf("%w: %w", errUnknown, err)
			}
			op.done <- fwdResult{cluster.Outcome{Index: a.index, Value: a.value}, err}
		})
	}
	if len(again) > 0 {
		f.mu.Lock()
		f.queue = append(f.queue, again...)
		f.mu.Unlock()
		f.window.Wake()
	}
	if notice.index > 0 && term > 0 {
		g.trans.passCommitNotice(notice)
	}
	if stored.index > 0 {
		g.trans.passDurableNotice(stored)
	}
	return true
}

// watch is a call that is canceled when the leader changes.
type watch struct {
	id     raft.ServerID
	giveUp func()
}

// whileLeader calls giveUp when id is no longer the leader this node knows, as
// long as stop was not called. giveUp must not block, and may be called twice.
func (g *Group) whileLeader(id raft.ServerID, giveUp func()) (stop func()) {
	w := &watch{id, giveUp}
	g.mu.Lock()
	g.watches[w] = struct{}{}
	g.mu.Unlock()
	if now, _ := g.leader(); now != id {
		giveUp() // the leader changed before the watch was registered
	}
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.watches, w)
	}
}

// dropWatches cancels the calls to former leaders.
func (g *Group) dropWatches() {
	now, _ := g.leader()
	g.mu.Lock()
	defer g.mu.Unlock()
	for w := range g.watches {
		if w.id != now {
			delete(g.watches, w)
			w.giveUp()
		}
	}
}

// handleForward works on another node's proposals. The other node of a pair gets its
// answer as soon as the entries are durable here.
func (g *Group) handleForward(ctx context.Context, from cluster.NodeID, c caller, req []byte) ([]byte, error) {
	ops, err := decodeForward(req)
	if err != nil {
		return nil, err
	}
	as := make([]answer, len(ops))
	term := g.leadingTerm()
	if term == 0 {
		for i := range as {
			as[i].code = codeNotLeader
		}
		return appendAnswers(nil, 0, as), nil
	}
	work := make([]*op, len(ops))
	for i := range ops {
		octx, cancel := context.WithTimeout(ctx, ops[i].left)
		work[i] = g.beginProposal(octx, from, ops[i].p)
		cancel()
	}
	announced := g.awaitOperations(ctx, c, work)
	size, early := 0, 0
	for i, o := range work {
		select {
		case <-o.done:
			as[i] = answer{code: codeOf(o.err), index: o.out.Index, value: o.out.Value}
			if o.err == nil && o.term != term {
				term = 0 // the results span two terms, so they are no commit notice
			}
			size += len(o.out.Value)
			if size > maxForwardBytes && size > len(o.out.Value) {
				as[i] = answer{code: codeUnknown} // the retry gets the remembered result
			}
		default:
			if index := o.indexIn(c.term); index != 0 && index <= announced {
				as[i] = answer{code: codeStored, index: index}
				o.announced.Store(true)
				early++
				continue
			}
			as[i].code = codePending
			g.inflight.keepForRetry(ops[i].p.Op, o, &g.o.Tuning)
		}
	}
	g.lane.recordEarlyAnswers(early)
	if term != 0 {
		var carried uint64
		for _, a := range as {
			if a.code == codeDone {
				carried = max(carried, a.index)
			}
		}
		g.notices.recordCarried(from, carried)
	}
	return appendAnswers(nil, term, as), nil
}

// awaitOperations waits a limited time for forwarded operations to end. For the other node
// of a pair it waits only until their entries are durable, and returns the index to announce.
func (g *Group) awaitOperations(ctx context.Context, c caller, work []*op) (announced uint64) {
	// A submitted operation takes a round trip or two. Answering early would add another.
	patience, cancel := context.WithTimeout(ctx, forwardPatience)
	defer cancel()
	commit, cancel := context.WithTimeout(ctx, g.o.Tuning.CallWait/2)
	defer cancel()
	paired := g.isPairedWith(c)
	var last uint64
	for _, o := range work {
		var logged <-chan struct{}
		if paired {
			logged = o.logged
		}
		select {
		case <-o.done:
		case <-logged:
		case <-patience.Done():
			if o.submitted.Load() {
				select {
				case <-o.done:
				case <-logged:
				case <-commit.Done():
				}
			}
		}
		last = max(last, o.indexIn(c.term))
	}
	if !paired || last == 0 {
		return 0
	}
	select {
	case <-g.store.WhenDurable(last):
	case <-commit.Done():
	}
	if !g.announceDurable(c, last) {
		return 0
	}
	return last
}
