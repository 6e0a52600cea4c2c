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

// forwardOverhead is an upper bound of the bytes that an operation needs in a forward, besides
// its command and its body references.
const forwardOverhead = 64

// forwarder sends this node's proposals to the leader in batches. The next batch
// accumulates while earlier calls are in flight.
type forwarder struct {
	g      *Group
	window cluster.Window

	mu    sync.Mutex
	queue []*forwardedOp
	// awaited holds the operations whose callers wait. Callers may share an id.
	awaited map[cluster.OpID][]*forwardedOp
}

// forwardedOp is a proposal on its way from this node to the leader.
type forwardedOp struct {
	ctx    context.Context
	leader raft.ServerID
	p      cluster.Proposal
	done   chan forwardResult // buffered for one result
	here   waiter             // waits for the local apply of the returned index
	// begun means that the leader has started the operation. It may then take effect
	// regardless of how later calls end.
	begun bool
	// results are those of the entries with its id that this node has applied meanwhile.
	// They are under forwarder.mu.
	results map[position][]byte
}

type forwardResult struct {
	out cluster.Outcome
	err error
}

// fail ends an operation without an outcome.
func (op *forwardedOp) fail(err error) {
	if op.begun {
		err = fmt.Errorf("%w: %w", errUnknown, err)
	}
	op.done <- forwardResult{err: err}
}

// forwardProposal forwards a proposal and returns its outcome once this node has applied it.
func (f *forwarder) forwardProposal(ctx context.Context, id raft.ServerID, p cluster.Proposal) (cluster.Outcome, error) {
	op := &forwardedOp{ctx: ctx, leader: id, p: p, done: make(chan forwardResult, 1)}
	defer f.forgetOperation(op)
	f.mu.Lock()
	f.awaited[p.Op] = append(f.awaited[p.Op], op)
	f.queue = append(f.queue, op)
	f.mu.Unlock()
	f.window.Wake()
	cluster.NotifyQueued(ctx)
	select {
	case r := <-op.done:
		return r.out, r.err
	case <-ctx.Done():
		f.g.applied.cancelWaiter(&op.here)
		return cluster.Outcome{}, fmt.Errorf("%w: %w", errUnknown, ctx.Err())
	}
}

