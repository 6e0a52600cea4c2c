package cluster

import (
	"context"
	"errors"
	"sync"
	"time"
)

type (
	stallKey struct{}
	bulkKey  struct{}
)

// stallContext is a context whose deadline moves with the progress of a transfer.
type stallContext struct {
	context.Context                 // the parent
	life            context.Context // its cause says why the context has ended
	limit           time.Duration

	mu    sync.Mutex
	due   time.Time
	timer *time.Timer
}

// WithStallTimeout returns a context that ends with context.DeadlineExceeded once ReportProgress has not
// been called for limit. Transfers use it instead of a fixed time, which is too short for some link.
func WithStallTimeout(parent context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	life, end := context.WithCancelCause(parent)
	c := &stallContext{Context: parent, life: life, limit: limit, due: time.Now().Add(limit)}
	c.timer = time.AfterFunc(limit, func() { end(context.DeadlineExceeded) })
	return c, func() {
		end(nil)
		c.timer.Stop()
	}
}

func (c *stallContext) Done() <-chan struct{} { return c.life.Done() }

func (c *stallContext) Err() error {
	err := c.life.Err()
	if err != nil && errors.Is(context.Cause(c.life), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return err
}

func (c *stallContext) Value(key any) any {
	if key == (stallKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// AfterFunc lets package context derive a context from this one without a goroutine.
func (c *stallContext) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(c.life, f) }

func findStallContext(ctx context.Context) *stallContext {
	c, _ := ctx.Value(stallKey{}).(*stallContext)
	return c
}

// ReportProgress restarts all stall timeouts from which ctx is derived.
func ReportProgress(ctx context.Context) {
	for c := findStallContext(ctx); c != nil; c = findStallContext(c.Context) {
		c.mu.Lock()
		if c.life.Err() == nil {
			c.due = time.Now().Add(c.limit)
			c.timer.Reset(c.limit)
		}
		c.mu.Unlock()
	}
}

// WithProgressTo returns a context that ends with ctx, but whose progress counts for waiter instead.
func WithProgressTo(ctx, waiter context.Context) context.Context {
	return context.WithValue(ctx, stallKey{}, findStallContext(waiter))
}

// FindDeadline is like ctx.Deadline, but also considers when the nearest stall timeout will end ctx if
// there is no more progress.
func FindDeadline(ctx context.Context) (time.Time, bool) {
	fixed, isFixed := ctx.Deadline()
	c := findStallContext(ctx)
	if c == nil || c.life.Err() != nil || ctx.Done() == nil {
		return fixed, isFixed
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if isFixed && fixed.Before(c.due) {
		return fixed, true
	}
	return c.due, true
}

// WithBulk returns a context whose pushes and fetches use other connections than those of small bodies.
func WithBulk(ctx context.Context) context.Context { return context.WithValue(ctx, bulkKey{}, true) }

// IsBulk reports whether ctx is derived from WithBulk.
func IsBulk(ctx context.Context) bool { return ctx.Value(bulkKey{}) != nil }
