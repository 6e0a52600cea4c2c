package smtpclient

import (
	"context"
	"errors"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/mailstore/address"
)

const (
	maxAddresses = 5 // tried in one call of Send
	maxRefusals  = 2 // of them that refuse the body, or name a cause that other hosts will share

	silentTime  = time.Minute   // an address that gave no session is tried last for this long
	refusedTime = time.Hour     // the same for a family whose address was refused
	slowTime    = 5 * time.Hour // the same for an address that used up an attempt; longer than a retry interval
)

// attempt is the state of one call of Send.
type attempt struct {
	client      *Client
	destination *Destination
	message     *Message
	Outcome

	from    string // as on the wire
	to      []string
	utf8    bool
	pending []int // recipients that another host may get; their result, if any, is provisional

	policy      Policy
	policyErr   error
	askedPolicy bool

	permit   *permit
	deadline time.Time
	last     target // of the last transaction
	refusals int
	serial   bool   // the current target gets no pipelined commands
	why      Result // the result of pending recipients that have no better one
	answered bool   // some host works
	local    bool   // some setback concerned our address
	remote   bool   // some setback did not
	loop     bool   // the last host was this node

	postponed bool   // a better address has not had its turn
	doubted   string // a postponed host that has accepted the recipients before
}

// Send tries the hosts of a destination until one decides. At most one host takes the message.
// The time limit or cancelling ctx ends the attempt, unless the final dot is already sent: then Send waits
// for the reply, because a lost reply causes a duplicate.
func (c *Client) Send(ctx context.Context, d *Destination, m *Message) Outcome {
	a := &attempt{client: c, destination: d, message: m}
	a.encodeAddresses()
	if len(a.pending) == 0 {
		return a.Outcome
	}
	a.deadline = time.Now().Add(c.limit.attempt)
	limited, cancel := context.WithDeadline(ctx, a.deadline)
	defer cancel()
	a.tryTargets(limited)
	if a.permit != nil {
		a.permit.cancel()
		<-a.permit.done
	}
	if len(a.pending) > 0 {
		a.explainPending(ctx, limited)
	}
	if a.isBlocklisted() {
		a.Pass = true
		a.Blocklisted = !slices.ContainsFunc(a.Results, func(r Result) bool { return r.Status == Delivered })
	}
	a.Again = a.Again && slices.ContainsFunc(a.Results, func(r Result) bool { return r.Status != Deferred })
	return a.Outcome
}

// tryTargets offers the message to one address after the other, until the attempt is over.
func (a *attempt) tryTargets(ctx context.Context) {
	c := a.client
	tried := 0
	for t := range a.targets(ctx) {
		if ctx.Err() != nil { // the lookup of the policy may be incomplete
			return
		}
		start := time.Now()
		wasThrottled := a.Throttled
		wasRateLimited := a.RateLimited
		over := a.tryTarget(ctx, t)
		// Hosts usually share a rate limit, so only a retry asks one more.
		if a.RateLimited && (wasRateLimited || a.message.Attempt <= 1) {
			over = true
		}
		// Any domain can name a provider's host first and its own second. The second must not
		// slow down the provider's destination.
		if t.relay == nil && !slices.Contains(strings.Split(a.destination.Key, ","), t.host) {
			a.RateLimited = wasRateLimited
			a.Throttled = wasThrottled
		}
		if time.Since(start) > c.limit.attempt/2 && len(a.pending) > 0 {
			c.silent.put(t.addr, struct{}{}, slowTime)
		}

		tried++
		exhausted := tried == maxAddresses || a.refusals == maxRefusals || ctx.Err() != nil
		if over || len(a.pending) == 0 || exhausted {
			return
		}
	}
}

