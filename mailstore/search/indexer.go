package search

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
)

// Mail supplies the messages to index; see lookup.Reader.
type Mail interface {
	// Account opens an account. It returns mailstore.ErrNoAccount if the account is gone.
	Account(ctx context.Context, id mailstore.AccountID) (MailAccount, error)
}

// MailAccount is an account whose messages are indexed. Its methods return mailstore.ErrNoAccount once
// it is closed.
type MailAccount interface {
	Keys() Keys
	// Contents calls fn, possibly repeatedly, for the content of each message changed
	// after since, and returns the modification sequence reached. since 0 lists all.
	// fn may wait, so no view of the state is open during the call.
	Contents(since mailstore.ModSeq, fn func(mailstore.ContentID) error) (mailstore.ModSeq, error)
	// Mailboxes returns the account's mailboxes.
	Mailboxes() ([]*Mailbox, error)
	// Text appends a message's document to dst and returns the offset of the body text
	// in it. Errors other than mailstore.ErrExpunged and ErrTooLong are temporary.
	Text(ctx context.Context, id mailstore.ContentID, dst []byte, limit int) (text []byte, body int, err error)
}

// Prefetcher is a MailAccount whose texts may be far away.
type Prefetcher interface {
	// Prefetch announces calls of Text for ids, in that order. It does not wait.
	Prefetch(ctx context.Context, ids []mailstore.ContentID)
	// IsOffloaded reports whether a message's text comes from the bucket.
	IsOffloaded(id mailstore.ContentID) (bool, error)
}

// maxTurn is how long a round indexes messages. Then erasure and the next account get a turn.
// A large account takes minutes, and reading from a bucket can take hours.
const maxTurn = 10 * time.Second

// accountLimit is how long the work for one account may take without progress.
const accountLimit = 30 * time.Minute

// workSlice is how much work is done between two calls of IndexerOptions.Yield.
const workSlice = time.Millisecond

// prefetchEvery is the number of messages between two calls of Prefetch.
const prefetchEvery = 4

// ErrTooLong is returned for a message with more text than the limit.
var ErrTooLong = errors.New("more text than the index takes")

// IndexerOptions configures an Indexer. Zero values are defaults.
type IndexerOptions struct {
	// Batch is how many of an account's messages accumulate before they are indexed. Default: 64.
	// Until then searches read them, which is cheaper than a segment for each.
	Batch int
	// Sweep is the interval between checks for deleted messages. Set it here or by SetSweep.
	Sweep time.Duration
	// Yield is called after about each millisecond of work, and may wait to leave the CPU to others.
	// It is not called while a sweep is overdue. If it is nil, the indexer never waits.
	Yield func(ctx context.Context, worked time.Duration)
	// MinFree is how much of the disk is left free. Default: 512 MiB.
	MinFree uint64
	// Retry is the delay before an unreadable message is tried again. Default: 1 minute.
	Retry time.Duration
}

// Indexer keeps an Index up to date. One goroutine calls Step.
type Indexer struct {
	x       *Index
	mail    Mail
	o       IndexerOptions
	sweep   atomic.Int64 // begins as o.Sweep
	created time.Time

	mu    sync.Mutex
	dirty map[mailstore.AccountID]bool // true if all of the account is to be compared
	every bool                         // all accounts are dirty
	wake  job.Signal
	// stale is since when documents of deleted messages may be in the index;
	// zero before all accounts were compared once.
	stale time.Time

	// Only Step's goroutine uses these fields.
	known  map[mailstore.AccountID]*progress
	queue  []mailstore.AccountID // those with a batch of messages to index, in the order of their turns
	build  builder
	began  time.Time // of the current slice of work
	urgent bool      // an overdue sweep is running
	opened time.Time // when recheckAccounts last opened all accounts
}

// progress is how far an account is.
type progress struct {
	through mailstore.ModSeq // up to here messages were looked at
	// waiting are those of them that are not indexed: too few, or not to be read yet.
	waiting []mailstore.ContentID
	queued  bool // the account is in the queue
	// resume is the content with which its next turn begins. Earlier ones were tried.
	resume  mailstore.ContentID
	behind  int       // messages still to index
	swept   time.Time // when all was compared
	changed bool      // since then
	listed  bool      // its large mailboxes were listed since then
	retry   time.Time // when to retry unreadable messages; zero if there are none
}

