package commit

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxPiece bounds the messages that one StoreFlags, Expunge or Copy changes
	// (H16): other accounts of the group wait for one piece, not for all.
	maxPiece = 1000
	// maxInFlight bounds the pieces of one change that are proposed at a time, whatever the
	// pacer admits.
	maxInFlight = 64
)

// largeChange is a change to many messages, which takes one log entry for each piece.
type largeChange struct {
	// build returns the command for a piece, and the rights that it needs. It may be called
	// again for the same piece.
	build func(context.Context, []*commandpb.UIDRange) (*commandpb.Command, []need, error)
	// collect gets the result of each piece that has taken effect, in the order of the UIDs.
	// It gets the first result before the second piece is built. The two functions never run at
	// the same time.
	collect func(*commandpb.Result)
}

// piece is one log entry of a largeChange.
type piece struct {
	op    cluster.OpID
	after []byte // the operation id of the piece before, if that was still in flight
	uids  []mailstore.UID

	proposal boundary.Group
	ended    atomic.Bool
	result   *commandpb.Result // valid once the proposal has ended without an error
	err      error
}

// pieceQueue holds the pieces of a change that were proposed and not collected yet.
type pieceQueue struct {
	largeChange
	w        *Writer
	account  *lookup.Account
	inFlight []*piece // oldest first
	err      error    // the first one
}

// proposePieces applies a change to ascending UIDs, and returns the first error. The pieces take
// effect in order, and none does unless all before it have. Each has its own timeout, because
// changing a million messages takes more than five seconds.
//
// After the first piece, as many are in flight as the pacer admits, so that a change does not take
// a round trip for each. Without a pacer, there is one at a time.
func (w *Writer) proposePieces(ctx context.Context, a *lookup.Account, uids []mailstore.UID, c largeChange) error {
	q := &pieceQueue{largeChange: c, w: w, account: a}
	window := 1
	for len(uids) > 0 && q.err == nil {
		n, done, err := nextPiece(ctx, min(len(uids), maxPiece))
		if err != nil {
			q.collectAll(ctx)
			q.recordError(err)
			return q.err
		}
		q.addPiece(ctx, uids[:n], done)
		uids = uids[n:]
		q.collectEnded(ctx, window)
		if hasPacer(ctx) {
			window = maxInFlight
		}
	}
	q.collectAll(ctx)
	return q.err
}

// addPiece proposes the next piece, and calls done when that has ended.
func (q *pieceQueue) addPiece(ctx context.Context, uids []mailstore.UID, done func()) {
	p := &piece{op: NewOp(), uids: uids}
	if n := len(q.inFlight); n > 0 {
		p.after = q.inFlight[n-1].op[:]
	}
	q.inFlight = append(q.inFlight, p)
	q.startProposal(ctx, p, done)
}

// startProposal proposes a piece in a goroutine. It returns once the proposal is queued or has
// ended, so that the pieces nearly always reach the log in order.
func (q *pieceQueue) startProposal(ctx context.Context, p *piece, done func()) {
	queued := make(chan struct{})
	closeQueued := sync.OnceFunc(func() { close(queued) })
	p.ended.Store(false)
	p.proposal.Go(func() {
		defer closeQueued()
		defer done()
		defer p.ended.Store(true)
		p.result, p.err = q.proposePiece(cluster.WithQueued(ctx, closeQueued), p)
	})
	<-queued
}

// proposePiece builds the command of a piece, and proposes it.
func (q *pieceQueue) proposePiece(ctx context.Context, p *piece) (*commandpb.Result, error) {
	ctx, cancel := q.w.withDefaultTimeout(ctx)
	defer cancel()
	c, needs, err := q.build(ctx, command.EncodeUIDs(mailstore.UIDSetOf(p.uids)))
	if err != nil {
		return nil, err
	}
	c.After = p.after
	return q.w.proposeOperationAsUser(ctx, q.account, p.op, c, needs...)
}

// collectEnded collects the oldest pieces that have ended. It waits until fewer than limit are in
// flight.
func (q *pieceQueue) collectEnded(ctx context.Context, limit int) {
	for len(q.inFlight) > 0 {
		if len(q.inFlight) < limit && !q.inFlight[0].ended.Load() {
			return
		}
		q.collectOldest(ctx)
	}
}

// collectAll waits for all pieces in flight, and collects them.
func (q *pieceQueue) collectAll(ctx context.Context) { q.collectEnded(ctx, 0) }

// collectOldest waits for the oldest piece in flight, and collects its result or its error. If a
// piece ends with an unknown outcome, later ones may still take effect, and are collected.
func (q *pieceQueue) collectOldest(ctx context.Context) {
	p := q.inFlight[0]
	p.proposal.Wait()
	if q.err == nil && errors.Is(p.err, errStale) {
		q.repeatStale(ctx)
		p.proposal.Wait()
	}
	q.inFlight = q.inFlight[1:]
	if p.err != nil {
		q.recordError(p.err)
		return
	}
	q.collect(p.result)
}

// recordError keeps err, unless an earlier piece has failed.
func (q *pieceQueue) recordError(err error) {
	if q.err == nil {
		q.err = err
	}
}

// repeatStale proposes again the pieces that reached the log too early, and so did nothing. They
// keep their operation ids, so each takes effect once. The pacer has admitted them before.
func (q *pieceQueue) repeatStale(ctx context.Context) {
	for _, p := range q.inFlight {
		p.proposal.Wait()
		if errors.Is(p.err, errStale) {
			q.startProposal(ctx, p, func() {})
		}
	}
}