// explainPending gives a reason to the recipients that no host has decided on. ctx is the
// caller's context, and limited also has the time limit of the attempt.
func (a *attempt) explainPending(ctx, limited context.Context) {
	c := a.client
	switch {
	case ctx.Err() != nil:
		a.why = localResult("4.3.2", "the attempt was interrupted: %v", context.Cause(ctx))
	case limited.Err() != nil:
		a.why = localResult("4.4.2", "the attempt reached its time limit of %v", c.limit.attempt)
	case a.last.host == "" && a.why.Status != Failed:
		// A 421 for one connection too many does not mean that the host is down.
		_, working := c.reached.get(a.destination.Key)
		a.Down = !a.answered && !(a.Throttled && working)
		a.Pass = a.local && (!a.remote || a.why.FromRemote)
	}
	a.offerResult(a.pending, a.why)
}

func (a *attempt) isBlocklisted() bool {
	return slices.ContainsFunc(a.Results, func(r Result) bool { return r.Cause == refusal.Blocklisted })
}

// encodeAddresses encodes the addresses and fails those that cannot be sent.
func (a *attempt) encodeAddresses() {
	m := a.message
	a.Results = make([]Result, len(m.To))
	a.to = make([]string, len(m.To))
	fromOK := m.From == ""
	if !fromOK {
		a.from, fromOK = address.FormatPath(m.From)
	}
	for i, r := range m.To {
		var ok bool
		a.to[i], ok = address.FormatPath(r.Address)
		switch {
		case !fromOK:
			a.Results[i] = localResult("5.1.7", "the sender's address is not valid")
		case !ok:
			a.Results[i] = localResult("5.1.3", "the recipient's address is not valid")
		default:
			a.pending = append(a.pending, i)
			a.utf8 = a.utf8 || !address.IsASCII(a.to[i])
		}
	}
	a.utf8 = a.utf8 || m.UTF8 || !address.IsASCII(a.from)
}

// setResults gives recipients their result. Later errors do not change it.
func (a *attempt) setResults(recipients []int, r Result) {
	for _, i := range recipients {
		a.Results[i] = r
	}
	a.pending = slices.DeleteFunc(slices.Clone(a.pending), func(i int) bool { return slices.Contains(recipients, i) })
}

// offerResult gives pending recipients a provisional result, unless theirs ranks as high.
func (a *attempt) offerResult(recipients []int, r Result) {
	for _, i := range recipients {
		if rankResult(r) > rankResult(a.Results[i]) {
			a.Results[i] = r
		}
	}
}

// rankResult orders the reasons why hosts did not take a message. A temporary reason outranks
// a permanent one, so mail fails only if it fails at every host. A reply outranks our own
// text, and a reply that decides where and when to retry outranks the others.
func rankResult(r Result) int {
	switch {
	case r.Code == "":
		return 0
	case r.Status == Failed:
		return 1
	case r.Remote == "":
		return 2
	case !r.FromRemote:
		return 3
	case r.Cause == refusal.Blocklisted, r.Cause == refusal.RateLimit, r.Cause == refusal.Greylisting:
		return 5
	}
	return 4
}

// failRecipients records a permanent refusal. It stays provisional where a better host may
// still take the mail: backup hosts often have an old list of domains or users.
func (a *attempt) failRecipients(recipients []int, r Result) {
	var final []int
	for _, i := range recipients {
		if a.mayBetterHostAccept(a.Results[i], r) {
			a.offerResult([]int{i}, r.asDeferred())
		} else {
			final = append(final, i)
		}
	}
	a.setResults(final, r)
}

// mayBetterHostAccept reports whether another host may still take a recipient despite the permanent
// refusal r. earlier is the recipient's provisional result.
func (a *attempt) mayBetterHostAccept(earlier, r Result) bool {
	switch earlier.Cause {
	case refusal.Greylisting, refusal.FullMailbox, refusal.RecipientRate:
		if earlier.Remote != r.Remote { // another host knows the recipient
			return true
		}
	}
	if a.doubted != "" && a.doubted != r.Remote {
		return true
	}
	otherHostWaits := earlier.FromRemote || rankResult(a.why) > 1 || a.postponed
	concernsOnlyHost := r.Cause == refusal.RelayDenied || !r.FromRemote
	return otherHostWaits && concernsOnlyHost
}

