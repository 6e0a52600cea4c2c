// Package trace records what happens to messages that no log entry describes, above all refusals.
// Deliveries and the queue carry their events in their own commands (package commit).
// See docs/design/receiving.md.
package trace

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
)

// A node records the first freeRefusals of each account in an hour. Further ones, and those for
// unknown addresses, draw on a bucket that gains one per second. Its second half is only for
// clients that have caused less than freeRefusals for that account in the hour.
const (
	freeRefusals = 20
	bucketSize   = 2000
	maxCounters  = 1 << 16 // of each kind, some 100 bytes each
)

const (
	// maxWaiting bounds the events in memory, at most 2 KB each, and maxMirrors those of one
	// account's own mail among them.
	maxWaiting = 10_000
	maxMirrors = 1_000
	// dropsEvery is the interval between two events that count dropped ones.
	dropsEvery = time.Minute
	// syncTime is how long a query waits for another node's events.
	syncTime = 3 * time.Second
)

// Config configures a Recorder. All fields but Peers and Groups are required.
type Config struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Log    *slog.Logger
	Peers  cluster.Peers
	Groups cluster.Groups
}

// Recorder collects events and commits them in batches. It is safe for concurrent use. A nil
// *Recorder records nothing.
type Recorder struct {
	cfg  Config
	now  func() time.Time // the wall clock
	wake job.Signal

	// Only Step uses these two.
	pace     *rate.Limiter
	dropsDue time.Time // when the dropped events are counted; zero if there are none

	// committing is a lock that can be waited for with a context. It guards the batch, which is
	// repeated under its operation id until it is stored.
	committing chan struct{}
	batch      []commit.Traced
	op         cluster.OpID

	mu       sync.Mutex
	waiting  []commit.Traced
	mirrors  map[mailstore.AccountID]int // among waiting
	dropped  uint64                      // and not yet counted in an event
	refusal  error                       // why the last batch was dropped, or nil
	bucket   *rate.Limiter
	hour     time.Time // of the counters
	accounts map[mailstore.AccountID]int
	clients  map[source]int
}

// source is a client that causes events for an account.
type source struct {
	account mailstore.AccountID
	network string
}

// New returns a Recorder, and answers the calls of other nodes. Step commits its events.
func New(cfg Config) *Recorder {
	r := &Recorder{
		cfg:        cfg,
		now:        cfg.Commit.Now,
		wake:       job.NewSignal(),
		pace:       rate.NewLimiter(1, 5),
		committing: make(chan struct{}, 1),
		bucket:     rate.NewLimiter(1, bucketSize),
		mirrors:    map[mailstore.AccountID]int{},
		accounts:   map[mailstore.AccountID]int{},
		clients:    map[source]int{},
	}
	if cfg.Peers != nil {
		cfg.Peers.Handle(cluster.MethodTrace, func(ctx context.Context, _ cluster.NodeID, _ []byte) ([]byte, error) {
			return nil, r.Flush(ctx, true)
		})
	}
	return r
}

// IsOn reports whether events are recorded.
func (r *Recorder) IsOn() bool { return r != nil && r.cfg.Commit.TraceFor() > 0 }

// Record adds an event with at most one recipient, unless a limit drops it. It never waits for
// another node. An event without an account goes to the recipient's, if there is one. network
// names the client for the limits.
func (r *Recorder) Record(e commit.Traced, network string) {
	if !r.IsOn() {
		return
	}
	if e.Account == 0 && len(e.To) > 0 {
		e.Account = r.findAccount(e.To[0])
	}
	now := r.now()
	e.Time = now.UnixMilli()
	e.To = slices.Clone(e.To)
	shortenTexts(&e)

	r.mu.Lock()
	if len(r.waiting) < maxWaiting && r.admitEvent(&e, network, now) {
		r.waiting = append(r.waiting, e)
	} else {
		r.dropped++
	}
	r.mu.Unlock()
	r.wake.Send()
}

// findAccount returns the account that gets the mail of an address, or 0.
func (r *Recorder) findAccount(address string) mailstore.AccountID {
	recipient, err := r.cfg.Lookup.FindRecipient(address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return 0
	}
	if err != nil {
		r.cfg.Log.Debug("trace: an event is kept without its account", "err", err)
		return 0
	}
	return recipient.Account
}

// shortenTexts cuts the texts of an event to the length that is stored.
func shortenTexts(e *commit.Traced) {
	texts := []*string{&e.From, &e.Author, &e.Detail, &e.MessageID}
	for i := range e.To {
		texts = append(texts, &e.To[i])
	}
	for _, s := range texts {
		if len(*s) > rowseal.MaxTraceText {
			*s = strings.Clone((*s)[:rowseal.MaxTraceText])
		}
	}
}

