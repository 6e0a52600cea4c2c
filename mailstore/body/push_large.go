package body

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
)

const (
	// A push has firstPieces on their way at first, and up to maxPieces while they queue for less than
	// pieceQueue. Another large body waits about that long for its turn on the connection.
	firstPieces = 16
	maxPieces   = 128
	pieceQueue  = 100 * time.Millisecond
	// askForRoomEvery is the interval in which a push asks a peer that had no memory for it.
	askForRoomEvery = 200 * time.Millisecond
	// largeLimitFactor multiplies MaxPushBytes for the large bodies whose callers have left.
	largeLimitFactor = 4
)

// pushLarge pushes a body in pieces. While the caller waits, it accounts for the memory, so the push is
// never skipped: the group's log would stand still until the body is pulled. Afterwards the push goes on
// only within the lane's limit.
func (l *lane) pushLarge(j *pushJob) {
	ctx, cancel := context.WithCancel(cluster.WithBulk(cluster.WithProgressTo(l.s.ctx, j.caller)))
	defer cancel()
	stop := context.AfterFunc(j.caller, func() {
		size := int64(len(j.data))
		if used := l.large.Add(size); used > max(size, largeLimitFactor*l.s.opts.MaxPushBytes) {
			cancel()
		}
		<-ctx.Done()
		l.large.Add(-size)
	})
	defer stop()

	state, err := l.sendLarge(ctx, j)
	if err != nil {
		l.s.log.Debug("push failed", "peer", l.peer, "bytes", len(j.data), "err", err)
	}
	l.recordPush(j, err == nil && state == stDurable)
}

// sendLarge returns the state of a body after its push. Version 0.2.0 takes only whole bodies.
func (l *lane) sendLarge(ctx context.Context, j *pushJob) (byte, error) {
	state, err := l.sendPieces(ctx, j)
	if !errors.Is(err, cluster.ErrNoMethod) {
		return state, err
	}
	states, err := l.sendBundle(ctx, []*pushJob{j})
	if err != nil {
		return 0, err
	}
	return states[0], nil
}

// pieceResult is the outcome of sending one piece.
type pieceResult struct {
	state byte
	err   error
	took  time.Duration
}

// sendPieces sends pieces until the peer answers with a final state.
func (l *lane) sendPieces(ctx context.Context, j *pushJob) (byte, error) {
	results := make(chan pieceResult, maxPieces)
	running := 0
	defer func() {
		for range running {
			<-results
		}
	}()
	window := firstPieces
	shortest := cluster.MaxRoundTrip
	for next := 0; next < len(j.data) || running > 0; {
		for ; next < len(j.data) && running < window; next += pieceSize {
			p := piece{group: j.group, id: j.id, size: len(j.data), offset: next}
			p.data = j.data[next:min(next+pieceSize, len(j.data))]
			running++
			go func() {
				begun := time.Now()
				state, err := l.sendPiece(ctx, p)
				results <- pieceResult{state, err, time.Since(begun)}
			}()
		}
		r := <-results
		running--
		if r.err != nil || r.state != stPartial {
			return r.state, r.err
		}
		shortest = min(shortest, r.took)
		if r.took < shortest+pieceQueue {
			window = min(window+1, maxPieces)
		} else {
			window = max(window-1, 2)
		}
	}
	return 0, errors.New("the member has discarded the first pieces of a body")
}

// sendPiece sends one piece. While the peer has no memory for the body, it asks with empty pieces.
func (l *lane) sendPiece(ctx context.Context, p piece) (byte, error) {
	data := p.data
	for {
		states, err := l.callPush(ctx, cluster.MethodBodyPiece, 1, p.size, appendPieceHead(nil, p), p.data)
		switch {
		case err != nil:
			return 0, err
		case states[0] == stLater:
			p.data = nil
			if !cluster.Sleep(ctx, askForRoomEvery) {
				return 0, fmt.Errorf("wait for a member's memory: %w", ctx.Err())
			}
		case states[0] == stPartial && p.data == nil:
			p.data = data
		default:
			return states[0], nil
		}
	}
}
