package server

import (
	"context"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/trace"
)

// traceFlushTime is how long a stopping node tries to commit its last refusals.
const traceFlushTime = 2 * time.Second

func (n *Node) traceFor() time.Duration { return n.currentConfig().TraceFor() }

func (n *Node) newRecorder() *trace.Recorder {
	return trace.New(trace.Config{
		Lookup: n.lookup, Commit: n.commit, Log: n.log, Now: n.clock.now,
		Peers: n.port, Members: func() []cluster.NodeID { return n.otherMembers(cluster.Directory) },
	})
}

// flushTrace must precede the end of the groups.
func (n *Node) flushTrace(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), traceFlushTime)
	defer cancel()
	if err := n.trace.Flush(ctx, true); err != nil {
		n.log.Info("the last refusals are missing from the trace", "err", err)
	}
}