// admitEvent applies the limits. The caller holds mu.
func (r *Recorder) admitEvent(e *commit.Traced, network string, now time.Time) bool {
	if e.Ring == mailstore.RingSent { // the message was stored, which has its own limits
		r.mirrors[e.Account]++
		return r.mirrors[e.Account] <= maxMirrors
	}
	if hour := now.Truncate(time.Hour); !hour.Equal(r.hour) {
		r.hour = hour
		r.accounts = map[mailstore.AccountID]int{}
		r.clients = map[source]int{}
	}
	isFree := e.Account != 0 && countUse(r.accounts, e.Account) <= freeRefusals
	isModest := countUse(r.clients, source{e.Account, network}) <= freeRefusals
	if isFree {
		return true
	}
	// The second half of the bucket is kept for clients with few events.
	if !isModest && r.bucket.TokensAt(now) < bucketSize/2+1 {
		return false
	}
	return r.bucket.AllowN(now, 1)
}

// countUse counts a key and returns its count. A key that finds no room counts as a heavy user.
func countUse[K comparable](counts map[K]int, key K) int {
	if counts[key] == 0 && len(counts) >= maxCounters {
		return freeRefusals + 1
	}
	counts[key]++
	return counts[key]
}

// Wakeups returns the channel that signals work for Step.
func (r *Recorder) Wakeups() <-chan struct{} { return r.wake }

// Step commits the waiting events: a few at once, and then one batch per second. Call Flush after
// the last step.
func (r *Recorder) Step(ctx context.Context) (job.Result, error) {
	if err := r.pace.Wait(ctx); err != nil {
		return job.Result{}, err
	}
	withDrops := !r.dropsDue.IsZero() && !time.Now().Before(r.dropsDue)
	if err := r.Flush(ctx, withDrops); err != nil {
		return job.Result{}, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.dropped == 0 {
		r.dropsDue = time.Time{}
		return job.Result{}, nil
	}
	if withDrops || r.dropsDue.IsZero() {
		r.dropsDue = time.Now().Add(dropsEvery)
	}
	return job.Result{Next: max(time.Until(r.dropsDue), time.Second)}, r.refusal
}

// Flush commits the events of this node. withDrops adds one that counts those that were dropped.
func (r *Recorder) Flush(ctx context.Context, withDrops bool) error {
	if r == nil {
		return nil
	}
	select {
	case r.committing <- struct{}{}:
		defer func() { <-r.committing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := r.commitBatch(ctx); err != nil {
		return err
	}
	r.mu.Lock()
	r.batch = r.waiting
	r.waiting = nil
	r.op = commit.NewOp()
	clear(r.mirrors)
	if withDrops && r.dropped > 0 {
		e := mailstore.TraceEvent{Time: r.now().UnixMilli(), Outcome: mailstore.TraceDropped, Count: r.dropped}
		// This ring of no account has nothing else, so no flood replaces the event.
		r.batch = append(r.batch, commit.Traced{TraceEvent: e, Ring: mailstore.RingReceived})
		r.dropped = 0
	}
	r.mu.Unlock()
	return r.commitBatch(ctx)
}

func (r *Recorder) commitBatch(ctx context.Context) error {
	if len(r.batch) == 0 {
		return nil
	}
	err := boundary.Run(boundary.Job, func() error { return r.cfg.Commit.AddTrace(ctx, r.op, r.batch) })
	if errors.Is(err, cluster.ErrUnavailable) {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refusal = err
	if err != nil { // a retry would fail too, and hold up all later events
		r.dropped += uint64(len(r.batch))
		r.wake.Send() // Step reports it
	}
	r.batch = nil
	return nil
}

// FlushCluster makes all nodes commit their events, and returns the number of those that did not.
func (r *Recorder) FlushCluster(ctx context.Context) (silent int) {
	if !r.IsOn() {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, syncTime)
	defer cancel()
	var others []cluster.NodeID
	if r.cfg.Peers != nil {
		others = r.cfg.Groups.Others(cluster.Directory)
	}
	results := make(chan error, len(others)+1)
	for _, id := range others {
		go func() {
			_, err := r.cfg.Peers.Call(ctx, id, cluster.MethodTrace)
			results <- err
		}()
	}
	results <- r.Flush(ctx, true)
	for range len(others) + 1 {
		if <-results != nil {
			silent++
		}
	}
	return silent
}
