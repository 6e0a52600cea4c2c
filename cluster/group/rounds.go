package group

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// lane submits the leader's proposals to raft in rounds. Proposals that arrive during
// a round form the next one and share one log write, one append per follower and one
// apply batch.
//
// Raft sends one append at a time to a follower (guard G2), so a proposal submitted
// immediately would still wait there, and would cost an extra synced write.
type lane struct {
	propose func(batch []*offer) // ends each offer; may never return if raft ends
	life    <-chan struct{}

	mu    sync.Mutex
	queue []*offer
	round *round // under way, nil if none
	// crowd counts the proposals in the last round plus those waiting when it ended.
	crowd int
	took  time.Duration // smoothed duration of recent rounds
	full  chan struct{} // capacity 1; signals that crowd proposals are waiting
}

// A round waits for more proposals for at most half the duration of a round, and no
// longer than gatherMost.
const (
	gatherShare = 2
	gatherMost  = 5 * time.Millisecond
)

// round is a batch submitted to raft.
type round struct {
	batch []*offer
	over  bool // answered, or given up
}

// offer is one encoded entry.
type offer struct {
	buf   []byte
	ended atomic.Bool
	// done is called once, when the offer completes. It must not block.
	done func(res cluster.Result, index, term uint64, err error)
}

func (o *offer) finishOffer(res cluster.Result, index, term uint64, err error) {
	if o.ended.CompareAndSwap(false, true) {
		o.done(res, index, term, err)
	}
}

// add queues an entry for the next round.
func (l *lane) add(o *offer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue = append(l.queue, o)
	if l.round == nil {
		l.round = new(round)
		go l.runRounds(l.round)
	} else if len(l.queue) == l.crowd {
		select {
		case l.full <- struct{}{}:
		default: // already signaled
		}
	}
}

// runRounds executes rounds until the queue is empty or giveUp is called.
func (l *lane) runRounds(now *round) {
	for {
		l.waitForCallers(now)
		l.mu.Lock()
		if now.over {
			l.mu.Unlock()
			return
		}
		if len(l.queue) == 0 {
			l.round, l.crowd = nil, 0
			l.mu.Unlock()
			return
		}
		now.batch, l.queue = l.queue, nil
		l.mu.Unlock()

		start := time.Now()
		l.propose(now.batch)

		l.mu.Lock()
		if now.over {
			l.mu.Unlock()
			return
		}
		l.crowd = len(now.batch) + len(l.queue)
		l.took += (time.Since(start) - l.took) / 8
		now = new(round)
		l.round = now
		l.mu.Unlock()
	}
}

// waitForCallers waits briefly for the callers of the last round, which often propose again at
// once. Each round costs every node a synced write.
func (l *lane) waitForCallers(now *round) {
	l.mu.Lock()
	wait := min(l.took/gatherShare, gatherMost)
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
	case <-l.life:
	}
}

// giveUp fails all offers, because a stopping raft instance never answers its queued
// entries.
func (l *lane) giveUp() {
	l.mu.Lock()
	waiting, now := l.queue, l.round
	l.queue, l.round, l.crowd = nil, nil, 0
	var batch []*offer
	if now != nil {
		now.over = true
		batch = now.batch
	}
	l.mu.Unlock()
	for _, o := range waiting {
		o.finishOffer(cluster.Result{}, 0, 0, fmt.Errorf("%w: raft has ended", errNotLeader))
	}
	for _, o := range batch {
		o.finishOffer(cluster.Result{}, 0, 0, fmt.Errorf("%w: raft has ended", errUnknown))
	}
}

// submitEntries stamps entries, submits them to raft and completes each offer with its result.
// It may never return if raft stops in the meantime.
func (g *Group) submitEntries(batch []*offer) {
	r := g.raft.Load()
	term := g.leadingTerm()
	if r == nil || term == 0 {
		for _, o := range batch {
			o.finishOffer(cluster.Result{}, 0, 0, errNotLeader)
		}
		return
	}
	before := g.appliedIndex()
	futs := make([]raft.ApplyFuture, len(batch))
	for i, o := range batch {
		binary.BigEndian.PutUint64(o.buf[2:], g.clock.nextTimestamp())
		futs[i] = r.ApplyLog(raft.Log{Data: o.buf}, 0)
	}
	for i, o := range batch {
		res, index, err := g.interpretResponse(futs[i], futs[i].Error(), before)
		if err != nil {
			o.finishOffer(res, 0, 0, err)
			continue
		}
		o.finishOffer(res, index, term, nil)
	}
}

// interpretResponse interprets raft's response to a proposal. before is the applied index at the
// time of the proposal.
func (g *Group) interpretResponse(fut raft.ApplyFuture, err error, before uint64) (res cluster.Result, index uint64, _ error) {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress), errors.Is(err, raft.ErrEnqueueTimeout):
		return res, 0, fmt.Errorf("%w: %w", errNotLeader, err)
	case err != nil:
		return res, 0, fmt.Errorf("%w: %w", errUnknown, err)
	}
	a, ok := fut.Response().(*applied)
	if !ok {
		return res, 0, fmt.Errorf("%w: no result", errUnknown)
	}
	if a.err != nil {
		return res, 0, fmt.Errorf("%w: %w", errUnknown, a.err)
	}
	if index = fut.Index(); a.res.Skipped || index <= before {
		// The state is ahead of the log (rule R4), so all further results would be wrong.
		err := fmt.Errorf("proposal at index %d, but the state was at %d", index, before)
		g.stopFatally(err)
		return res, 0, fmt.Errorf("%w: %w", errUnknown, err)
	}
	return a.res, index, nil
}
