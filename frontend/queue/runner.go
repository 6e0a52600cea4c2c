package queue

import (
	"container/heap"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Client makes SMTP transactions. *smtpclient.Client implements it.
type Client interface {
	Resolve(ctx context.Context, domain string) (*smtpclient.Destination, *smtpclient.Result)
	UseRelay(domain string, relay smtpclient.Relay) (*smtpclient.Destination, *smtpclient.Result)
	Send(ctx context.Context, d *smtpclient.Destination, m *smtpclient.Message) smtpclient.Outcome
	Check(ctx context.Context) smtpclient.Health
}

// Config configures a Runner. All fields but MailLog, DelayNotice, Limits and Local
// are required.
type Config struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Client Client
	Groups cluster.Groups
	Self   cluster.NodeID
	Host   string // this node's name in notices
	// HelloNames are its other names in EHLO. They may be empty.
	HelloNames []string

	Receipts *ReceiptFile
	Routes   *RouteTable
	// OthersUp returns the other nodes that answer.
	OthersUp func() []cluster.NodeID

	// ReplyTimeout is how long Client waits for the reply to the final dot. A permit
	// lasts 1.5 times as long, an unrenewed attempt without a permit a tenth, and a node
	// waits a sixtieth for the node that goes first.
	ReplyTimeout time.Duration
	// Retry lists the waits between attempts. The last one repeats, with jitter.
	Retry []time.Duration
	// DelayNotice and Lifetime are the ages at which the sender gets a notice and a bounce.
	// A DelayNotice of 0 means no notice.
	DelayNotice, Lifetime time.Duration
	Limits                commit.SendLimits

	// Local delivers an entry to one recipient in a domain of this cluster, once for each
	// op. Sieve scripts create such entries.
	Local func(op cluster.OpID, from, to string, raw []byte) smtpclient.Result

	Log     *slog.Logger
	MailLog *maillog.Log
	// Brand supplies the provider's name and links for notices.
	Brand brand.Source
}

const (
	maxAttempts = 200 // of a node, until their results are committed; at most ReceiptSlots
	maxLookups  = 100 // domains that are being resolved
	checkEvery  = 10 * time.Minute
	syncEvery   = 30 * time.Second // for groups that were added to this node

	// maxPerAccount bounds an account's transactions, which slow servers can stretch to hours.
	maxPerAccount = maxAttempts / 2
)

// Runner sends queue entries from this node. It is safe for concurrent use.
type Runner struct {
	cfg     atomic.Pointer[Config]
	wake    chan struct{}
	recheck chan struct{} // wakes watchHealth
	work    sync.WaitGroup
	health  atomic.Pointer[smtpclient.Health]
	stats   counters
	start   time.Time // of New, with its monotonic reading

	backlogAlerts *lru.Cache[cluster.OpID, struct{}] // those that this node has delivered

	// results outlives Run's context, so that a stopping node still records replies.
	results     context.Context
	stopResults context.CancelFunc

	routes       atomic.Pointer[[]Route]
	routesStale  atomic.Bool
	reconfigured atomic.Bool // the client may find other destinations
	// Only the goroutine of Run uses these two.
	routesRead time.Time
	up         []cluster.NodeID // Config.OthersUp, while there are routes

	// news collects the changes from apply, which must not wait for the runner.
	newsMu sync.Mutex
	news   map[key]mailstore.Schedule
	resets map[cluster.GroupID]bool

	mu     sync.Mutex
	items  map[key]*item
	timers timers
	// ahead holds, for each loaded group, by how many milliseconds its state time is
	// ahead of readClock.
	ahead   map[cluster.GroupID]int64
	domains map[string][]*item // items that wait for their domain's lookup
	lookups chan struct{}
	dests   map[string]*destination
	active  map[mailstore.AccountID]int // transactions by account
	running int
	paces   map[string]time.Time    // the earliest next attempt, by the destination of a route
	listed  map[string]Blocklisting // by the name of the destination
}

