package auth

import (
	"net/netip"
	"slices"
)

// seconds is a time since the start of the Throttle, or a span of time.
type seconds int32

const (
	forget     seconds = 15 * 60           // how long a failure counts
	knownFor   seconds = 30 * 24 * 60 * 60 // how long a success counts
	renewKnown seconds = 24 * 60 * 60      // how often it is renewed on the other nodes

	maxRecords = 50000 // of each map in history
	// A source with maxFailures is refused for all names but the known ones, which keep
	// freeFailures each.
	maxFailures = 64
	// spareFailures is what each source may still use in a shared network that is
	// over its limit.
	spareFailures = 2
	// A source from which severalUsers have logged in may be a webmail server.
	severalUsers = 3
)

// network is a prefix length by which failures are counted too.
type network struct {
	bits, limit int
	shared      bool // by many customers, so it is never refused as a whole
}

var (
	networks4 = []network{{24, 120, true}}
	networks6 = []network{{56, 90, false}, {48, 180, false}, {32, 600, true}}
)

func networksOf(source netip.Addr) []network {
	if source.Is4() {
		return networks4
	}
	if isVirtual(source) {
		return []network{serverNetwork}
	}
	return networks6
}

func (n network) prefixOf(source netip.Addr) netip.Prefix {
	return netip.PrefixFrom(source, n.bits).Masked()
}

// client is one user name at one source.
type client struct {
	source netip.Addr
	user   uint64 // a keyed hash of the name
}

type failure struct {
	user     uint64
	password uint32 // a keyed hash; 0 if the mechanism does not reveal the password
	until    seconds
}

// window counts the failures of a network until a fixed time.
type window struct {
	failures int
	until    seconds
}

func (w window) count(now seconds) int {
	if now >= w.until {
		return 0
	}
	return w.failures
}

// userSample has up to severalUsers of the names that have logged in from a source.
type userSample struct {
	names []uint64
	until seconds
}

// history holds the results of recent logins. It is not safe for concurrent use.
type history struct {
	sources  map[netip.Addr][]failure // oldest first
	networks map[netip.Prefix]window
	// known has the clients that have shown the account's password, and until when that counts.
	// knownApps has those that have shown an app password.
	known, knownApps map[client]seconds
	users            map[netip.Addr]userSample
}

func newHistory() history {
	return history{
		sources:   map[netip.Addr][]failure{},
		networks:  map[netip.Prefix]window{},
		known:     map[client]seconds{},
		knownApps: map[client]seconds{},
		users:     map[netip.Addr]userSample{},
	}
}

// unexpiredFailures returns the failures that have not expired.
func unexpiredFailures(list []failure, now seconds) []failure {
	for len(list) > 0 && now >= list[0].until {
		list = list[1:]
	}
	return list
}

// rankClient returns how many failures count against a client, and its rank.
func (h *history) rankClient(c client, now seconds) (failures int, rank Rank) {
	list := unexpiredFailures(h.sources[c.source], now)
	own, others := countFailures(list, c.user)
	isKnown := now < h.known[c]
	if len(list) >= maxFailures && (!isKnown || own >= freeFailures) {
		return refuseAfter, Suspect
	}
	if isKnown {
		if own > 0 {
			return own, Stranger
		}
		return 0, Known
	}
	rank = Stranger
	if len(list) > 0 {
		rank = Suspect
	}
	for _, n := range networksOf(c.source) {
		count := h.networks[n.prefixOf(c.source)].count(now)
		if count >= n.limit && (!n.shared || len(list) >= spareFailures) {
			return refuseAfter, Suspect
		}
		if count >= n.limit/10 {
			rank = Suspect
		}
	}
	return own + others, rank
}

// countFailures counts the failures against one user and against all others. SCRAM does not
// reveal whether a device repeats one old password, so such failures against
// another user count only up to freeFailures.
func countFailures(list []failure, user uint64) (own, others int) {
	scram := map[uint64]int{}
	for _, f := range list {
		switch {
		case f.user == user:
			own++
		case f.password != 0 || f.user == 0:
			others++
		case scram[f.user] < freeFailures:
			scram[f.user]++
			others++
		}
	}
	return own, others
}

