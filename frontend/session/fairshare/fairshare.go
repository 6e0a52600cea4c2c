package fairshare

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/mailstore"
)

// Costs are in budget time: an account earns one second of it per second.
const (
	// burst is the budget that an idle account has saved.
	burst = 3 * time.Second
	// recovery is the budget at which an account stops being heavy.
	recovery = time.Second
	// maxDelay bounds one delay.
	maxDelay = 30 * time.Second
	// memory bounds how long an account counts as active after its last operation.
	memory = 10 * time.Second

	// cpuShare gives an account one part in cpuShare of all cores.
	cpuShare = 10
	// messageCost is the cost of each message in a change of more than fewMessages.
	messageCost = 500 * time.Microsecond
	fewMessages = 16
	// parallelCost is the cost of a command that starts while freeParallel other
	// commands of its account are running.
	parallelCost = 5 * time.Millisecond
	freeParallel = 2

	// smallPiece is the number of messages per log entry while others are active.
	smallPiece = 100
	// maxInLog bounds the messages in an account's unanswered large changes.
	maxInLog = 2000
)

// Scheduler holds the budgets of a node's accounts. It is safe for concurrent use.
type Scheduler struct {
	cores   int
	closing <-chan struct{}
	log     *slog.Logger
	delayed atomic.Int64 // nanoseconds

	mu       sync.Mutex
	accounts map[mailstore.AccountID]*account
	swept    time.Time
	// light holds the latest operations of two different accounts that were not
	// heavy, newest first.
	light [2]operation
}

type operation struct {
	account mailstore.AccountID
	at      time.Time
}

// account is guarded by Scheduler.mu, except for its first three fields.
type account struct {
	id      mailstore.AccountID
	inLog   *semaphore.Weighted
	running atomic.Int32 // commands

	clients  int
	paid     time.Time // when all costs so far will have been earned
	since    time.Time // when the budget ran out; zero if the account is not heavy
	logged   time.Time
	delivery time.Duration // the usual cost of its script's run
}

// New returns a scheduler for a node with the given number of cores. All delays
// end when closing is closed.
func New(cores int, closing <-chan struct{}, log *slog.Logger) *Scheduler {
	return &Scheduler{cores: cores, closing: closing, log: log, accounts: map[mailstore.AccountID]*account{}}
}

// Delayed returns the sum of all delays.
func (s *Scheduler) Delayed() time.Duration { return time.Duration(s.delayed.Load()) }

// Active records an operation of an account, on this node or another.
func (s *Scheduler) Active(id mailstore.AccountID) {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.accounts[id]; a != nil && a.isOverBudget(now) {
		return
	}
	if s.light[0].account != id {
		s.light[1] = s.light[0]
	}
	s.light[0] = operation{id, now}
}

// isOverBudget reports whether the account has spent its budget and not yet recovered.
func (a *account) isOverBudget(now time.Time) bool {
	return !a.since.IsZero() && a.paid.Sub(now) > burst-recovery
}

// lastOther returns when a light account other than a was last active.
func (s *Scheduler) lastOther(a *account) time.Time {
	if s.light[0].account != a.id {
		return s.light[0].at
	}
	return s.light[1].at
}

// Client is one session's handle on its account's budget. A nil Client, as
// before login, is never delayed by Work.
type Client struct {
	s      *Scheduler
	a      *account
	joined time.Time
}

// Join returns a client for a new session. The caller must call Leave.
func (s *Scheduler) Join(id mailstore.AccountID) *Client {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	// A debt outlives its sessions, or reconnecting would clear it.
	if now.Sub(s.swept) > time.Minute {
		s.swept = now
		maps.DeleteFunc(s.accounts, func(_ mailstore.AccountID, a *account) bool {
			return a.clients == 0 && a.paid.Before(now)
		})
	}
	a := s.accounts[id]
	if a == nil {
		a = &account{id: id, inLog: semaphore.NewWeighted(maxInLog)}
		s.accounts[id] = a
	}
	a.clients++
	return &Client{s, a, now}
}

// Leave ends the session.
func (c *Client) Leave() {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	c.a.clients--
}

// chargeCost books a cost. It returns how long the caller has to wait.
func (c *Client) chargeCost(cost time.Duration) (delay time.Duration) {
	s := c.s
	a := c.a
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !a.isOverBudget(now) {
		a.since = time.Time{}
	}
	debt := max(a.paid.Sub(now), 0) + cost
	if debt > burst {
		if a.since.IsZero() {
			a.since = now
		}
		// The longer the account has been heavy, the longer another's operation
		// counts. One from before that time does not count.
		otherActive := s.lastOther(a)
		countsFor := min(otherActive.Sub(a.since), memory)
		if now.Sub(otherActive) < countsFor {
			delay = min(debt-burst, maxDelay)
		}
		debt = burst + delay
	}
	a.paid = now.Add(debt)
	return delay
}

// chargeAndWait books a cost and waits until the account has earned it, or ctx ends.
func (c *Client) chargeAndWait(ctx context.Context, cost time.Duration) {
	c.delayCaller(ctx, c.chargeCost(cost))
}

// delayCaller delays the caller, and logs that once a minute.
func (c *Client) delayCaller(ctx context.Context, delay time.Duration) {
	if delay == 0 {
		return
	}
	c.s.mu.Lock()
	report := time.Since(c.a.logged) >= time.Minute
	if report {
		c.a.logged = time.Now()
	}
	c.s.mu.Unlock()
	if report {
		c.s.log.Info("slowing down an account that uses more than its share of this node", "account", c.a.id)
	}
	c.s.delayed.Add(int64(delay))
	t := time.NewTimer(delay)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	case <-c.s.closing:
	}
}

func (s *Scheduler) cpuCost(cpu time.Duration) time.Duration {
	return cpu * cpuShare / time.Duration(s.cores)
}

// Work pays for CPU time.
func (c *Client) Work(ctx context.Context, cpu time.Duration) {
	if c != nil {
		c.chargeAndWait(ctx, c.s.cpuCost(cpu))
	}
}

// Begin pays for a command that takes the estimated CPU time and adds the given
// number of messages. The caller must call End.
func (c *Client) Begin(ctx context.Context, cpu time.Duration, messages int) {
	cost := c.s.cpuCost(cpu)
	if messages > fewMessages {
		cost += time.Duration(messages) * messageCost
	}
	if c.a.running.Add(1) > freeParallel {
		cost += parallelCost
	}
	c.s.Active(c.a.id)
	c.chargeAndWait(ctx, cost)
}

// End records the end of a command.
func (c *Client) End() { c.a.running.Add(-1) }

// Piece implements commit.Pacer.
func (c *Client) Piece(ctx context.Context, want int) (n int, done func(), err error) {
	if want <= fewMessages {
		return want, func() {}, nil
	}
	n = min(want, maxInLog)
	now := time.Now()
	c.s.mu.Lock()
	other := c.s.lastOther(c.a)
	if now.Sub(other) < memory {
		sinceLogin := other.After(c.joined)
		if sinceLogin || (c.a.isOverBudget(now) && other.After(c.a.since)) {
			n = min(n, smallPiece)
		}
	}
	c.s.mu.Unlock()
	c.chargeAndWait(ctx, time.Duration(n)*messageCost)
	weight := int64(n)
	if err := c.a.inLog.Acquire(ctx, weight); err != nil {
		return 0, nil, err
	}
	return n, func() { c.a.inLog.Release(weight) }, nil
}
