package job

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
)

// Batch does the same work for many items, such as accounts. No error, panic or timeout of one item
// stops the others: only the end of the context does. It is for one goroutine, and also works
// outside of a job.
type Batch struct {
	ctx   context.Context
	noun  string
	limit time.Duration

	failures int
	worst    error // the first of the most severe failures
}

// NewBatch returns a Batch whose errors call an item by noun. An item is cancelled when it has made
// no progress for limit, which must be below Job.Limit. Work that never waits may have the limit 0.
func NewBatch(ctx context.Context, noun string, limit time.Duration) *Batch {
	return &Batch{ctx: ctx, noun: noun, limit: limit}
}

// Do calls work for one item, unless the context has ended, and reports whether it succeeded. The id
// may be logged, so it must not be a user's address.
func (b *Batch) Do(id any, work func(context.Context) error) bool {
	if b.ctx.Err() != nil {
		return false
	}
	ReportProgress(b.ctx)
	err := b.runItem(work)
	if err == nil {
		return true
	}
	err = fmt.Errorf("%s %v: %w", b.noun, id, err)
	b.failures++
	if rateError(err) > rateError(b.worst) {
		b.worst = err
	}
	if w, ok := b.ctx.Value(workerKey{}).(*worker); ok {
		w.recordInterimFailure(b.ctx, err)
	}
	return false
}

func (b *Batch) runItem(work func(context.Context) error) error {
	if b.limit == 0 {
		return boundary.Run(boundary.Job, func() error { return work(b.ctx) })
	}
	ctx, dog := startWatchdog(b.ctx, b.limit, nil)
	defer dog.stop()
	err := boundary.Run(boundary.Job, func() error { return work(ctx) })
	cause := context.Cause(ctx)
	if errors.Is(cause, errStalled) {
		return errors.Join(cause, err)
	}
	return err
}

// Err returns nil if all items have succeeded. Its size does not depend on their number.
func (b *Batch) Err() error {
	err := b.worst
	if b.failures > 1 {
		err = fmt.Errorf("%d failures, such as %w", b.failures, err)
	}
	return errors.Join(err, b.ctx.Err())
}
