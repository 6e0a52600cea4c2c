package job

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
)

// The reasons for which a watchdog cancels work.
var (
	errStalled  = errors.New("no progress")
	errRelieved = errors.New("this node is no longer responsible")
)

// whenEvery is how often Job.When is asked while a job runs or has failed.
const whenEvery = time.Second

// watchdog cancels a run, or an item of a batch, that makes no progress. It sets no deadline,
// because that would replace the shorter default timeouts of the read and write APIs.
type watchdog struct {
	limit  time.Duration
	when   func() bool // may be nil
	parent *watchdog   // of the enclosing work, or nil
	cancel context.CancelCauseFunc

	mu       sync.Mutex
	progress time.Time
	timer    *time.Timer // nil when the work has ended
}

type watchdogKey struct{}

func findWatchdog(ctx context.Context) *watchdog {
	w, _ := ctx.Value(watchdogKey{}).(*watchdog)
	return w
}

// ReportProgress notes that long work is advancing, so that its limit begins again. A Batch calls it
// for each item. Outside of a job or batch it does nothing.
func ReportProgress(ctx context.Context) {
	for w := findWatchdog(ctx); w != nil; w = w.parent {
		w.mu.Lock()
		w.progress = time.Now()
		w.mu.Unlock()
	}
}

// startWatchdog returns the context for the watched work. The caller must call stop.
func startWatchdog(ctx context.Context, limit time.Duration, when func() bool) (context.Context, *watchdog) {
	w := &watchdog{limit: limit, when: when, parent: findWatchdog(ctx), progress: time.Now()}
	ctx, w.cancel = context.WithCancelCause(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = time.AfterFunc(w.choosePause(), w.checkWork)
	return context.WithValue(ctx, watchdogKey{}, w), w
}

// choosePause returns the time until the next check. The caller holds mu.
func (w *watchdog) choosePause() time.Duration {
	if w.when != nil {
		return whenEvery
	}
	return w.limit - time.Since(w.progress)
}

func (w *watchdog) checkWork() {
	if w.measureSilence() >= w.limit {
		w.cancel(fmt.Errorf("%w for %s", errStalled, w.limit))
		return
	}
	if isRelieved(w.when) {
		w.cancel(errRelieved)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer != nil {
		w.timer.Reset(w.choosePause())
	}
}

// measureSilence returns the time since the last progress.
func (w *watchdog) measureSilence() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.progress)
}

func (w *watchdog) stop() {
	w.cancel(nil)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer.Stop()
	w.timer = nil
}

// isRelieved reports whether a Job.When, which may be nil, returns false.
func isRelieved(when func() bool) (relieved bool) {
	if when != nil {
		boundary.Contain(boundary.Job, func() { relieved = !when() })
	}
	return relieved
}
