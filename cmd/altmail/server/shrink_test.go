package server

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Space is given back once after a burst, never during one or after small writes, and
// an idle node does not look.
func TestAfterBursts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		wake := make(chan struct{}, 1)
		var written, looks, calls atomic.Uint64
		go afterBursts(ctx, wake, func() uint64 { looks.Add(1); return written.Load() }, func() { calls.Add(1) })
		step := func(what string, bytes uint64, wait time.Duration, want uint64) {
			t.Helper()
			written.Add(bytes)
			select {
			case wake <- struct{}{}:
			default:
			}
			pause(ctx, wait)
			synctest.Wait()
			if got := calls.Load(); got != want {
				t.Fatalf("%s: %d calls, want %d", what, got, want)
			}
		}
		for burst := range uint64(2) {
			step("a small write", shrinkAfter-1, time.Hour, burst)
			for range 100 {
				step("during a burst", shrinkAfter, shrinkQuiet/3, burst)
			}
			step("after a burst", 0, 2*shrinkQuiet, burst+1)
		}
		before := looks.Load()
		pause(ctx, time.Hour)
		if got := looks.Load() - before; got > 0 {
			t.Errorf("an idle node looked %d times", got)
		}
	})
}
