// Package upkeep runs the background work on a node's disk. It erases deleted data
// within the deadline (P6), verifies all data weekly, records damage and repairs, notices
// deleted stores, and warns before the node reaches a limit of time or memory.
//
// Erasure rotates the log and file keys, renews the journal, and rewrites the state and
// the search index. It then destroys unused keys, which makes freed disk blocks
// unreadable. The groups and the body store rewrite their own files.
package upkeep

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/states"
)

// Dirs are the paths of a node's data directory, and of some directories in it.
type Dirs struct {
	Data, State, Bodies, Search string
	// DamagedState is where a damaged state is moved to.
	DamagedState string
}

// Runner maintains the stores of a running node. All exported fields are required.
type Runner struct {
	Dirs Dirs
	// CacheBytes is the size of the state's cache.
	CacheBytes int64
	// EraseWithin returns the current value of store.erase_within.
	EraseWithin func() time.Duration
	Ring        *keyring.Ring
	Lookup      *lookup.Reader
	Commit      *commit.Writer
	Node        *node.Node
	States      *states.Set
	DB          *machine.DB
	Journal     *journal.Journal
	Bodies      *body.Store
	Offload     *offload.Manager
	Search      *search.Index
	Indexer     *search.Indexer
	Mail        search.Mail // the messages that Search covers
	Log         *slog.Logger

	scrubbing sync.Mutex // one scrub of a state and log at a time
	limits    limits
	started   time.Time // of the first CheckLimits
}

// ScheduleLogErasure returns the step that rotates the log key and renews the journal.
func (r *Runner) ScheduleLogErasure() job.Step {
	return r.scheduleTask(journalFact, r.divideDeadline(logParts), r.eraseLogs)
}

// ScheduleFileErasure returns the step that rewrites the state and the search index under a new key.
func (r *Runner) ScheduleFileErasure() job.Step {
	return r.scheduleTask(filesFact, r.divideDeadline(fileParts), r.eraseFiles)
}

// SchedulePurgeCheck returns the step that records when the state had no row that should be gone.
func (r *Runner) SchedulePurgeCheck() job.Step {
	return r.scheduleTask(rowsFact, r.divideDeadline(logParts), r.awaitPurge)
}

func (r *Runner) divideDeadline(parts time.Duration) func() time.Duration {
	return func() time.Duration { return r.EraseWithin() / parts }
}

// scheduleTask returns a step that runs a task once in each period, and at most once a second. It
// keeps the schedule across restarts, in the keyring entry fact. A failed task is tried again after
// an hour or a period, because each attempt may add a key or read the whole disk.
func (r *Runner) scheduleTask(fact string, period func() time.Duration, do func(context.Context) error) job.Step {
	var since time.Time // when the wait began, by the monotonic clock
	hasFailed := false
	return func(ctx context.Context) (job.Result, error) {
		if since.IsZero() {
			waited, err := r.measureWait(fact)
			if err != nil {
				return job.Result{}, err
			}
			since = time.Now().Add(-waited)
			return job.Result{Idle: true, Next: time.Second}, nil
		}
		wait := period()
		if hasFailed {
			wait = min(wait, time.Hour)
		}
		if left := wait - time.Since(since); left > 0 {
			// The pauses are short, because the period may change meanwhile.
			return job.Result{Idle: true, Next: min(left, 10*time.Second)}, nil
		}
		since = time.Now()
		err := r.runTask(ctx, fact, do)
		hasFailed = err != nil
		if hasFailed {
			since = time.Now()
		}
		return job.Result{Next: time.Second}, err
	}
}

// measureWait returns the time since a task's last successful run began.
func (r *Runner) measureWait(fact string) (time.Duration, error) {
	last, ok := factTime(r.Ring, fact)
	if !ok { // the first period begins now
		return 0, putTime(r.Ring, fact, r.Commit.Now())
	}
	return max(r.Commit.Now().Sub(last), 0), nil // the clock may have been ahead then
}

// runTask runs a task once. If it succeeds, it saves when the task began.
func (r *Runner) runTask(ctx context.Context, fact string, do func(context.Context) error) error {
	begun := r.Commit.Now()
	if err := r.limits.timeTask(fact, func() error { return do(ctx) }); err != nil {
		return err
	}
	return putTime(r.Ring, fact, begun)
}
