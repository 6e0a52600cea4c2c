package server

import (
	"context"
	"time"
)

// traceFlushTime is how long a stopping node tries to commit its last refusals.
const traceFlushTime = 2 * time.Second

// flushTrace must precede the end of the groups.
func (n *Node) flushTrace(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), traceFlushTime)
	defer cancel()
	if err := n.trace.Flush(ctx, true); err != nil {
		n.log.Info("the last refusals are missing from the trace", "err", err)
	}
}
