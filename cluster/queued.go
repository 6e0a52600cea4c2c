package cluster

import "context"

type queuedKey struct{}

// WithQueued returns a context for a proposal that calls queued once it has its place in the queue
// to the leader's log. A proposal that begins after that nearly always follows it in the log.
// queued is called for each attempt that gets so far, and must not block.
func WithQueued(ctx context.Context, queued func()) context.Context {
	return context.WithValue(ctx, queuedKey{}, queued)
}

// NotifyQueued calls the function that WithQueued has put into ctx, if any.
func NotifyQueued(ctx context.Context) {
	if queued, ok := ctx.Value(queuedKey{}).(func()); ok {
		queued()
	}
}
