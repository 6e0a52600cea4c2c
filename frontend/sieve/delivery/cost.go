package delivery

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// freeCost is the cost up to which a run is not charged. An account that has used up
	// hourlyCost can still make such runs, so large messages cannot switch its rules off.
	freeCost    = sieve.CheapCost
	hourlyCost  = 40 * int64(sieve.MaxCost)
	costCompile = 30 // for each byte of a script

	// unitTime is the CPU time of one unit of cost.
	unitTime = 4 * time.Nanosecond
	// What actions cost the log, in stored messages.
	changesPerMailbox   = 2
	changesPerRecipient = 10 // an attempt takes three log entries
)

var errOverdrawn = fmt.Errorf("%w: the account's Sieve script has used more than its share of this node",
	cluster.ErrUnavailable)

// chargeRun books a run in the fair scheduler, with its actions if they will be carried out.
func (f *Filter) chargeRun(d *decision, applied bool) {
	cost := d.out.Cost + d.loadCost()
	changes := 0
	count := func(s *sieve.Store) {
		changes++
		if s.Create {
			changes += changesPerMailbox * (1 + strings.Count(s.Mailbox, lookup.Separator))
		}
	}
	var prepaid time.Duration
	o := d.out
	if applied {
		prepaid = f.Prepaid
		f.Prepaid = 0
		edited := map[string]bool{}
		for i := range o.Stores {
			count(&o.Stores[i])
			if o.Stores[i].Header != nil {
				edited[string(o.Stores[i].Header)] = true
			}
		}
		changes += len(o.Checks) + changesPerRecipient*len(o.Redirects)
		for _, m := range o.Mails {
			changes += changesPerRecipient * len(m.To)
			if m.Copy != nil {
				count(m.Copy)
			}
		}
		cost += (len(edited) + len(o.Redirects)) * len(f.Message.Raw)
	}
	// The first copy is what any delivery costs.
	f.Runner.cfg.Fair.ChargeDelivery(d.account.ID(), prepaid, time.Duration(cost)*unitTime, max(changes-1, 0))
}

// budgets counts the cost of each account's expensive runs on this node, by clock hour.
type budgets struct {
	mu    sync.Mutex
	hour  int64
	spent map[mailstore.AccountID]int64
}

// remainingBudget returns the limit for an account's next run.
func (b *budgets) remainingBudget(a mailstore.AccountID, now time.Time) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.hour >= now.Unix()/3600 && b.spent[a] >= hourlyCost {
		return freeCost
	}
	return sieve.MaxCost
}

func (b *budgets) charge(a mailstore.AccountID, now time.Time, cost int) {
	if cost <= freeCost {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if hour := now.Unix() / 3600; hour > b.hour {
		b.hour = hour
		b.spent = map[mailstore.AccountID]int64{}
	}
	b.spent[a] += int64(cost)
}
