package commit

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
)

// reserveStats records the refusals of CheckReserve. Times are Unix seconds.
type reserveStats struct {
	refused      atomic.Uint64
	last, logged atomic.Int64
}

// CheckReserve returns cluster.ErrNoSpace if disk space is low and the account is too
// large to use the rest. Its queued, recoverable and preserved mail counts too. CheckReserve
// reads nothing while there is enough space.
//
// Append, Import, Copy and Send call it; SMTP calls it at RCPT, where
// it can still refuse a single recipient.
func (w *Writer) CheckReserve(ctx context.Context, g cluster.GroupID, id mailstore.AccountID) error {
	if w.cfg.AccountLimit == nil {
		return nil
	}
	limit := w.cfg.AccountLimit(g)
	if limit == 0 {
		return nil
	}
	a, err := w.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	q, err := a.Quota()
	if err != nil {
		return err
	}
	hidden, err := a.ReadUndelete()
	if err != nil {
		return err
	}
	queued, err := a.Sending(w.cfg.Now())
	if err != nil {
		return err
	}
	preserved, err := a.ReadPreserved()
	if err != nil {
		return err
	}
	if q.UsedBytes+hidden.Bytes+queued.Bytes+preserved.Bytes <= limit {
		return nil
	}
	w.recordRefusal(limit)
	return fmt.Errorf("%w: the rest is reserved for smaller accounts", cluster.ErrNoSpace)
}

// recordRefusal counts a refusal of CheckReserve, and logs a warning at most once a minute.
func (w *Writer) recordRefusal(limit uint64) {
	const secondsBetweenWarnings = 60
	now := time.Now().Unix()
	w.reserve.refused.Add(1)
	w.reserve.last.Store(now)
	logged := w.reserve.logged.Load()
	if now-logged >= secondsBetweenWarnings && w.reserve.logged.CompareAndSwap(logged, now) {
		w.cfg.Logger.Warn("disk space is low, large accounts get no new mail: add space or delete mail (see altmail account list, and altmail account deleted purge)",
			"larger_than", limit)
	}
}

// ReserveRefusals returns how often CheckReserve refused, and whether it did so in
// the last hour. Mail servers retry deferred mail more often than that.
func (w *Writer) ReserveRefusals() (total uint64, recent bool) {
	return w.reserve.refused.Load(), time.Since(time.Unix(w.reserve.last.Load(), 0)) < time.Hour
}