// hitsCustomers reports whether the refusal of a client concerns more than a source that guesses:
// the name has logged in from there, or a whole network is over its limit.
func (h *history) hitsCustomers(c client, now seconds) bool {
	if now < h.known[c] {
		return true
	}
	return slices.ContainsFunc(networksOf(c.source), func(n network) bool {
		return h.networks[n.prefixOf(c.source)].count(now) >= n.limit
	})
}

// recordUser adds a client that has logged in to the sample of its source.
func (h *history) recordUser(c client, now seconds) {
	sample := h.users[c.source]
	if now >= sample.until {
		sample = userSample{until: now + knownFor}
	}
	if len(sample.names) == severalUsers || slices.Contains(sample.names, c.user) {
		return
	}
	sample.names = append(sample.names, c.user)
	putBounded(h.users, c.source, sample, func(s userSample) int { return len(s.names) })
}

// isShared reports whether severalUsers have logged in from a source.
func (h *history) isShared(source netip.Addr, now seconds) bool {
	sample := h.users[source]
	return now < sample.until && len(sample.names) == severalUsers
}

// hasFailure reports whether a client has failed with this password already.
func (h *history) hasFailure(c client, password uint32, now seconds) bool {
	isSame := func(f failure) bool { return f.user == c.user && f.password == password }
	return password != 0 && slices.ContainsFunc(unexpiredFailures(h.sources[c.source], now), isSame)
}

// recordFailure counts a failure. It returns false for a password that is counted already.
func (h *history) recordFailure(c client, password uint32, now seconds) bool {
	if h.hasFailure(c, password, now) {
		return false
	}
	list := unexpiredFailures(h.sources[c.source], now)
	own, _ := countFailures(list, c.user)
	hasFreeFailure := now < h.known[c] && own < freeFailures
	if len(list) < maxFailures || hasFreeFailure {
		list = append(list, failure{c.user, password, now + forget})
		putBounded(h.sources, c.source, list, func(l []failure) int { return len(unexpiredFailures(l, now)) })
	}
	for _, n := range networksOf(c.source) {
		prefix := n.prefixOf(c.source)
		w := h.networks[prefix]
		if now >= w.until {
			w = window{until: now + forget}
		}
		w.failures++
		putBounded(h.networks, prefix, w, func(w window) int { return w.count(now) })
	}
	return true
}

// recordSuccess marks a client as known and forgets its own failures, but not those of
// its source against other users. It reports whether anything changed.
func (h *history) recordSuccess(c client, now seconds) (changed bool) {
	// A guesser shares a virtual source with the user, whose calendar may log in every minute.
	if list, ok := h.sources[c.source]; ok && !isVirtual(c.source) {
		list = unexpiredFailures(list, now)
		rest := slices.DeleteFunc(list, func(f failure) bool { return f.user == c.user })
		changed = len(rest) < len(list)
		h.sources[c.source] = rest
		if len(rest) == 0 {
			delete(h.sources, c.source)
		}
	}
	return markKnown(h.known, c, now) || changed
}

// markKnown records a login of a client, and reports whether that is news.
func markKnown(known map[client]seconds, c client, now seconds) bool {
	if known[c] >= now+knownFor-renewKnown {
		return false
	}
	putBounded(known, c, now+knownFor, func(until seconds) int { return int(until) })
	return true
}

// putBounded stores a value in a map of at most maxRecords entries. If the map is full, it
// evicts the entry with the least worth from a random sample.
func putBounded[K comparable, V any](m map[K]V, key K, value V, worth func(V) int) {
	const sample = 16
	if _, ok := m[key]; !ok && len(m) >= maxRecords {
		var victim K
		least, seen := 0, 0
		for k, v := range m {
			if w := worth(v); seen == 0 || w < least {
				victim, least = k, w
			}
			seen++
			if seen == sample {
				break
			}
		}
		delete(m, victim)
	}
	m[key] = value
}
