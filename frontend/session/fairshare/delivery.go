package fairshare

import (
	"context"
	"time"

	"altmail.se/altmail/mailstore"
)

const (
	// freeDelivery is the usual cost below which an account's deliveries are never delayed,
	// whatever else the account does.
	freeDelivery = time.Millisecond
	// costPerAction is the estimated time of a copy or a mailbox that a script makes.
	costPerAction = 50 * time.Microsecond
	// deliveryShare is the part of the time that an account's expensive deliveries get while others
	// are active but have no priority. A delivery cannot pause, and is admitted long before it runs, so
	// a spare core at that moment would prove nothing.
	deliveryShare = 0.5
	// deliveryBurst is how much unused time an account saves, so that a few messages at once need
	// not wait.
	deliveryBurst = time.Second
)

// findDeliveryWait returns the usual cost of an account's deliveries, and how long the next one has
// to wait. The account may be nil. The caller holds s.mu.
func (s *Scheduler) findDeliveryWait(a *account, now time.Time) (usual, wait time.Duration) {
	if a == nil || a.delivery < freeDelivery {
		return 0, 0
	}
	if s.findRivals(a, now).contention == alone {
		return a.delivery, 0
	}
	return a.delivery, max(a.deliveryDue.Sub(now)-deliveryBurst, 0)
}

// bookDelivery puts off an account's next expensive delivery, if others are active. The caller holds
// s.mu.
func (s *Scheduler) bookDelivery(a *account, now time.Time, cost time.Duration) {
	if s.findRivals(a, now).contention == alone {
		return
	}
	share := deliveryShare
	if s.cores.computeRest(now) > 0 {
		share = min(share, s.computeMinShare())
	}
	a.deliveryDue = computeNextDue(a.deliveryDue, now, stretchTime(cost, share), maxDelay)
}

// AdmitDelivery waits until an account may get a message, and books the usual cost of its
// deliveries, which it returns. Booking first spaces out concurrent deliveries. If the wait
// would be longer than patience, it books nothing and reports false after that time, which
// slows down a client that retries at once. A nil Scheduler admits everything.
func (s *Scheduler) AdmitDelivery(
	ctx context.Context, id mailstore.AccountID, patience time.Duration,
) (prepaid time.Duration, ok bool) {
	if s == nil {
		return 0, true
	}
	s.mu.Lock()
	now := time.Now()
	a := s.accounts[id]
	usual, wait := s.findDeliveryWait(a, now)
	isAdmitted := wait <= patience
	if usual > 0 && isAdmitted {
		s.bookDelivery(a, now, usual)
		// Only a run raises the usual cost again. Otherwise a client that never sends its
		// message could keep the account waiting.
		a.delivery -= a.delivery / 4
	}
	s.mu.Unlock()

	if wait > 0 {
		wait = min(wait, patience)
		s.recordDelay(a, wait)
		s.pauseCaller(ctx, wait)
	}
	if !isAdmitted {
		return 0, false
	}
	return usual, true
}

// ChargeDelivery books what a script's run cost beyond the prepaid amount: CPU time, and
// changes that are each as expensive as storing a message. It does not wait, because the
// delivery has a deadline and other recipients. A nil Scheduler books nothing.
func (s *Scheduler) ChargeDelivery(id mailstore.AccountID, prepaid, cpu time.Duration, changes int) {
	if s == nil {
		return
	}
	cost := cpu + time.Duration(changes)*costPerAction
	if cost < freeDelivery && prepaid == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	a := s.findAccount(id, now)
	s.recordUsage(a, now, cpu) // RecordChange adds the changes
	// It falls slowly, so that one cheap message does not admit a flood of expensive ones.
	a.delivery = max(cost, a.delivery-a.delivery/4)
	s.bookDelivery(a, now, max(cost-prepaid, 0))
}

// Overdrawn reports whether deliveries that were admitted together have cost an account
// nearly as much as can be booked. Further ones must be deferred, or they would be free.
func (s *Scheduler) Overdrawn(id mailstore.AccountID) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_, wait := s.findDeliveryWait(s.accounts[id], time.Now())
	return wait > maxDelay*9/10
}
