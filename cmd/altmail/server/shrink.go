package server

import (
	"context"
	"errors"
	"time"
)

// The node gives space back once the journal has taken shrinkAfter bytes and then
// nothing for shrinkQuiet. The amount bounds the cost of growing again per byte
// written.
const (
	shrinkAfter = 16 << 20
	shrinkQuiet = 500 * time.Millisecond
)

// shrink gives back the disk space that only a busy node needs: spare journal files,
// free pages of the Raft logs and the state's write-ahead log.
func (n *Node) shrink() {
	afterBursts(n.ctx, n.journal.Filled(), func() uint64 { return n.journal.Stats().Bytes }, func() {
		if err := errors.Join(n.journal.Renew(), n.db.Flush()); err != nil && n.ctx.Err() == nil {
			n.log.Warn("could not give back unused disk space", "err", err)
		}
		n.node.Shrink()
	})
}

// afterBursts calls do when written has grown by shrinkAfter and then stands still,
// until ctx ends. It starts to look only after a signal on wake, so an idle node runs
// no timer.
func afterBursts(ctx context.Context, wake <-chan struct{}, written func() uint64, do func()) {
	var done uint64
	for {
		select {
		case <-ctx.Done():
			return
		case <-wake:
		}
		if written()-done < shrinkAfter {
			continue
		}
		for now := written(); now != done; now = written() {
			done = now
			if !pause(ctx, shrinkQuiet) {
				return
			}
		}
		do()
	}
}
