package commit

import (
	"context"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
)

// memory limits the bytes of sealed copies in flight. An operation reserves all it
// needs at once, to avoid deadlock.
type memory struct {
	max       int64
	available *semaphore.Weighted
	used      atomic.Int64
}

func newMemory(max int64) *memory {
	return &memory{max: max, available: semaphore.NewWeighted(max)}
}

// reserveBytes waits to reserve n bytes, capped at the total, and returns a function that
// releases them.
func (m *memory) reserveBytes(ctx context.Context, n int64) (release func(), err error) {
	n = min(n, m.max)
	if err := m.available.Acquire(ctx, n); err != nil {
		return nil, fmt.Errorf("no memory for a sealed message: %w", err)
	}
	m.used.Add(n)
	return func() { m.releaseBytes(n) }, nil
}

// tryReserve reserves n bytes if they are free. An operation that holds memory must not wait.
func (m *memory) tryReserve(n int64) bool {
	ok := m.available.TryAcquire(n)
	if ok {
		m.used.Add(n)
	}
	return ok
}

func (m *memory) releaseBytes(n int64) {
	if n > 0 {
		m.used.Add(-n)
		m.available.Release(n)
	}
}