// recordSetback records why a host did not take the message.
func (a *attempt) recordSetback(s *setback) {
	rank := rankResult(s.Result)
	old := rankResult(a.why)
	if rank > old || (rank == old && !s.local && !a.remote) {
		a.why = s.Result
	}
	a.RateLimited = a.RateLimited || s.Cause == refusal.RateLimit
	a.answered = a.answered || s.answered
	a.Throttled = a.Throttled || s.busy
	if s.local {
		a.local = true
	} else {
		a.remote = true
	}
}

// targets yields the addresses to try: first the promising ones, and then the rest. If there is
// none, it records a setback that says why.
func (a *attempt) targets(ctx context.Context) iter.Seq[target] {
	return func(yield func(target) bool) {
		if relay := a.destination.relay; relay != nil {
			if t, ok := a.relayTarget(relay); ok {
				yield(t)
			}
			return
		}
		rest, stopped := a.yieldPromising(ctx, yield)
		if stopped {
			return
		}
		a.postponed = false
		for _, t := range rest {
			if !yield(t) {
				return
			}
		}
	}
}

// yieldPromising goes through the hosts, best first, and looks each up only when its turn comes.
// It yields a few addresses of each that have caused no trouble, and returns the rest.
// stopped means that yield returned false.
func (a *attempt) yieldPromising(ctx context.Context, yield func(target) bool) (rest []target, stopped bool) {
	c, d := a.client, a.destination
	refusedIPv6, hasRefusedFamily := c.refused.get(d.Key)
	for _, host := range d.orderHosts(a.message.Attempt) {
		triesLeft := max(2, maxAddresses/len(d.hosts)) // leaves tries for the other hosts
		for _, t := range a.hostTargets(ctx, host.Host) {
			_, silent := c.silent.get(t.addr)
			lost, _ := c.losses.get(a.lossKey(t))
			if lost.atDot {
				a.doubted = t.host
			}
			inRefusedFamily := hasRefusedFamily && t.addr.Is6() == refusedIPv6
			if silent || lost.atDot || inRefusedFamily {
				a.postponed = true
				rest = append(rest, t)
				continue
			}
			if triesLeft == 0 || a.repeatsLastTarget(t) {
				rest = append(rest, t)
				continue
			}

			triesLeft--
			if !yield(t) {
				return nil, true
			}
			if a.loop { // worse hosts would send the mail back (RFC 5321 section 5.1)
				return rest, false
			}
		}
	}
	return rest, false
}

// repeatsLastTarget reports whether t is likely to answer as the last transaction did, because
// it belongs to the same host. If our address is on a blocklist, the other family may fare better.
func (a *attempt) repeatsLastTarget(t target) bool {
	if t.host != a.last.host {
		return false
	}
	return t.addr.Is6() == a.last.addr.Is6() || !a.isBlocklisted()
}

// relayTarget returns the target for a relay. If the message may not go there, it records the
// reason and returns false.
func (a *attempt) relayTarget(r *relay) (target, bool) {
	if r.TLS != "none" {
		return target{host: r.name, relay: r, demand: &demand{encrypt: true, webPKI: true, level: "verified"}}, true
	}
	if a.message.RequireTLS {
		failure := localResult("5.7.10", "REQUIRETLS failed: the relay %s is used without TLS", r.name)
		a.recordSetback(&setback{Result: failure})
		return target{}, false
	}
	return target{host: r.name, relay: r, demand: &demand{}}, true
}

// lookUpPermitted returns the addresses of a host that may be dialed, and whether DNSSEC has
// validated them.
func (c *Client) lookUpPermitted(ctx context.Context, host string) (addrs []netip.Addr, signed bool, fail *setback) {
	addrs, signed, err := c.lookUpHost(ctx, host)
	if err != nil && !errors.Is(err, dns.ErrNoDomain) {
		return nil, false, &setback{Result: localResult("4.4.3", "%v", err)}
	}
	if len(addrs) == 0 {
		return nil, false, &setback{Result: localResult("4.4.4", "the mail server %s has no address", host)}
	}
	addrs = slices.DeleteFunc(addrs, c.Forbidden)
	if len(addrs) == 0 {
		failure := localResult("4.4.4", "this server may not connect to the addresses of %s", host)
		return nil, false, &setback{Result: failure}
	}
	return addrs, signed, nil
}