// New returns a Runner. It does nothing until Run is called.
func New(cfg Config) *Runner {
	r := &Runner{
		recheck: make(chan struct{}, 1),
		start:   time.Now(),
		wake:    make(chan struct{}, 1),
		lookups: make(chan struct{}, maxLookups),
		news:    map[key]mailstore.Schedule{},
		resets:  map[cluster.GroupID]bool{},
		items:   map[key]*item{},
		ahead:   map[cluster.GroupID]int64{},
		domains: map[string][]*item{},
		dests:   map[string]*destination{},
		active:  map[mailstore.AccountID]int{},
		paces:   map[string]time.Time{},
		listed:  map[string]Blocklisting{},
	}
	r.backlogAlerts, _ = lru.New[cluster.OpID, struct{}](maxBacklogAlerts) // it fails only for a size below 1
	r.cfg.Store(&cfg)
	r.results, r.stopResults = context.WithCancel(context.Background())
	r.health.Store(&smtpclient.Health{CanSend: true})
	r.routes.Store(new([]Route))
	return r
}

// Reconfigure replaces Client, the times and the limits; the other fields must be those of New.
// Running attempts finish as they began. Entries that wait for a retry keep its time.
func (r *Runner) Reconfigure(cfg Config) {
	r.cfg.Store(&cfg)
	r.reconfigured.Store(true)
	r.RoutesChanged()
	select {
	case r.recheck <- struct{}{}:
	default:
	}
}

func (r *Runner) config() *Config { return r.cfg.Load() }

// Client returns the SMTP client that the current settings have made.
func (r *Runner) Client() Client { return r.config().Client }

// Changed receives the changed entries of a group (state.Mail.OnQueue).
func (r *Runner) Changed(g cluster.GroupID, changed []mailstore.Schedule) {
	r.newsMu.Lock()
	for _, s := range changed {
		r.news[key{g, s.ID}] = s
	}
	r.newsMu.Unlock()
	r.wakeUp()
}

// Reset makes the runner read a group's queue again, after its state was replaced.
func (r *Runner) Reset(g cluster.GroupID) {
	r.newsMu.Lock()
	r.resets[g] = true
	for k := range r.news {
		if k.group == g {
			delete(r.news, k)
		}
	}
	r.newsMu.Unlock()
	r.wakeUp()
}

func (r *Runner) wakeUp() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Outgoing returns the parameters for queueing an account's message on this node.
func (r *Runner) Outgoing(a mailstore.AccountID, e mailstore.Envelope) *commit.Outgoing {
	return &commit.Outgoing{
		Account:  a,
		Envelope: e,
		Limits:   r.config().Limits,
		Node:     r.config().Self,
		Pass:     !r.health.Load().CanSend,
	}
}

// Run sends mail until ctx ends. It then aborts the attempts that have not sent their
// final dot, and waits up to grace for all results to be committed.
func (r *Runner) Run(ctx context.Context, grace time.Duration) {
	go r.watchHealth(ctx)
	r.replayReceipts(ctx)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ctx.Err() == nil {
		r.syncRoutes()
		r.syncItems()
		timer.Reset(min(r.runRound(ctx), syncEvery))
		select {
		case <-ctx.Done():
		case <-timer.C:
		case <-r.wake:
		}
	}
	done := make(chan struct{})
	go func() {
		r.work.Wait()
		close(done)
	}()
	timer.Reset(grace)
	select {
	case <-done:
	case <-timer.C:
		r.config().Log.Warn("stopping before all attempts are recorded; " +
			"a message may be sent twice if its reply is outstanding, or if this node stays down")
	}
	r.stopResults()
}

