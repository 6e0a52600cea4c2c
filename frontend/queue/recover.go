package queue

import (
	"context"
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// receiptSyncDelay is how long a receipt waits for Finish before it is synced. A cluster that
// works commits sooner, so its deliveries cost no further sync.
const receiptSyncDelay = 250 * time.Millisecond

// writeReceipt notes the delivered recipients on this node's disk. The returned function takes
// the result of Finish.
func (a *attempt) writeReceipt(o *smtpclient.Outcome) (finished func(error)) {
	r := a.r
	note := Receipt{Group: a.key.group, Entry: a.key.id, Attempt: a.number, PassedDSN: o.PassedDSN}
	for k, i := range a.pending {
		if o.Results[k].Status == smtpclient.Delivered {
			note.Delivered |= 1 << i
		}
	}
	if note.Delivered == 0 {
		return func(error) {}
	}
	slot, err := r.config().Receipts.Write(note)
	if err != nil {
		r.logReceiptError(err)
		return func(error) {}
	}
	sync := time.AfterFunc(receiptSyncDelay, func() { r.logReceiptError(r.config().Receipts.Sync()) })
	return func(err error) {
		sync.Stop()
		if isFinal(err) { // otherwise the node stops, and syncs the file
			r.logReceiptError(r.config().Receipts.Erase(slot))
		}
	}
}

func (r *Runner) logReceiptError(err error) {
	if err != nil && r.results.Err() == nil {
		r.config().Log.Error("could not note a delivery on this node's disk; a crash may cause a second copy", "err", err)
	}
}

// isFinal reports whether the group has answered a command about an attempt.
func isFinal(err error) bool {
	return err == nil || errors.Is(err, mailstore.ErrConflict) || errors.Is(err, lookup.ErrNoEntry)
}

// replayReceipts commits the deliveries that an earlier process has noted. Until then their
// entries are busy, so that this node neither abandons nor repeats those attempts.
func (r *Runner) replayReceipts(ctx context.Context) {
	found := r.config().Receipts.Found
	slots := map[key][]ReceiptSlot{}
	for slot, note := range found {
		k := key{note.Group, note.Entry}
		slots[k] = append(slots[k], slot)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for k, list := range slots {
		it := &item{key: k, Schedule: mailstore.Schedule{Done: true}, busy: true, timer: none, slot: none}
		r.items[k] = it
		r.running += len(list)
		r.work.Go(func() {
			for _, slot := range list {
				if !r.retryReceipt(ctx, found[slot]) {
					return
				}
				r.logReceiptError(r.config().Receipts.Erase(slot))
			}
			r.endWork(it, len(list), nil)
		})
	}
}

// retryReceipt repeats commitReceipt until the group answers. It returns false if ctx ends first.
func (r *Runner) retryReceipt(ctx context.Context, note Receipt) bool {
	for {
		err := r.commitReceipt(ctx, note)
		if isFinal(err) {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(r.afterError(key{note.Group, note.Entry}, err)):
		}
	}
}

// commitReceipt records the delivery to those recipients of a receipt that are still pending.
func (r *Runner) commitReceipt(ctx context.Context, note Receipt) error {
	a := &attempt{r: r, key: key{note.Group, note.Entry}, number: note.Attempt}
	if err := r.config().Lookup.Sync(ctx, note.Group); err != nil {
		return err
	}
	if err := a.readEntry(ctx, r.config().Lookup.Time(note.Group)); err != nil {
		return err
	}
	a.pending = slices.DeleteFunc(a.pending, func(i int) bool { return note.Delivered&(1<<i) == 0 })
	if len(a.pending) == 0 {
		return nil
	}
	o := a.uniformOutcome(smtpclient.Result{
		Status: smtpclient.Delivered,
		Code:   "2.0.0",
		Reply:  "accepted just before the sending node restarted",
	})
	o.Again = true
	o.PassedDSN = note.PassedDSN
	return a.commitOutcome(ctx, &o)
}

// isOrphan reports whether an idle item has an open attempt of this node. Nothing runs that
// attempt: the node has restarted, or it never learned that its Begin was committed.
func (r *Runner) isOrphan(it *item) bool {
	return it.Sending && it.Node == r.config().Self && it.checked != it.Attempts
}

// checkOpenAttempt deals in the background with the open attempt of a due item, and reports
// whether there is one that needs it. This node's own attempt is abandoned. Another node with a
// permit may have a receipt, so it gets a turn after the group is known to have a majority.
func (r *Runner) checkOpenAttempt(ctx context.Context, it *item) bool {
	own := r.isOrphan(it)
	number := it.Attempts
	hasNewPermit := it.HasPermit && it.checked != number
	if !own && !hasNewPermit {
		return false
	}
	it.busy = true
	r.work.Go(func() {
		var err error
		wait := r.newsDelay()
		if own {
			err = r.config().Commit.Abandon(ctx, it.group, it.id, number)
		} else {
			err = r.config().Lookup.Sync(ctx, it.group)
			wait = r.turnLength()
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		defer r.wakeUp()
		// A hold also causes a conflict. The attempt is then abandoned after the release.
		mayBeHeld := err != nil && it.Hold != mailstore.NotHeld
		if isFinal(err) && !mayBeHeld {
			it.checked = number
		} else {
			wait = r.afterError(it.key, err)
		}
		r.releaseItem(it, wait)
	})
	return true
}
