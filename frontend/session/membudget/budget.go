// Package membudget bounds the memory of messages that are being received.
package membudget

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// Class is the kind of client a message comes from.
type Class uint8

// The classes. Stranger and Submitter each get at most 5/8 of a budget, and 15/16
// together, so neither can stop the other or the class Any.
const (
	Stranger  Class = iota // port 25
	Submitter              // submission
	Any                    // LMTP, and IMAP on a budget of its own
)

// shortFor is how long a budget is reported as short after it refused a message.
const shortFor = time.Minute

// Budget bounds the memory of messages that are being received. See "Memory" in
// docs/design/receiving.md. It is safe for concurrent use.
type Budget struct {
	size int64
	log  *slog.Logger

	mu            sync.Mutex
	classes       [Any + 1]int64
	excess        [Any + 1]int64 // the part of classes that senders hold above their own limit
	senders       map[Sender]int64
	freed         chan struct{} // closed at the next release; nil without waiters
	refused       uint64
	short, logged time.Time
}

// Sender identifies a client within a budget, by network or by account. A sender
// with neither has no limit of its own.
type Sender struct {
	Class   Class
	Network string
	Account uint64
}

func (s Sender) hasOwnLimit() bool { return s.Network != "" || s.Account != 0 }

// NewBudget returns a budget of size bytes.
func NewBudget(size int64, log *slog.Logger) *Budget {
	return &Budget{size: size, log: log, senders: map[Sender]int64{}}
}

// BudgetStats describes the state of a Budget.
type BudgetStats struct {
	Used    int64
	Refused uint64 // messages, since the start
	// Short is true if a message was refused in the last minute although its sender
	// was within its own share.
	Short bool
}

// Stats returns the current state.
func (b *Budget) Stats() BudgetStats {
	b.mu.Lock()
	defer b.mu.Unlock()
	return BudgetStats{
		Used:    b.classes[Stranger] + b.classes[Submitter] + b.classes[Any],
		Refused: b.refused,
		Short:   time.Since(b.short) < shortFor,
	}
}

// Take charges n more bytes to a message that already holds held bytes, and reports
// whether they were granted. If other senders use the memory, it waits up to wait.
func (b *Budget) Take(ctx context.Context, s Sender, held, n int64, wait time.Duration) bool {
	var timeout <-chan time.Time
	for {
		b.mu.Lock()
		own, shared := b.fits(s, held, n)
		if own && shared {
			b.chargeSender(s, n)
			b.mu.Unlock()
			return true
		}
		if !own || wait == 0 {
			b.mu.Unlock()
			b.countRefusal(own)
			return false
		}
		if b.freed == nil {
			b.freed = make(chan struct{})
		}
		freed := b.freed
		b.mu.Unlock()
		if timeout == nil {
			timeout = time.After(wait)
		}
		select {
		case <-freed:
		case <-timeout:
			wait = 0
		case <-ctx.Done():
			return false
		}
	}
}

// TakeSpare charges n bytes that the sender can do without, and reports whether they were
// granted. It grants a sender a sixteenth of the budget, while half of it is free.
func (b *Budget) TakeSpare(s Sender, n int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	used := b.classes[Stranger] + b.classes[Submitter] + b.classes[Any]
	if b.senders[s]+n > b.size/16 || used+n > b.size/2 {
		return false
	}
	b.chargeSender(s, n)
	return true
}

// chargeSender adds n bytes to what a sender holds. A negative n takes bytes away.
func (b *Budget) chargeSender(s Sender, n int64) {
	before := b.senders[s]
	after := before + n
	b.classes[s.Class] += n
	if s.hasOwnLimit() {
		b.excess[s.Class] += max(after-b.computeSenderLimit(), 0) - max(before-b.computeSenderLimit(), 0)
	}
	if after == 0 {
		delete(b.senders, s)
		return
	}
	b.senders[s] = after
}

func (b *Budget) computeSenderLimit() int64 { return b.size / 5 * 2 }

// fits checks the sender's own limit and the shared ones. A limit does not apply to
// a message that is alone under it: a retry would never succeed.
func (b *Budget) fits(s Sender, held, n int64) (own, shared bool) {
	sender := held
	if s.hasOwnLimit() {
		sender = b.senders[s]
	}
	within := func(used, limit int64) bool { return used == held || used+n <= limit }
	// The more a sender holds, the more it must leave free. This reserves the last
	// eighth for small messages of many different senders.
	spare := min(b.size/8, 16*(sender+n))
	outside := b.classes[Stranger] + b.classes[Submitter]
	shared = within(outside+b.classes[Any], b.size-spare)
	if s.Class != Any {
		// The excess does not count, or one slow message that is larger than a share would stop all others in it.
		fitsClass := within(b.classes[s.Class], b.size/8*5+b.excess[s.Class]-spare)
		fitsOutside := within(outside, b.size/16*15+b.excess[Stranger]+b.excess[Submitter]-spare)
		shared = shared && fitsClass && fitsOutside
	}
	return within(sender, b.computeSenderLimit()), shared
}

func (b *Budget) countRefusal(short bool) {
	now := time.Now()
	b.mu.Lock()
	b.refused++
	if short {
		b.short = now
	}
	warn := short && now.Sub(b.logged) >= shortFor
	if warn {
		b.logged = now
	}
	b.mu.Unlock()
	if warn {
		b.log.Warn("not enough memory for incoming messages, some are deferred: "+
			"block the senders or raise limits.memory_in_flight", "limit", b.size)
	}
}

// Release returns n bytes that Take granted.
func (b *Budget) Release(s Sender, n int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.chargeSender(s, -n)
	if b.freed != nil {
		close(b.freed)
		b.freed = nil
	}
}

// BufferSize returns the size of a buffer for the first need bytes of a message
// announced with at least that size. An announcement is trusted up to 128 KiB or
// four times the bytes received. The steps end exactly at the announced size, and
// together copy at most a third of the message.
func BufferSize(need, announced int64) int64 {
	for announced > max(128<<10, 4*need) {
		announced = (announced + 3) / 4
	}
	return announced
}

// MinRate is the default minimum rate of a transfer, in bytes per second.
const MinRate = 1 << 10

// Pace enforces a minimum rate on one transfer. The zero value has not started.
type Pace struct {
	deadline time.Time
	received int64
}

// Deadline returns when more data must have arrived, given a running count of bytes.
// Every rate bytes earn a second, but no more than pause can be saved up, so a fast
// start does not pay for a trickle later.
func (p *Pace) Deadline(now time.Time, received, rate int64, pause time.Duration) time.Time {
	next := p.deadline.Add(time.Duration(received-p.received) * time.Second / time.Duration(rate))
	if latest := now.Add(pause); p.deadline.IsZero() || next.After(latest) {
		next = latest
	}
	p.deadline, p.received = next, received
	return next
}
