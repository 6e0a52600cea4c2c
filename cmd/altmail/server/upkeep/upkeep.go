// Package upkeep runs the background work on a node's disk. It erases deleted data
// within the deadline (P6), verifies all data weekly, records damage and repairs, and
// warns before the node reaches a limit of time or memory.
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

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/server/states"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state/machine"
)

// Runner maintains the stores of a running node. All exported fields are required.
type Runner struct {
	Config *config.Config
	// EraseWithin returns the current value of store.erase_within.
	EraseWithin func() time.Duration
	// ClusterTime is the time by which rows expire; it ignores clock jumps (H21). TraceFor is how
	// long events are kept.
	ClusterTime func() time.Time
	TraceFor    func() time.Duration
	Ring        *keyring.Ring
	Node        *node.Node
	States      *states.Set
	DB          *machine.DB
	Journal     *journal.Journal
	Bodies      *body.Store
	Offload     *offload.Manager
	Search      *search.Index
	Indexer     *search.Indexer
	Mail        search.Mail // the messages that Search covers
	Audit       *audit.Log
	Damage      *Damage
	Log         *slog.Logger
	Now         func() time.Time

	scrubbing sync.Mutex // one scrub of a state and log at a time
	limits    limits
}

// Run runs all tasks and returns when ctx has ended and they have stopped.
func (r *Runner) Run(ctx context.Context) {
	part := func(n time.Duration) func() time.Duration {
		return func() time.Duration { return r.EraseWithin() / n }
	}
	const failed = "deleted mail may still be on this disk"
	var wg sync.WaitGroup
	wg.Go(func() { r.runEvery(ctx, journalFact, part(logParts), failed, r.eraseLogs) })
	wg.Go(func() { r.runEvery(ctx, filesFact, part(fileParts), failed, r.eraseFiles) })
	wg.Go(func() { r.runEvery(ctx, rowsFact, part(logParts), failed, r.awaitPurge) })
	wg.Go(func() { r.verifyLater(ctx) })
	wg.Go(func() { r.watchLimits(ctx) })
	wg.Go(func() { r.scrubWeekly(ctx) })
	wg.Go(func() { r.Damage.recordFindings(ctx, r.Audit.Write) })
	wg.Wait()
}

// runEvery runs a task periodically and keeps its schedule across restarts, in the keyring entry
// fact. It logs the message failed with an error of the task.
func (r *Runner) runEvery(ctx context.Context, fact string, period func() time.Duration, failed string, do func(context.Context) error) {
	for r.awaitTurn(ctx, fact, period) {
		err := r.runTask(ctx, fact, do)
		if err == nil || ctx.Err() != nil {
			continue
		}
		r.Log.Error(failed, "err", err)
		// Retry after a pause, without waiting a full period.
		if !cluster.Sleep(ctx, min(period(), time.Hour)) {
			return
		}
	}
}

// awaitTurn waits until a period has passed since a task's last successful run, and at least for a
// second. It returns false if ctx ends first.
func (r *Runner) awaitTurn(ctx context.Context, fact string, period func() time.Duration) bool {
	now := r.Now()
	last, ok := factTime(r.Ring, fact)
	if !ok { // the first period begins now
		last = now
		if err := putTime(r.Ring, fact, now); err != nil {
			r.Log.Error("could not save the time of the last run", "what", fact, "err", err)
		}
	}
	waited := max(now.Sub(last), 0) // the clock may have been ahead then
	// The steps are short, because the period may change meanwhile.
	for {
		step := min(max(period()-waited, time.Second), 10*time.Second)
		if !cluster.Sleep(ctx, step) {
			return false
		}
		waited += step
		if waited >= period() {
			return true
		}
	}
}

// runTask runs a task once. If it succeeds, it saves when the task began.
func (r *Runner) runTask(ctx context.Context, fact string, do func(context.Context) error) error {
	begun := r.Now()
	if err := r.limits.timeTask(fact, func() error { return do(ctx) }); err != nil {
		return err
	}
	return putTime(r.Ring, fact, begun)
}
