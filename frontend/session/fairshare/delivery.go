package fairshare

import (
	"context"
	"time"

	"altmail.se/altmail/mailstore"
)

// freeDelivery is the usual cost below which an account's deliveries are never delayed,
// whatever else the account does.
const freeDelivery = 2 * time.Millisecond

// deliveryDebt returns the usual cost of an account's deliveries, and how long the next one
// has to wait.
func (s *Scheduler) deliveryDebt(id mailstore.AccountID) (usual, wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.accounts[id]
	if a == nil || a.delivery < freeDelivery {
		return 0, 0
	}
	return a.delivery, max(time.Until(a.paid)-burst, 0)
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
	usual, wait := s.deliveryDebt(id)
	if usual == 0 {
		return 0, true
	}
	c := s.Join(id)
	defer c.Leave()
	if wait > patience {
		c.delayCaller(ctx, patience)
		return 0, false
	}
	c.chargeCost(usual)
	c.delayCaller(ctx, wait)
	// Only a run raises the usual cost again. Otherwise a client that never sends its
	// message could keep the account in debt.
	s.mu.Lock()
	c.a.delivery -= c.a.delivery / 4
	s.mu.Unlock()
	return usual, true
}

// ChargeDelivery books what a script's run cost beyond the prepaid amount: CPU time, and
// changes that are each as expensive as storing a message. It does not wait, because the
// delivery has a deadline and other recipients. A nil Scheduler books nothing.
func (s *Scheduler) ChargeDelivery(id mailstore.AccountID, prepaid, cpu time.Duration, changes int) {
	if s == nil {
		return
	}
	cost := s.cpuCost(cpu) + time.Duration(changes)*messageCost
	if cost < freeDelivery && prepaid == 0 {
		return
	}
	c := s.Join(id)
	defer c.Leave()
	s.mu.Lock()
	// It falls slowly, so that one cheap message does not admit a flood of expensive ones.
	c.a.delivery = max(cost, c.a.delivery-c.a.delivery/4)
	s.mu.Unlock()
	c.chargeCost(max(cost-prepaid, 0))
}

// Overdrawn reports whether deliveries that were admitted together have cost an account
// nearly as much as can be booked. Further ones must be deferred, or they would be free.
func (s *Scheduler) Overdrawn(id mailstore.AccountID) bool {
	if s == nil {
		return false
	}
	_, wait := s.deliveryDebt(id)
	return wait > maxDelay-burst
}