// watchHealth checks whether this node can send, and logs each new warning.
func (r *Runner) watchHealth(ctx context.Context) {
	lastFit := time.Now()
	for {
		h := r.config().Client.Check(ctx)
		if ctx.Err() != nil {
			return
		}
		before := r.health.Swap(&h)
		for _, w := range h.Warnings {
			if !slices.Contains(before.Warnings, w) {
				r.config().Log.Warn("outbound mail: " + w)
			}
		}
		wait := checkEvery
		if h.CanSend {
			lastFit = time.Now()
		} else { // a new node's records may be published at any moment
			wait = min(max(time.Since(lastFit)/10, 3*time.Second), checkEvery/10)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		case <-r.recheck:
		}
	}
}

// syncItems brings the items up to date with the state.
func (r *Runner) syncItems() {
	r.newsMu.Lock()
	news, resets := r.news, r.resets
	r.news = map[key]mailstore.Schedule{}
	r.resets = map[cluster.GroupID]bool{}
	r.newsMu.Unlock()

	groups := r.config().Groups.Mail()
	r.mu.Lock()
	defer r.mu.Unlock()
	for g := range resets {
		delete(r.ahead, g)
	}
	for g, ahead := range r.ahead {
		r.ahead[g] = max(ahead, int64(r.config().Lookup.Time(g))-r.readClock())
	}
	// A load reads a state that is at least as new as the news, so it comes second.
	for k, s := range news {
		if _, loaded := r.ahead[k.group]; loaded {
			r.updateSchedule(k, s)
		}
	}
	for _, g := range groups {
		if _, loaded := r.ahead[g]; !loaded {
			r.loadGroup(g)
		}
	}
}

// loadGroup replaces the items of a group. After an error, the next call of syncItems retries.
func (r *Runner) loadGroup(g cluster.GroupID) {
	for k := range r.items {
		if k.group == g {
			r.updateSchedule(k, mailstore.Schedule{Done: true})
		}
	}
	r.ahead[g] = max(0, int64(r.config().Lookup.Time(g))-r.readClock())
	update := func(s mailstore.Schedule) { r.updateSchedule(key{g, s.ID}, s) }
	if err := r.config().Lookup.Schedules(g, update); err != nil {
		delete(r.ahead, g)
		if !errors.Is(err, cluster.ErrUnavailable) {
			r.config().Log.Error("could not read the outbound queue", "group", g, "err", err)
		}
	}
}

// readClock returns the milliseconds since the Unix epoch by a clock that ignores steps of
// the wall clock after New, so that a step back does not stall the queue (H21).
func (r *Runner) readClock() int64 { return r.start.UnixMilli() + time.Since(r.start).Milliseconds() }

// toLocalTime converts a group's state time to this node's monotonic clock.
func (r *Runner) toLocalTime(g cluster.GroupID, ms uint64) time.Time {
	sinceStart := int64(ms) - r.ahead[g] - r.start.UnixMilli()
	return r.start.Add(time.Duration(sinceStart) * time.Millisecond)
}

// updateSchedule records an entry's new schedule.
func (r *Runner) updateSchedule(k key, s mailstore.Schedule) {
	it := r.items[k]
	if it == nil {
		it = &item{key: k, timer: none, slot: none}
		r.items[k] = it
	}
	r.unlinkItem(it)
	it.Schedule = s
	it.skipped = nil
	it.hop = nil
	if !it.busy {
		r.scheduleItem(it, 0)
	}
}

// scheduleItem sets an idle item's timer, at least wait from now, or forgets a finished one.
func (r *Runner) scheduleItem(it *item, wait time.Duration) {
	switch {
	case it.Done:
		delete(r.items, it.key)
	case it.Hold == mailstore.NotHeld:
		at := r.toLocalTime(it.group, it.Due).Add(r.turnDelay(it))
		if r.isOrphan(it) {
			at = time.Now()
		}
		if earliest := time.Now().Add(wait); wait > 0 && at.Before(earliest) {
			at = earliest
		}
		r.setTimer(it, at)
	}
}

