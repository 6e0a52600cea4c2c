// Package diskfull makes writes wait while the disk is full.
//
// Pebble, the journal and the Raft logs cannot continue after a failed write. A write
// that fails for lack of space has harmed nothing, so it is repeated until it succeeds,
// and the stores see only a slow disk. A failed sync is never repeated, because the
// kernel may have dropped the data.
package diskfull

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"syscall"
	"time"
)

// retryEvery is the pause between two attempts of a write.
const retryEvery = 250 * time.Millisecond

// Is reports whether err means that the disk is full or the user's disk quota is used up.
func Is(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// Waiter repeats the writes of one node. It is safe for concurrent use. A nil Waiter
// repeats nothing.
type Waiter struct {
	ctx   context.Context
	log   *slog.Logger
	fatal func(error)

	mu      sync.Mutex
	waiting int       // writes
	since   time.Time // when waiting last rose from 0
}

// NewWaiter returns a Waiter for a node that runs until ctx ends. A write that still
// waits then calls fatal, because its store cannot be closed.
func NewWaiter(ctx context.Context, log *slog.Logger, fatal func(error)) *Waiter {
	return &Waiter{ctx: ctx, log: log, fatal: fatal}
}

// Retry calls write until it returns anything but a full disk, and returns that result.
func (w *Waiter) Retry(write func() error) error {
	err := write()
	if err == nil || w == nil || !Is(err) {
		return err
	}
	w.beginWait(err)
	defer w.endWait()
	t := time.NewTicker(retryEvery)
	defer t.Stop()
	for Is(err) {
		select {
		case <-t.C:
		case <-w.ctx.Done():
			w.fatal(fmt.Errorf("stopped while the disk was full; no acknowledged change is lost: %w", err))
			return err
		}
		err = write()
	}
	return err
}

func (w *Waiter) beginWait(err error) {
	w.mu.Lock()
	w.waiting++
	first := w.waiting == 1
	if first {
		w.since = time.Now()
	}
	w.mu.Unlock()
	if first {
		w.log.Error("the disk is full; this node refuses mail and continues by itself when there is space", "err", err)
	}
}

func (w *Waiter) endWait() {
	w.mu.Lock()
	w.waiting--
	last, since := w.waiting == 0, w.since
	w.mu.Unlock()
	if last && w.ctx.Err() == nil {
		w.log.Info("the disk has space again", "waited", time.Since(since).Round(time.Millisecond))
	}
}

// Waited returns for how long writes have been waiting for space, or 0 if none waits.
func (w *Waiter) Waited() time.Duration {
	if w == nil {
		return 0
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.waiting == 0 {
		return 0
	}
	return max(time.Since(w.since), 1)
}
