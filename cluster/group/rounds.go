package group

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// submitter submits the leader's proposals to raft in rounds. Proposals that arrive during
// a round form the next one and share one log write, one append per follower and one
// apply batch.
//
// Between near nodes one round runs at a time, because each costs every node a synced
// write. Over a longer round trip, rounds overlap.
type submitter struct {
	propose   func(batch []*submission) // ends each submission
	roundTrip func() time.Duration      // to a majority
	stop      <-chan struct{}           // closed when the group closes

	mu    sync.Mutex
	queue []*submission
	run   *submitterRun // nil before the first submission and after giveUp
	// crowd counts the proposals in the last round plus those waiting when it ended.
	crowd int
	// early counts the callers that got a durable notice during this round. returned counts the
	// later proposals that may be theirs. Such a caller must not count twice in crowd.
	early, returned int
	ended           time.Time     // of the last round
	took            time.Duration // smoothed duration of recent rounds
	full            chan struct{} // capacity 1; signals that crowd proposals are waiting
}

// submitterRun is the rounds of one raft instance.
type submitterRun struct {
	window    cluster.Window
	submitted map[*submission][]*submission // the batches under way, by their first submission
}

// A round waits for more proposals for at most half the duration of a round, and no
// longer than gatherMost.
const (
	gatherShare = 2
	gatherMost  = 5 * time.Millisecond
)

// submission is an encoded entry on its way to raft.
type submission struct {
	buf   []byte
	ended atomic.Bool
	// done is called once, when the submission completes. It must not block.
	done func(res cluster.Result, index, term uint64, err error)
}

func (o *submission) finish(res cluster.Result, index, term uint64, err error) {
	if o.ended.CompareAndSwap(false, true) {
		o.done(res, index, term, err)
	}
}

// add queues an entry for the next round.
func (l *submitter) add(o *submission) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue = append(l.queue, o)
	l.returned = min(l.returned+1, l.early)
	if l.run == nil {
		run := &submitterRun{submitted: map[*submission][]*submission{}}
		run.window = cluster.Window{Size: 1, RoundTrip: l.roundTrip, Round: func() bool { return l.runRound(run) }}
		l.run = run
	}
	if len(l.queue) == l.crowd {
		select {
		case l.full <- struct{}{}:
		default: // already signaled
		}
	}
	l.run.window.Wake()
}

// recordEarlyAnswers records that n callers of the current round are answered before its end.
func (l *submitter) recordEarlyAnswers(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.early += n
}

// runRound submits the queue, and reports whether there was anything to submit.
func (l *submitter) runRound(run *submitterRun) bool {
	if !run.window.Overlaps() {
		l.waitForCallers()
	}
	l.mu.Lock()
	batch := l.queue
	if l.run != run || len(batch) == 0 {
		l.mu.Unlock()
		return false
	}
	l.queue = nil
	run.submitted[batch[0]] = batch
	l.early, l.returned = 0, 0
	l.mu.Unlock()

	start := time.Now()
	l.propose(batch)

	l.mu.Lock()
	defer l.mu.Unlock()
	delete(run.submitted, batch[0])
	l.crowd = len(batch) + len(l.queue) - l.returned
	l.ended = time.Now()
	l.took += (l.ended.Sub(start) - l.took) / 8 // a moving average
	return true
}

// waitForCallers waits briefly for the callers of the last round, which often propose again at
// once. Each round costs every node a synced write.
func (l *submitter) waitForCallers() {
	l.mu.Lock()
	wait := min(l.took/gatherShare, gatherMost) - time.Since(l.ended)
	enough := l.crowd < 2 || len(l.queue) >= l.crowd
	if !enough {
		select {
		case <-l.full: // drain a stale signal
		default:
		}
	}
	l.mu.Unlock()
	if enough || wait <= 0 {
		return
	}
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case <-l.full:
	case <-t.C:
	case <-l.stop:
	}
}

// giveUp fails all submissions, because a stopping raft instance never answers its queued
// entries.
func (l *submitter) giveUp() {
	l.mu.Lock()
	waiting := l.queue
	var batch []*submission
	if l.run != nil {
		batch = slices.Concat(slices.Collect(maps.Values(l.run.submitted))...)
	}
	l.queue = nil
	l.run = nil
	l.crowd = 0
	l.mu.Unlock()
	for _, o := range waiting {
		o.finish(cluster.Result{}, 0, 0, fmt.Errorf("%w: raft has ended", errNotLeader))
	}
	for _, o := range batch {
		o.finish(cluster.Result{}, 0, 0, fmt.Errorf("%w: raft has ended", errUnknown))
	}
}

// submitEntries stamps entries, submits them to raft and completes each submission with its result.
func (g *Group) submitEntries(batch []*submission) {
	r := g.raft.Load()
	term := g.leadingTerm()
	if r == nil || term == 0 {
		for _, o := range batch {
			o.finish(cluster.Result{}, 0, 0, errNotLeader)
		}
		return
	}
	before := g.appliedIndex()
	futs := make([]raft.ApplyFuture, len(batch))
	for i, o := range batch {
		stampEntry(o.buf, g.clock.nextTimestamp())
		futs[i] = r.ApplyLog(raft.Log{Data: o.buf}, 0)
	}
	for i, o := range batch {
		raftErr := g.awaitApply(r, futs[i])
		res, index, err := g.interpretResponse(futs[i], raftErr, before)
		if err != nil {
			o.finish(res, 0, 0, err)
			continue
		}
		o.finish(res, index, term, nil)
	}
}

// interpretResponse interprets raft's response to a proposal. before is the applied index at the
// time of the proposal.
func (g *Group) interpretResponse(fut raft.ApplyFuture, err error, before uint64) (cluster.Result, uint64, error) {
	switch {
	case errors.Is(err, raft.ErrNotLeader),
		errors.Is(err, raft.ErrLeadershipTransferInProgress),
		errors.Is(err, raft.ErrEnqueueTimeout):
		return cluster.Result{}, 0, fmt.Errorf("%w: %w", errNotLeader, err)
	case err != nil:
		return cluster.Result{}, 0, fmt.Errorf("%w: %w", errUnknown, err)
	}
	a, ok := fut.Response().(*applied)
	if !ok {
		return cluster.Result{}, 0, fmt.Errorf("%w: no result", errUnknown)
	}
	if a.err != nil {
		return cluster.Result{}, 0, fmt.Errorf("%w: %w", errUnknown, a.err)
	}
	index := fut.Index()
	if a.res.Skipped || index <= before {
		// The state is ahead of the log, so all further results would be wrong: no applied index may be
		// reused (R4).
		err := fmt.Errorf("proposal at index %d, but the state was at %d", index, before)
		g.stopFatally(err)
		return cluster.Result{}, 0, fmt.Errorf("%w: %w", errUnknown, err)
	}
	return a.res, index, nil
}