// goesFirst reports whether this node goes first for an item.
func (r *Runner) goesFirst(it *item) bool { return it.Node == r.config().Self && it.Passes == 0 }

// turnLength returns how long a node has an entry to itself.
func (r *Runner) turnLength() time.Duration { return r.config().ReplyTimeout / 60 }

// turnDelay returns how long after the due time this node waits for the others. The same
// node retries, because greylisting goes by its address.
func (r *Runner) turnDelay(it *item) time.Duration {
	grace := r.turnLength()
	jitter := rand.N(grace/10 + 1)
	switch {
	case it.Sending && it.Lost > 0 && it.Node == r.config().Self:
		// This node may restart again and again, and a third lost attempt would hold the entry.
		return grace * 5 / 2
	case !r.health.Load().CanSend && it.Passes == 0:
		return 3*grace + jitter
	case !r.health.Load().CanSend, it.Passes > 0 && it.Node == r.config().Self:
		return grace + jitter
	case r.goesFirst(it):
		return 0
	case it.Passes > 0:
		return jitter
	}
	return grace + jitter
}

// runRound handles due timers, starts attempts, and returns the time until the next work.
func (r *Runner) runRound(ctx context.Context) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The limit lets attempts start and news arrive while a large queue is being read.
	const maxTimers = 256
	for range maxTimers {
		if len(r.timers) == 0 || r.timers[0].at.After(time.Now()) {
			break
		}
		r.handleTimer(ctx, heap.Pop(&r.timers).(*item))
	}
	next := r.startAttempts(ctx)
	if len(r.timers) > 0 {
		next = min(next, time.Until(r.timers[0].at))
	}
	return next
}

// handleTimer deals with an item whose timer has expired. Without a destination, the item is due
// for an attempt. At a destination, its delay notice or its expiry is due.
func (r *Runner) handleTimer(ctx context.Context, it *item) {
	d := it.dest
	if d == nil {
		if !r.checkOpenAttempt(ctx, it) {
			r.resolveDestination(ctx, it)
		}
		return
	}
	if d.isPaused(time.Now()) || r.mayHoldBack(&d.route) {
		r.unlinkItem(it)
		it.skipped = d.explainWait()
		r.findDestination(skippedKey).add(it, r.goesFirst(it))
	}
}

// resolveDestination finds an item's destination in the background. Items of one domain share the
// lookup.
func (r *Runner) resolveDestination(ctx context.Context, it *item) {
	it.busy = true
	if it.domain == "" {
		// Opening an entry may wait for the directory.
		r.mu.Unlock()
		e, err := r.config().Lookup.Entry(ctx, it.group, it.id)
		r.mu.Lock()
		if err != nil {
			r.releaseItem(it, r.afterError(it.key, err))
			return
		}
		it.domain = e.Domain()
	}
	domain := it.domain
	r.domains[domain] = append(r.domains[domain], it)
	if len(r.domains[domain]) > 1 {
		return
	}
	r.work.Go(func() {
		r.lookups <- struct{}{}
		hop := r.findNextHop(ctx, domain)
		<-r.lookups
		r.mu.Lock()
		defer r.mu.Unlock()
		defer r.wakeUp()
		for _, it := range r.domains[domain] {
			r.queueAtDestination(it, hop)
		}
		delete(r.domains, domain)
	})
}

// queueAtDestination makes a busy item wait at the destination that its lookup has found.
func (r *Runner) queueAtDestination(it *item, hop *nextHop) {
	isDue := !it.Done && it.Hold == mailstore.NotHeld && !r.toLocalTime(it.group, it.Due).After(time.Now())
	if !isDue || hop.routes != r.routes.Load() {
		r.releaseItem(it, 0) // it or the routes changed during the lookup
		return
	}
	it.busy = false
	d := r.findDestination(hop.name)
	d.route = hop.route
	if it.Urgent {
		d.until = time.Time{}
	}
	d.add(it, r.goesFirst(it))
	if d.failures > 0 || r.mayHoldBack(&d.route) {
		r.setDeadline(it)
	}
}