// hostTargets returns a host's permitted addresses, first one with an idle connection.
func (a *attempt) hostTargets(ctx context.Context, host string) []target {
	c := a.client
	addrs, signed, fail := c.lookUpPermitted(ctx, host)
	if fail != nil {
		a.recordSetback(fail)
		return nil
	}
	demand, fail := a.demandFor(ctx, host, signed)
	if fail != nil {
		a.recordSetback(fail)
		return nil
	}
	interleaveFamilies(addrs)
	targets := make([]target, min(len(addrs), 2*maxAddresses))
	for i := range targets {
		targets[i] = target{host: host, addr: addrs[i], demand: demand, retry: a.message.Attempt > 1}
		if i > 0 && c.pool.has(targets[i].poolKey()) {
			targets[0], targets[i] = targets[i], targets[0]
		}
	}
	return targets
}

// tryTarget offers the message to one target. It reports whether the attempt is over.
func (a *attempt) tryTarget(ctx context.Context, t target) bool {
	c := a.client
	a.serial = a.message.VerifyOnly || a.message.AllOrNone // a pipelined DATA cannot be taken back
	t = a.avoidBrokenTLS(t)
	if cn := c.pool.take(t.poolKey()); cn != nil {
		if next := a.runTransaction(ctx, cn, t); next != reconnect {
			return next == done
		}
	}
	if fail := a.checkSource(ctx, t.addr); fail != nil {
		a.recordSetback(fail)
		return false
	}
	next := reconnect
	for next == reconnect { // a new connection asks for another only to end pipelining
		next = a.openSession(ctx, t)
	}
	return next == done
}

// openSession connects to a target and runs a transaction.
func (a *attempt) openSession(ctx context.Context, t target) step {
	c := a.client
	cn, fail := c.connect(ctx, t)
	switch {
	case t.relay != nil || ctx.Err() != nil:
	case fail != nil && fail.noConnection:
		c.signs.recordUnreachable(a.destination.Key, fail.reset)
	default:
		c.signs.recordConnected(a.destination.Key, t.addr)
	}
	if fail != nil {
		if !fail.answered && !fail.busy && t.relay == nil && ctx.Err() == nil {
			c.silent.put(t.addr, struct{}{}, silentTime)
		}
		a.recordSetback(fail)
		return nextHost
	}
	c.reached.put(a.destination.Key, struct{}{}, maxAge)
	return a.runTransaction(ctx, cn, t)
}

// checkSource refuses a public address that is our own, and IPv6 without reverse DNS:
// large providers reject such mail, but accept it over IPv4.
func (a *attempt) checkSource(ctx context.Context, addr netip.Addr) *setback {
	c := a.client
	if !IsPublicAddr(addr) {
		return nil
	}
	source, err := c.sourceAddr(addr)
	if err != nil {
		return &setback{Result: localResult("4.4.1", "this server has no route to %s: %v", addr, err), local: true}
	}
	if source == addr && !c.cfg.AllowPrivate {
		a.loop = true
		return &setback{
			Result:   localResult(loopCode, "mail for %s loops back to this server", a.destination.Domain),
			answered: true,
		}
	}
	if !addr.Is6() || !IsPublicAddr(source) {
		return nil
	}
	names, err := c.reverseNames(ctx, source)
	if len(names) > 0 {
		return nil
	}
	reason := "no PTR record resolves back to it"
	if err != nil {
		reason = err.Error()
	}
	return &setback{Result: localResult("4.7.25", "this server does not send from %s: %s", source, reason), local: true}
}