// NewIndexer returns an indexer, which begins by comparing all accounts that have an
// index.
func NewIndexer(x *Index, m Mail, o IndexerOptions) *Indexer {
	if o.Batch == 0 {
		o.Batch = 64
	}
	if o.MinFree == 0 {
		o.MinFree = 512 << 20
	}
	if o.Retry == 0 {
		o.Retry = time.Minute
	}
	in := &Indexer{
		x:       x,
		mail:    m,
		o:       o,
		created: time.Now(),
		every:   true,
		wake:    job.NewSignal(),
		dirty:   map[mailstore.AccountID]bool{},
		known:   map[mailstore.AccountID]*progress{},
	}
	lost := func(id mailstore.AccountID) { in.markDirty(id, true) }
	x.lost.Store(&lost)
	return in
}

// Changed notifies the indexer that an account changed. It never blocks.
func (in *Indexer) Changed(id mailstore.AccountID) { in.markDirty(id, false) }

// ChangedAll notifies the indexer that any account may have changed.
func (in *Indexer) ChangedAll() {
	in.mu.Lock()
	in.every = true
	in.mu.Unlock()
	in.wake.Send()
}

func (in *Indexer) markDirty(id mailstore.AccountID, all bool) {
	if !all && !in.x.IsIndexed(id) {
		return
	}
	in.mu.Lock()
	in.dirty[id] = in.dirty[id] || all
	in.mu.Unlock()
	in.wake.Send()
}

// Wakeups returns the channel that signals work for Step.
func (in *Indexer) Wakeups() <-chan struct{} { return in.wake }

// SetSweep replaces IndexerOptions.Sweep.
func (in *Indexer) SetSweep(d time.Duration) {
	in.sweep.Store(int64(d))
	in.wake.Send()
}

// Step calls Round, and says when the next one is due.
func (in *Indexer) Step(ctx context.Context) (job.Result, error) {
	if err := in.Round(ctx); err != nil {
		return job.Result{}, err
	}
	if len(in.queue) > 0 {
		return job.Result{Next: job.AtOnce}, nil
	}
	// Look for due sweeps several times in their interval, even if nothing changes.
	poll := max(time.Duration(in.sweep.Load())/16, time.Second)
	return job.Result{Next: min(poll, in.o.Retry)}, nil
}

// Round compares the accounts that changed, and sweeps those whose time has come. Then it indexes
// new messages for at most maxTurn.
func (in *Indexer) Round(ctx context.Context) error {
	in.recheckAccounts(ctx)
	due, now := in.takeDueAccounts()
	in.began = now
	in.urgent = in.isOverdue()
	compared, compareErr := in.compareAccounts(ctx, due)
	in.urgent = false
	in.recordProgress(now, compared)
	indexErr := in.serveQueue(ctx)
	in.recordProgress(now, false)
	in.build = builder{} // nothing of it is kept
	return errors.Join(compareErr, indexErr)
}

// recheckAccounts marks the accounts that cannot be opened, once in each sweep interval. The round
// then removes their indexes or reports the error. Changed is not enough for that: a node may learn
// of a lock after the last change to the account's mail, because the directory has its own log.
func (in *Indexer) recheckAccounts(ctx context.Context) {
	if time.Since(in.opened) < time.Duration(in.sweep.Load()) {
		return
	}
	in.opened = time.Now()
	for id := range in.known {
		err := boundary.Run(boundary.Search, func() error {
			_, err := in.mail.Account(ctx, id)
			return err
		})
		if err != nil {
			in.markDirty(id, false)
		}
	}
}

// compareAccounts calls compareAccount for accounts in the form of in.dirty, and reports whether
// that erased what it had to in all of them.
func (in *Indexer) compareAccounts(ctx context.Context, due map[mailstore.AccountID]bool) (bool, error) {
	accounts := job.NewBatch(ctx, "account", accountLimit)
	for id, all := range due {
		isCompared := accounts.Do(id, func(ctx context.Context) error {
			return in.workOnAccount(ctx, id, func(j *accountJob) error { return j.compareAccount(all) })
		})
		if !isCompared {
			in.retryAccount(id, all)
		}
	}
	err := accounts.Err()
	return err == nil, err
}