func (f *forwarder) forgetOperation(op *forwardedOp) {
	f.mu.Lock()
	defer f.mu.Unlock()
	rest := slices.DeleteFunc(f.awaited[op.p.Op], func(o *forwardedOp) bool { return o == op })
	if len(rest) > 0 {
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
func (f *forwarder) awaitLocalResult(op *forwardedOp, p position) {
	op.begun = true
	op.here.term = p.term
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
			op.done <- forwardResult{out: cluster.Outcome{Index: p.index, Value: value}}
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
	if len(batch) == 0 {
		return false
	}
	return f.sendBatch(batch)
}

// takeBatch removes a batch for one leader from the queue. mu is held.
func (f *forwarder) takeBatch() []*forwardedOp {
	var batch []*forwardedOp
	size := 0
	rest := f.queue[:0]
	for _, op := range f.queue {
		n := len(op.p.Command) + len(op.p.Bodies)*refSize + forwardOverhead
		if op.ctx.Err() != nil {
			continue // its caller has left
		}
		isFull := len(batch) == maxForwardOps/2 || size+n > maxForwardBytes/2
		if len(batch) > 0 && (isFull || op.leader != batch[0].leader) {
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
func (f *forwarder) callForward(batch []*forwardedOp) (answers []answer, term, pairTerm uint64, err error) {
	g := f.g
	id := batch[0].leader
	req := []byte{wireVersion}
	req = binary.BigEndian.AppendUint16(req, uint16(len(batch)))
	for _, op := range batch {
		left := opLimit
		if d, ok := cluster.FindDeadline(op.ctx); ok {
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
	term, answers, err = decodeAnswers(resp)
	if err != nil {
		return nil, 0, 0, err
	}
	if len(answers) != len(batch) {
		return nil, 0, 0, fmt.Errorf("%w: %d answers to %d operations", errWire, len(answers), len(batch))
	}
	return answers, term, pairTerm, nil
}

// sendBatch forwards a batch, passes each answer to its operation, and reports whether the
// leader has answered.
func (f *forwarder) sendBatch(batch []*forwardedOp) (answered bool) {
	g := f.g
	id := batch[0].leader
	answers, term, pairTerm, err := f.callForward(batch)
	if err != nil {
		failBatch(batch, err)
		return false
	}

	committed := commitNotice{leader: id, term: term}
	stored := commitNotice{leader: id, term: pairTerm}
	var again []*forwardedOp
	for i, a := range answers {
		op := batch[i]
		switch a.code {
		case codePending:
			op.begun = true
			again = append(again, op)
		case codeStored:
			stored.index = max(stored.index, a.index)
			f.awaitLocalResult(op, position{stored.term, a.index})
		case codeDone:
			committed.index = max(committed.index, a.index)
			f.finishWhenApplied(op, a)
		default:
			op.fail(errOf(a.code))
		}
	}

	if len(again) > 0 {
		f.mu.Lock()
		f.queue = append(f.queue, again...)
		f.mu.Unlock()
		f.window.Wake()
	}
	if committed.index > 0 && term > 0 {
		g.trans.passCommitNotice(committed)
	}
	if stored.index > 0 {
		g.trans.passDurableNotice(stored)
	}
	return true
}

// failBatch ends the operations of a call that has failed. A call had no effect if it was never
// sent or reached a node outside the group. After any other failure the outcome is unknown.
func failBatch(batch []*forwardedOp, err error) {
	kind := errUnknown
	if errors.Is(err, port.ErrNotSent) || errors.Is(err, port.ErrNoMethod) || errors.Is(err, cluster.ErrNotMember) {
		kind = errNotLeader
	}
	for _, op := range batch {
		op.fail(fmt.Errorf("%w: %w", kind, err))
	}
}

// finishWhenApplied ends an operation with the leader's answer once this node has applied the
// entry, because a client must see its own change on this node.
func (f *forwarder) finishWhenApplied(op *forwardedOp, a answer) {
	f.g.applied.onApplied(&op.here, a.index, func(err error) {
		if err != nil {
			err = fmt.Errorf("%w: %w", errUnknown, err)
		}
		op.done <- forwardResult{cluster.Outcome{Index: a.index, Value: a.value}, err}
	})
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
	answers := make([]answer, len(ops))
	term := g.leadingTerm()
	if term == 0 {
		for i := range answers {
			answers[i].code = codeNotLeader
		}
		return appendAnswers(nil, 0, answers), nil
	}

	work := make([]*op, len(ops))
	for i := range ops {
		opCtx, cancel := context.WithTimeout(ctx, ops[i].left)
		work[i] = g.beginProposal(opCtx, from, ops[i].p)
		cancel()
	}
	announced := g.awaitOperations(ctx, c, work)

	resultBytes, earlyAnswers := 0, 0
	for i, o := range work {
		if o.isDone() {
			if o.err == nil && o.term != term {
				term = 0 // the results span two terms, so they are no commit notice
			}
			answers[i] = o.makeAnswer(resultBytes)
			resultBytes += len(o.out.Value)
			continue
		}
		if index := o.indexIn(c.term); index != 0 && index <= announced {
			// The caller takes the result from its own apply.
			answers[i] = answer{code: codeStored, index: index}
			o.announced.Store(true)
			earlyAnswers++
			continue
		}
		answers[i].code = codePending
		g.inflight.keepForRetry(ops[i].p.Op, o, &g.o.Tuning)
	}

	g.submitter.recordEarlyAnswers(earlyAnswers)
	if term != 0 {
		g.notices.recordCarried(from, findHighestDone(answers))
	}
	return appendAnswers(nil, term, answers), nil
}

// makeAnswer returns the answer for an operation that has ended. earlierBytes is the size of
// the results before it in the reply. The first result always fits.
func (o *op) makeAnswer(earlierBytes int) answer {
	if earlierBytes > 0 && earlierBytes+len(o.out.Value) > maxForwardBytes {
		return answer{code: codeUnknown} // the retry gets the remembered result
	}
	return answer{code: codeOf(o.err), index: o.out.Index, value: o.out.Value}
}

// findHighestDone returns the highest index that the answers report as committed, or 0.
func findHighestDone(answers []answer) uint64 {
	var highest uint64
	for _, a := range answers {
		if a.code == codeDone {
			highest = max(highest, a.index)
		}
	}
	return highest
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
		var logged <-chan struct{} // nil is never ready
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
