package smtp

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Rates limits each client of one server. A zero value turns that limit off.
type Rates struct {
	// Recipients and Bytes are per minute, averaged over five minutes.
	Recipients, Bytes int64
	// Exempt lists the networks to which Recipients and Bytes do not apply.
	Exempt []netip.Prefix
	// Unknown is the number of unknown recipients after which each RCPT of a client
	// is delayed. At five times that number, RCPT is deferred without a lookup.
	Unknown int
}

const (
	rateWindow   = 5 * time.Minute
	unknownDecay = 3 * time.Second // one unknown recipient is forgotten in this time
	harvestDelay = time.Second
	maxClients   = 1 << 15 // remembered, about 200 bytes each
)

// origin is a client as the rate limits and the memory budget count it.
type origin struct {
	network string // an IPv4 address or an IPv6 /48; "" for a local socket
	exempt  bool
}

func (r *Rates) clientOrigin(remote net.Addr) origin {
	t, ok := remote.(*net.TCPAddr)
	if !ok {
		return origin{exempt: true}
	}
	a := t.AddrPort().Addr().Unmap().WithZone("")
	exempt := slices.ContainsFunc(r.Exempt, func(p netip.Prefix) bool { return p.Contains(a) })
	if a.Is6() {
		a = netip.PrefixFrom(a, 48).Masked().Addr()
	}
	return origin{a.String(), exempt}
}

// usage holds one leaky bucket per limit, as the time when it will be empty.
type usage [3]time.Time

const (
	usedRecipients = iota
	usedBytes
	usedUnknown
)

// limiter applies Rates. It is safe for concurrent use.
type limiter struct {
	Rates
	mu      sync.Mutex
	clients map[string]usage
}

// checkRates returns how long the next RCPT of a client is delayed, or the reply that
// defers it.
func (l *limiter) checkRates(o origin, now time.Time) (time.Duration, error) {
	l.mu.Lock()
	u, ok := l.clients[o.network]
	l.mu.Unlock()
	if !ok {
		return 0, nil
	}
	unknown := u[usedUnknown].Sub(now)
	allowed := time.Duration(l.Unknown) * unknownDecay
	switch {
	case !o.exempt && max(u[usedRecipients].Sub(now), u[usedBytes].Sub(now)) >= rateWindow:
		return 0, errRate
	case unknown >= 5*allowed:
		return 0, errHarvest
	case unknown >= allowed:
		return harvestDelay, nil
	}
	return 0, nil
}

// countRecipient counts an accepted recipient.
func (l *limiter) countRecipient(o origin, now time.Time) {
	if l.Recipients > 0 && !o.exempt {
		l.addToBucket(o, usedRecipients, now, time.Minute/time.Duration(l.Recipients), rateWindow)
	}
}

// countUnknown counts an unknown recipient.
func (l *limiter) countUnknown(o origin, now time.Time) {
	if l.Unknown > 0 {
		l.addToBucket(o, usedUnknown, now, unknownDecay, 5*time.Duration(l.Unknown)*unknownDecay+time.Hour)
	}
}

// countMessage counts a received message and reports whether it is within the limit. The
// check at RCPT is not enough: many connections can pass it before any sends data.
func (l *limiter) countMessage(o origin, now time.Time, size int64) bool {
	if l.Bytes == 0 || o.exempt {
		return true
	}
	cost := time.Duration(size) * time.Minute / time.Duration(l.Bytes)
	return l.addToBucket(o, usedBytes, now, cost, rateWindow)
}

// addToBucket puts cost into a bucket, or returns false if the bucket is at its capacity.
func (l *limiter) addToBucket(o origin, bucket int, now time.Time, cost, capacity time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	u, known := l.clients[o.network]
	level := max(u[bucket].Sub(now), 0)
	if level >= capacity {
		return false
	}
	if !known && len(l.clients) >= maxClients {
		l.evictClient()
	}
	u[bucket] = now.Add(level + cost)
	l.clients[o.network] = u
	return true
}

// evictClient forgets the least active of a few random clients.
func (l *limiter) evictClient() {
	var victim string
	var least time.Time
	seen := 0
	for network, u := range l.clients {
		if t := slices.MaxFunc(u[:], time.Time.Compare); seen == 0 || t.Before(least) {
			victim, least = network, t
		}
		seen++
		if seen == 8 {
			break
		}
	}
	delete(l.clients, victim)
}

// applyRateLimits applies the rate limits before a recipient is looked up. Known recipients
// are delayed too; otherwise a quick answer would reveal them.
func (s *session) applyRateLimits() error {
	delay, err := s.srv.config().limiter.checkRates(s.link.origin, time.Now())
	if delay > 0 {
		s.srv.stats.delayed.Add(1)
		s.link.flush() // a client that pipelines must not wait for all delays at once
		select {
		case <-time.After(delay):
		case <-s.srv.ctx.Done():
			return errQuorum
		}
		_, err = s.srv.config().limiter.checkRates(s.link.origin, time.Now())
	}
	if err != nil {
		s.srv.stats.limited.Add(1)
	}
	return err
}
