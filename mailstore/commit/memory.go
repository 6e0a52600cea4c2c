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
	// large admits the larger reservations to a part of available. They may last for a long transfer, and
	// small ones must neither lack memory nor queue behind them.
	large *semaphore.Weighted
	used  atomic.Int64
}

// smallReservation is the size in bytes up to which a reservation may use all of the memory.
const smallReservation = 1 << 20

func computeLargeShare(total int64) int64 { return total - total/8 }

func newMemory(max int64) *memory {
	return &memory{max: max, available: semaphore.NewWeighted(max), large: semaphore.NewWeighted(computeLargeShare(max))}
}

// reserveBytes waits to reserve n bytes, capped at what they may use, and returns a function that
// releases them.
func (m *memory) reserveBytes(ctx context.Context, n int64) (release func(), err error) {
	n = min(n, m.max)
	if n <= smallReservation {
		return m.takeBytes(ctx, n)
	}
	n = min(n, computeLargeShare(m.max))
	if err := m.large.Acquire(ctx, n); err != nil {
		return nil, fmt.Errorf("no memory for a large message: %w", err)
	}
	releaseTaken, err := m.takeBytes(ctx, n)
	if err != nil {
		m.large.Release(n)
		return nil, err
	}
	return func() {
		releaseTaken()
		m.large.Release(n)
	}, nil
}

// takeBytes waits for n of the available bytes.
func (m *memory) takeBytes(ctx context.Context, n int64) (release func(), err error) {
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
