package fairshare

import (
	"log/slog"
	"maps"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"altmail.se/altmail/mailstore"
)

const (
	// usageDecay is the time in which an account's usage falls to 1/e.
	usageDecay = time.Second
	// heavyUsage is the usage above which an account is heavy. Work without a pause reaches it in
	// about that time, and so does a steady 8 % of a core.
	heavyUsage = 80 * time.Millisecond

	// An account is logged when its sessions have waited for loggedDelay, at most once in logInterval.
	loggedDelay = 10 * time.Second
	logInterval = time.Minute
	// forgetAfter is how long an account without sessions is remembered.
	forgetAfter = time.Minute
)

// Scheduler holds the recent usage of a node's accounts. It is safe for concurrent use.
type Scheduler struct {
	machine Machine
	closing <-chan struct{}
	log     *slog.Logger
	delayed atomic.Int64 // nanoseconds

	mu       sync.Mutex
	accounts map[mailstore.AccountID]*account
	swept    time.Time
	// heavy holds the accounts that were heavy at their latest operation. findRivals removes those
	// that are no longer active.
	heavy map[mailstore.AccountID]*account
	// light says when light accounts were last active.
	light lastSeen
	// cores is the priority of all operations of light accounts, and logs that of their changes.
	cores priority
	logs  priority
	// overloaded is when an operation of a light account last found more runnable threads than cores.
	// Those that rareOverloads allows do not count, since even an idle machine has such moments.
	overloaded    time.Time
	rareOverloads *rate.Limiter
}

// account is guarded by Scheduler.mu, except for its first five fields.
type account struct {
	id           mailstore.AccountID
	isBackground bool                // it stands for the node's own work, and gives way to all accounts
	queue        *semaphore.Weighted // held by the session that gets the next turn
	window       *semaphore.Weighted // held in parts by its unanswered changes
	unanswered   atomic.Int32        // the number of those changes

	clients  int
	usage    time.Duration // of cores and logs, with exponential decay up to the time active
	active   time.Time     // its latest operation
	unlogged time.Duration // for which its sessions have waited since it was logged
	logged   time.Time

	waiting    int       // sessions that wait for a turn
	turnDue    time.Time // its next turn if no core is spare
	guaranteed time.Time // its latest such turn

	changed   time.Time     // its latest change while it was heavy
	changeDue time.Time     // its next change while light accounts have priority at the logs
	roundTrip time.Duration // the time that its quickest recent change took

	delivery    time.Duration // the usual cost of its script's run
	deliveryDue time.Time     // its next such run while others are active
}

func newAccount(id mailstore.AccountID) *account {
	return &account{id: id, queue: semaphore.NewWeighted(1), window: semaphore.NewWeighted(wholeWindow)}
}

// computeUsage returns the account's usage at a time after its latest operation.
func (a *account) computeUsage(now time.Time) time.Duration {
	age := float64(now.Sub(a.active)) / float64(usageDecay)
	return time.Duration(float64(a.usage) * math.Exp(-age))
}

// isHeavy reports whether the account gives way to light accounts.
func (a *account) isHeavy(now time.Time) bool {
	return a.isBackground || a.computeUsage(now) > heavyUsage
}

// New returns a scheduler for a node on the given machine. All delays end when closing is closed.
func New(m Machine, closing <-chan struct{}, log *slog.Logger) *Scheduler {
	return &Scheduler{
		machine:  m,
		closing:  closing,
		log:      log,
		accounts: map[mailstore.AccountID]*account{},
		heavy:    map[mailstore.AccountID]*account{},
		cores:    newPriority(),
		logs:     newPriority(),

		rareOverloads: rate.NewLimiter(calmRate, calmRate),
	}
}

// Delayed returns the total time for which sessions have waited.
func (s *Scheduler) Delayed() time.Duration { return time.Duration(s.delayed.Load()) }

// findAccount returns the state of an account, which it makes if there is none. The caller holds
// s.mu.
func (s *Scheduler) findAccount(id mailstore.AccountID, now time.Time) *account {
	// Usage outlives the sessions, or reconnecting would clear it.
	if now.Sub(s.swept) > forgetAfter {
		s.swept = now
		isIdle := func(_ mailstore.AccountID, a *account) bool {
			return a.clients == 0 && now.Sub(a.active) > forgetAfter && a.deliveryDue.Before(now)
		}
		maps.DeleteFunc(s.accounts, isIdle)
		maps.DeleteFunc(s.heavy, isIdle)
	}
	a := s.accounts[id]
	if a == nil {
		a = newAccount(id)
		s.accounts[id] = a
	}
	return a
}

// recordUsage notes that an account has just used a core or a log for so long. The caller holds
// s.mu.
func (s *Scheduler) recordUsage(a *account, now time.Time, used time.Duration) {
	if a.isBackground {
		return
	}
	pause := now.Sub(a.active) - used
	a.usage = a.computeUsage(now) + used
	a.active = now
	if a.usage > heavyUsage {
		s.heavy[a.id] = a
		return
	}
	delete(s.heavy, a.id)
	s.light.recordOperation(a, now)
	if pause < minPause {
		return
	}
	s.cores.addOperation(now)
	if len(s.heavy) > 0 && s.machine.CountRunnable() > s.machine.Cores && !s.rareOverloads.AllowN(now, 1) {
		s.overloaded = now
	}
}

// recordDelay counts the time for which a session has waited, and logs an account that waits much.
func (s *Scheduler) recordDelay(a *account, d time.Duration) {
	if a.isBackground {
		return
	}
	s.delayed.Add(int64(d))
	s.mu.Lock()
	a.unlogged += d
	isDue := a.unlogged >= loggedDelay && time.Since(a.logged) >= logInterval
	if isDue {
		a.unlogged = 0
		a.logged = time.Now()
	}
	s.mu.Unlock()
	if isDue {
		s.log.Info("slowing down an account that uses more than its share of this node", "account", a.id)
	}
}
