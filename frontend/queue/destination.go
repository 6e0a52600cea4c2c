package queue

import (
	"container/heap"
	"container/list"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
)

type key struct {
	group cluster.GroupID
	id    mailstore.EntryID
}

// none is the index of an item that is in no slice.
const none = -1

// item is this node's view of an unfinished entry. It is held, or waits for its timer,
// or waits at a destination, or is busy. Runner.mu guards it.
type item struct {
	key
	mailstore.Schedule
	domain string // "" until the entry has been opened
	busy   bool   // a lookup or an attempt owns it

	at    time.Time
	timer int // index in Runner.timers

	dest  *destination
	place *list.Element // in lane.own
	slot  int           // index in lane.others
	// skipped is the reason why the item's destination waits. It stands for an attempt when
	// the item's delay notice or expiry is due.
	skipped *smtpclient.Result
	// hop is the lookup that moved the item to its destination. The attempt uses it,
	// so that changing answers cannot move an item forever.
	hop *nextHop
	// checked is the last attempt that checkOpenAttempt has dealt with.
	checked uint32
}

// timers is a heap of items by time.
type timers []*item

func (t timers) Len() int           { return len(t) }
func (t timers) Less(i, j int) bool { return t[i].at.Before(t[j].at) }

func (t timers) Swap(i, j int) {
	t[i], t[j] = t[j], t[i]
	t[i].timer, t[j].timer = i, j
}

func (t *timers) Push(x any) {
	it := x.(*item)
	it.timer = len(*t)
	*t = append(*t, it)
}

func (t *timers) Pop() any {
	last := len(*t) - 1
	it := (*t)[last]
	(*t)[last] = nil
	*t = (*t)[:last]
	it.timer = none
	return it
}

func (r *Runner) setTimer(it *item, at time.Time) {
	it.at = at
	if it.timer == none {
		heap.Push(&r.timers, it)
	} else {
		heap.Fix(&r.timers, it.timer)
	}
}

// unlinkItem removes an item from the timers and from its destination.
func (r *Runner) unlinkItem(it *item) {
	if it.timer != none {
		heap.Remove(&r.timers, it.timer)
	}
	if it.dest != nil {
		it.dest.remove(it)
	}
}

// The bounds of a destination's concurrent transactions from one node, as in Postfix.
const (
	firstWindow = 5
	maxWindow   = 20
)

// skippedKey names the destination of skipped items, which connect nowhere.
const skippedKey = "!"

// destination is a set of MX hosts or a relay, with the items that are due for it.
// Runner.mu guards it.
type destination struct {
	name  string
	route Route
	lanes map[mailstore.AccountID]*lane
	ring  list.List // of *lane; the front one has the next turn

	// running counts the active transactions of each account.
	running map[mailstore.AccountID]int

	window, active int
	successes      int // since the window last changed
	used           time.Time

	// failures counts the consecutive probes that found no usable host, a rate limit or a
	// blocklist. No attempt starts before until, and last says why.
	failures int
	until    time.Time
	last     smtpclient.Result
}

// lane holds one account's items for a destination.
type lane struct {
	account mailstore.AccountID
	turn    *list.Element // in destination.ring
	own     list.List     // of *item, oldest first: this node goes first for them
	// others are taken in random order, so that nodes seldom compete for one entry.
	others []*item
}

func (r *Runner) findDestination(name string) *destination {
	d := r.dests[name]
	if d == nil {
		d = &destination{
			name:    name,
			lanes:   map[mailstore.AccountID]*lane{},
			running: map[mailstore.AccountID]int{},
			window:  firstWindow,
		}
		r.dests[name] = d
	}
	return d
}

func (d *destination) isPaused(now time.Time) bool { return now.Before(d.until) }

// explainWait returns the result for an item that has had no attempt here.
func (d *destination) explainWait() *smtpclient.Result {
	if d.failures == 0 {
		return &smtpclient.Result{
			Code:  "4.4.5",
			Cause: refusal.RateLimit,
			Reply: "the message waits for the rate or the node that the sending server's postmaster has set",
		}
	}
	return new(d.last)
}

func (d *destination) add(it *item, own bool) {
	l := d.lanes[it.Account]
	if l == nil {
		l = &lane{account: it.Account}
		l.turn = d.ring.PushBack(l)
		d.lanes[it.Account] = l
	}
	it.dest = d
	if own {
		it.place = l.own.PushBack(it)
	} else {
		it.slot = len(l.others)
		l.others = append(l.others, it)
	}
}

