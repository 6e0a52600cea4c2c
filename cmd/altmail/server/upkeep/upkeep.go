// Package upkeep runs the background work on a node's disk. It erases deleted data
// within the deadline (P6), verifies all data weekly, and records damage and repairs.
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

	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/server/states"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state/machine"
)

// Runner maintains the stores of a running node. All exported fields are required.
type Runner struct {
	Config  *config.Config
	Ring    *keyring.Ring
	Node    *node.Node
	States  *states.Set
	DB      *machine.DB
	Journal *journal.Journal
	Bodies  *body.Store
	Search  *search.Index
	Indexer *search.Indexer
	Mail    search.Mail // the messages that Search covers
	Audit   *audit.Log
	Damage  *Damage
	Log     *slog.Logger
	Now     func() time.Time

	scrubbing sync.Mutex // one scrub at a time
}

// Run runs all tasks and returns when ctx has ended and they have stopped.
func (r *Runner) Run(ctx context.Context) {
	within := time.Duration(r.Config.Store.EraseWithin)
	const failed = "deleted mail may still be on this disk"
	var wg sync.WaitGroup
	wg.Go(func() { r.runEvery(ctx, journalFact, within/logParts, failed, r.eraseLogs) })
	wg.Go(func() { r.runEvery(ctx, filesFact, within/fileParts, failed, r.eraseFiles) })
	wg.Go(func() { r.verifyLater(ctx) })
	wg.Go(func() { r.scrubWeekly(ctx) })
	wg.Go(func() { r.Damage.recordFindings(ctx, r.Audit) })
	wg.Wait()
}

// runEvery runs a task periodically and keeps its schedule across restarts.
func (r *Runner) runEvery(ctx context.Context, fact string, every time.Duration, failed string, do func(context.Context) error) {
	for {
		wait := every
		if at, ok := factTime(r.Ring, fact); !ok {
			// The first period begins now.
			if err := putTime(r.Ring, fact, r.Now()); err != nil {
				r.Log.Error("could not save the time of the last run", "what", fact, "err", err)
			}
		} else {
			// The clock may have been ahead then.
			wait = min(max(at.Add(every).Sub(r.Now()), time.Second), every)
		}
		if !Sleep(ctx, wait) {
			return
		}
		begun := r.Now()
		err := do(ctx)
		if err == nil {
			err = putTime(r.Ring, fact, begun)
		}
		if err != nil && ctx.Err() == nil {
			r.Log.Error(failed, "err", err)
			// Retry after a pause, without waiting a full period.
			if !Sleep(ctx, min(every, time.Hour)) {
				return
			}
		}
	}
}

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}