// setDeadline makes an item that waits for a paused or slow destination wake up for its delay
// notice or its expiry.
func (r *Runner) setDeadline(it *item) {
	if it.dest.isPaused(time.Now()) {
		it.hop = nil // the next probe needs a fresh answer
	}
	age := r.config().Lifetime
	if !it.Noticed && r.config().DelayNotice > 0 {
		age = min(age, r.config().DelayNotice)
	}
	at := r.toLocalTime(it.group, it.Since()).Add(age + r.turnDelay(it))
	// A retry is due at the deadline itself, and the rate may well have room for it.
	if earliest := time.Now().Add(r.turnLength()); !it.dest.isPaused(time.Now()) && at.Before(earliest) {
		at = earliest
	}
	r.setTimer(it, at)
}

// releaseItem makes a busy item idle.
func (r *Runner) releaseItem(it *item, wait time.Duration) {
	it.busy = false
	it.skipped = nil
	it.hop = nil
	r.scheduleItem(it, wait)
}

// newsDelay returns the wait that lets the news of an attempt arrive before its item is planned again.
func (r *Runner) newsDelay() time.Duration { return r.config().ReplyTimeout / 6000 }

// endWork makes an item idle after n attempts on it, whose last one ended with err.
func (r *Runner) endWork(it *item, n int, err error) {
	wait := r.newsDelay()
	if err != nil {
		wait = r.afterError(it.key, err)
	}
	r.mu.Lock()
	r.running -= n
	r.releaseItem(it, wait)
	r.mu.Unlock()
	r.wakeUp()
}

// expectedErrors occur in normal operation, so they are not logged.
var expectedErrors = []error{
	lookup.ErrNoEntry, mailstore.ErrConflict, cluster.ErrUnavailable, cluster.ErrStopped, context.Canceled,
}

// afterError logs an unexpected error about an entry and returns the wait until this
// node looks at the entry again.
func (r *Runner) afterError(k key, err error) time.Duration {
	for _, expected := range expectedErrors {
		if errors.Is(err, expected) {
			return r.config().ReplyTimeout / 600
		}
	}
	r.config().Log.Error("could not process an entry of the outbound queue", "entry", k.id, "err", err)
	return r.config().ReplyTimeout / 10
}

// startAttempts starts attempts, one destination after the other, and returns the time until
// the next waiting destination may be tried.
func (r *Runner) startAttempts(ctx context.Context) time.Duration {
	now := time.Now()
	next := syncEvery
	for started := true; started; {
		started = false
		for name, d := range r.dests {
			switch {
			case d.isPaused(now):
				next = min(next, d.until.Sub(now))
			case len(d.lanes) == 0:
				if d.active == 0 && now.Sub(d.used) > r.config().Retry[0] {
					delete(r.dests, name)
				}
			case r.routeDelay(&d.route, now) > 0:
				next = min(next, r.routeDelay(&d.route, now))
			case d.active < d.window && r.running < maxAttempts:
				it := d.nextItem(r.active)
				if it == nil {
					continue
				}
				r.startAttempt(ctx, d, it, now)
				started = true
			}
		}
	}
	return next
}

// startAttempt takes an item from its destination and runs an attempt in the background.
func (r *Runner) startAttempt(ctx context.Context, d *destination, it *item, now time.Time) {
	r.unlinkItem(it)
	it.busy = true
	d.used = now
	d.active++
	d.running[it.Account]++
	r.active[it.Account]++
	r.running++
	r.chargeRate(&d.route, now)
	a := &attempt{
		r:       r,
		item:    it,
		key:     it.key,
		account: it.Account,
		domain:  it.domain,
		dest:    d,
		probe:   d.failures > 0,
		skipped: it.skipped,
		hop:     it.hop,
	}
	r.work.Go(func() { a.run(ctx) })
}