func (d *destination) remove(it *item) {
	l := d.lanes[it.Account]
	if it.place != nil {
		l.own.Remove(it.place)
	} else {
		last := len(l.others) - 1
		l.others[it.slot] = l.others[last]
		l.others[it.slot].slot = it.slot
		l.others[last] = nil
		l.others = l.others[:last]
	}
	it.dest = nil
	it.place = nil
	it.slot = none
	if l.own.Len()+len(l.others) == 0 {
		d.ring.Remove(l.turn)
		delete(d.lanes, it.Account)
	}
}

// nextItem returns an item of the account with the fewest active transactions here, or nil.
// Among equals, accounts take turns. Turns alone would let slow transactions fill the
// window. It skips the accounts that have maxPerAccount active transactions in all.
func (d *destination) nextItem(active map[mailstore.AccountID]int) *item {
	var best *lane
	for e := d.ring.Front(); e != nil; e = e.Next() {
		l := e.Value.(*lane)
		if active[l.account] >= maxPerAccount {
			continue
		}
		if best == nil || d.running[l.account] < d.running[best.account] {
			best = l
		}
		if d.running[best.account] == 0 {
			break // no account can have fewer
		}
	}
	if best == nil {
		return nil
	}
	d.ring.MoveToBack(best.turn)
	if first := best.own.Front(); first != nil {
		return first.Value.(*item)
	}
	return best.others[rand.N(len(best.others))]
}

// findPause returns the reason if an outcome must pause its whole destination.
func (a *attempt) findPause(o *smtpclient.Outcome) (smtpclient.Result, bool) {
	if o.Down && !o.Blocklisted && !o.RateLimited {
		return o.Results[0], true
	}
	var best []string
	if a.hop.dest != nil && (o.Blocklisted || o.RateLimited) {
		best, _ = a.hop.dest.BestHosts()
	}
	for _, r := range o.Results {
		// Any domain can name a provider's hosts as its best ones, so a backup host does not
		// speak for them.
		if r.Status != smtpclient.Deferred || (best != nil && !slices.Contains(best, r.Remote)) {
			continue
		}
		// Other accounts get this text, and the reply may quote an address.
		if o.Blocklisted && r.Cause == refusal.Blocklisted {
			r.Reply = r.Remote + " refuses mail from this server's address"
			r.FromRemote = false
			return r, true
		}
		if o.RateLimited && r.Cause == refusal.RateLimit && !a.mayLimitStranger(&r) {
			r.Reply = r.Remote + " has asked this server to slow down"
			r.FromRemote = false
			return r, true
		}
	}
	return smtpclient.Result{}, false
}

// mayLimitStranger reports whether a rate limit may concern only content that a stranger has
// chosen. Gmail also limits by DKIM domain, URL and Message-ID, and names the address otherwise.
func (a *attempt) mayLimitStranger(r *smtpclient.Result) bool {
	byStranger := a.entry.Forwarded != "" || a.entry.Automatic
	return byStranger && r.Stage == refusal.Data && !strings.Contains(r.Reply, "your IP")
}

// adaptDestination adapts the attempt's destination to the outcome of its transaction. The
// caller holds Runner.mu.
func (a *attempt) adaptDestination(o *smtpclient.Outcome) {
	r := a.r
	d := a.dest
	now := time.Now()
	r.recordBlocklisting(a, o)
	why, pause := a.findPause(o)
	switch {
	case d.failures > 0 && !a.probe, pause && d.isPaused(now): // a concurrent attempt has paused it
	case pause:
		r.pauseDestination(d, why, now)
	case o.Throttled:
		d.window = max(d.window-1, 1)
		d.successes = 0
		d.failures = 0
	case d.failures > 0:
		d.failures = 0
		d.until = time.Time{}
		if d.last.Cause != refusal.RateLimit {
			d.window = firstWindow
		}
	default:
		d.successes++
		if d.successes >= d.window {
			d.window = min(d.window+1, maxWindow)
			d.successes = 0
		}
	}
}

// pauseDestination stops the attempts at a destination until its next probe. The caller holds
// Runner.mu.
func (r *Runner) pauseDestination(d *destination, why smtpclient.Result, now time.Time) {
	// The first probe comes after a sixth of the first retry time. Each failure doubles the pause.
	const maxDoublings = 4
	firstPause := r.config().Retry[0] / 6
	d.until = now.Add(firstPause << min(d.failures, maxDoublings))
	d.window = 1
	d.successes = 0
	d.last = why
	d.failures++
	for _, l := range d.lanes {
		for e := l.own.Front(); e != nil; e = e.Next() {
			r.setDeadline(e.Value.(*item))
		}
		for _, it := range l.others {
			r.setDeadline(it)
		}
	}
}