// serveQueue gives each queued account at most one turn, until maxTurn has passed. An account that is
// not finished then, or has failed, goes to the end of the queue.
func (in *Indexer) serveQueue(ctx context.Context) error {
	deadline := time.Now().Add(maxTurn)
	accounts := job.NewBatch(ctx, "account", accountLimit)
	for range len(in.queue) {
		if ctx.Err() != nil || time.Now().After(deadline) {
			break
		}
		id := in.queue[0]
		in.queue = in.queue[1:]
		accounts.Do(id, func(ctx context.Context) error {
			return in.workOnAccount(ctx, id, func(j *accountJob) error { return j.indexAccount(deadline) })
		})
		if p := in.known[id]; p != nil && p.queued {
			in.queue = append(in.queue, id)
		}
	}
	return accounts.Err()
}

// takeDueAccounts returns the accounts for one round, in the form of in.dirty, and the time at
// which the round begins.
func (in *Indexer) takeDueAccounts() (due map[mailstore.AccountID]bool, now time.Time) {
	in.mu.Lock()
	due = in.dirty
	every := in.every
	in.dirty = map[mailstore.AccountID]bool{}
	in.every = false
	in.mu.Unlock()

	now = time.Now()
	add := func(id mailstore.AccountID) {
		if _, ok := due[id]; !ok {
			due[id] = false
		}
	}
	if every {
		for _, id := range in.x.Accounts() {
			add(id)
		}
	}
	for id, p := range in.known {
		if p.changed && now.Sub(p.swept) >= time.Duration(in.sweep.Load()) {
			due[id] = true
		} else if !p.retry.IsZero() && !now.Before(p.retry) {
			add(id)
		}
	}
	return due, now
}

// recordProgress updates in.stale and the statistics after a round. Unless the round has compared
// all due accounts, in.stale can only move back.
func (in *Indexer) recordProgress(began time.Time, compared bool) {
	behind := 0
	stale := began
	for _, p := range in.known {
		behind += p.behind
		if p.changed && p.swept.Before(stale) {
			stale = p.swept
		}
	}
	in.mu.Lock()
	if compared || (!in.stale.IsZero() && stale.Before(in.stale)) {
		in.stale = stale
	}
	in.mu.Unlock()
	in.x.stats.behind.Store(int64(behind))
}

// Compared returns the earliest time since which the index may hold documents of
// deleted messages. It returns false until all accounts have been compared after
// startup.
func (in *Indexer) Compared() (time.Time, bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.stale, !in.stale.IsZero()
}

// retryAccount has an account tried again.
func (in *Indexer) retryAccount(id mailstore.AccountID, all bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.dirty[id] = in.dirty[id] || all
	in.wake.Send()
}

// errFull is returned when the index would take the last of the disk.
var errFull = errors.New("the disk is nearly full")

// checkDiskSpace fails when the disk is nearly full.
func (in *Indexer) checkDiskSpace() error {
	u, err := disk.MeasureUsage(in.x.fs, in.x.dir)
	if err != nil {
		return nil // usage is unknown; writes will fail if the disk is full
	}
	if u.AvailBytes < in.o.MinFree {
		return fmt.Errorf("%w: %d bytes are free", errFull, u.AvailBytes)
	}
	return nil
}

// isOverdue reports whether a sweep is so late that it must not wait for other work. Deleted mail
// must be erased in time (P6).
func (in *Indexer) isOverdue() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	sweep := time.Duration(in.sweep.Load())
	return sweep > 0 && time.Since(cmp.Or(in.stale, in.created)) > 2*sweep
}

// yieldCPU calls IndexerOptions.Yield if a slice of work is done.
func (in *Indexer) yieldCPU(ctx context.Context) {
	worked := time.Since(in.began)
	if worked < workSlice {
		return
	}
	job.ReportProgress(ctx)
	if in.o.Yield != nil && !in.urgent {
		in.o.Yield(ctx, worked)
	}
	in.began = time.Now()
}

// discountWait takes time that was spent waiting out of the current slice of work.
func (in *Indexer) discountWait(waited time.Duration) { in.began = in.began.Add(waited) }
