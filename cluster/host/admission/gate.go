// Package admission decides which connections a node keeps. Every listener that the network can
// reach accepts through a Gate; docs/design/guards.md has the rules and their reasons.
//
// A connection is a stranger until its protocol reports a login. Strangers are counted by address
// and by network, and so are the memory and the CPU time that they cause. At a limit, a stranger of
// the largest holder makes room. A connection with a login is never closed for another.
package admission

import (
	"cmp"
	"errors"
	"log/slog"
	"maps"
	"math"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"
)

// These are the reasons to refuse or close a connection.
var (
	ErrCrowded = errors.New("too many connections from one network without a login")
	ErrFull    = errors.New("too many connections")
)

const (
	// A stranger takes one place, and another for each placeBytes that it sends, because its
	// protocol may keep them in memory: net/http needs 25 times the size of a header with many
	// fields. No protocol keeps more than maxPlaces are worth.
	placeBytes = 4 << 10
	maxPlaces  = 32
	// patience is how long a stranger may take before another from its address can replace it.
	patience = 2 * time.Second
	// Networks with up to fewPlaces count as equal, so that a client with a few connections is not
	// the largest holder among many networks with one each.
	fewPlaces = 32
	// sweepEvery is how often unused networks are forgotten.
	sweepEvery = 10 * time.Second
)

// Limits bound the connections of a Gate.
type Limits struct {
	// Connections bounds all connections, with or without a login.
	Connections int
	// Strangers bounds the places of all strangers. An IPv4 /24 or an IPv6 /48 gets a quarter.
	Strangers int
	// PerAddress bounds the places of an IPv4 address or an IPv6 /64. Clients on this host and
	// trusted servers have only the limits above.
	PerAddress int
}

// Config configures a Gate.
type Config struct {
	// Ports names the listeners in warnings, for example "the cluster port".
	Ports string
	// Advice says what the operator can do about strangers at a limit.
	Advice string
	// Limits returns the current limits. It is called for each connection.
	Limits func() Limits
	// IsPeer, if set, reports whether an address is that of another node. Its connections have only
	// Limits.PerAddress, so no other stranger can displace them.
	IsPeer func(netip.Addr) bool
	// IsTrustedServer, if set, reports whether an address is that of a server that logs in for its
	// visitors. Like this host, it has only the limits for all strangers.
	IsTrustedServer func(netip.Addr) bool
	Log             *slog.Logger
}

// Gate admits the connections of any number of listeners. It is safe for concurrent use.
type Gate struct {
	cfg     Config
	reports reports

	mu        sync.Mutex
	open      map[*Conn]struct{}
	strangers map[*Conn]struct{}
	networks  map[networkKey]*network
	swept     time.Time
}

// New returns a Gate without connections.
func New(cfg Config) *Gate {
	return &Gate{cfg: cfg, open: map[*Conn]struct{}{}, strangers: map[*Conn]struct{}{}, networks: map[networkKey]*network{}}
}

// ReadDescriptorLimit returns how many file descriptors this process may have now.
func ReadDescriptorLimit() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return 1024 // the usual soft limit
	}
	return int(min(limit.Cur, math.MaxInt32))
}

// victim is a connection that must be closed because of a limit.
type victim struct {
	conn  *Conn
	limit Limit
}

// admitConn counts a new connection and reports whether it is kept.
func (g *Gate) admitConn(c *Conn, trusted bool) bool {
	limits := g.cfg.Limits()
	g.mu.Lock()
	g.sweepNetworks(time.Now())
	g.open[c] = struct{}{}
	c.counted = true
	if !trusted {
		g.addStranger(c)
	}
	victims := g.makeRoom(c, limits)
	if len(g.open) > limits.Connections {
		chosen := g.chooseVictim(c, everybody)
		if chosen == nil {
			chosen = c
		}
		victims = append(victims, g.evictConn(chosen, LimitConnections))
	}
	kept := c.counted
	g.mu.Unlock()
	g.closeVictims(victims)
	return kept
}

// addStranger gives a connection one place in each of its networks. mu is held.
func (g *Gate) addStranger(c *Conn) {
	for l := range levels {
		if c.isPeer && l != source {
			continue
		}
		key := networkKey{l, l.findPrefix(c.ip)}
		if c.isPeer {
			key.prefix = netip.PrefixFrom(c.ip, c.ip.BitLen())
		}
		if g.networks[key] == nil {
			g.networks[key] = &network{networkKey: key}
		}
		c.networks[l] = g.networks[key]
	}
	g.strangers[c] = struct{}{}
	c.isStranger.Store(true)
	c.recordProgress()
	c.setPlaces(1)
}

// removeStranger frees the places of a connection, if it has any. mu is held.
func (g *Gate) removeStranger(c *Conn) {
	c.addWork(-c.pending)
	c.setPlaces(0)
	c.isStranger.Store(false)
	c.networks = [levels]*network{}
	c.received = 0
	c.work = 0
	c.pending = 0
	delete(g.strangers, c)
}

// removeConn stops counting a connection. mu is held.
func (g *Gate) removeConn(c *Conn) {
	if c.counted {
		g.removeStranger(c)
		delete(g.open, c)
		c.counted = false
	}
}

func (g *Gate) evictConn(c *Conn, limit Limit) victim {
	g.removeConn(c)
	return victim{c, limit}
}

// makeRoom evicts strangers until no network of c is over its limit. That may evict c itself.
// mu is held.
func (g *Gate) makeRoom(c *Conn, limits Limits) (victims []victim) {
	bounds := []struct {
		level  level
		places int
		limit  Limit
	}{
		{source, limits.PerAddress, LimitAddress},
		{site, limits.Strangers / 4, LimitNetwork},
		{everybody, limits.Strangers, LimitStrangers},
	}
	for _, bound := range bounds {
		n := c.networks[bound.level]
		isExempt := bound.level != everybody && c.isShared && !c.isPeer
		if n == nil || isExempt {
			continue
		}
		// A connection that is alone may exceed a low limit, or it could never succeed.
		for c.counted && n.places > bound.places && n.places > c.places {
			victims = append(victims, g.evictConn(g.chooseVictim(c, bound.level), bound.limit))
		}
	}
	return victims
}

// chooseVictim returns the stranger that makes room for c within its network of a level, or nil if
// there is none. mu is held.
func (g *Gate) chooseVictim(c *Conn, within level) *Conn {
	var worst *Conn
	for other := range g.strangers {
		if other.networks[within] == nil || (within != everybody && other.networks[within] != c.networks[within]) {
			continue
		}
		if worst == nil || compareStrangers(other, worst) > 0 {
			worst = other
		}
	}
	// In a burst from one address, the earlier connections get the time to log in.
	if worst != nil && worst.networks[source] == c.networks[source] && !worst.isIdle() {
		return c
	}
	return worst
}

// compareStrangers returns a positive number if a should make room before b: its networks hold
// more, or else it keeps the server waiting, or else it has done so for longer.
func compareStrangers(a, b *Conn) int {
	for l := carrier; l < levels; l++ {
		if a.networks[l] == b.networks[l] {
			continue
		}
		aPlaces := max(a.networks[l].places, fewPlaces)
		bPlaces := max(b.networks[l].places, fewPlaces)
		if aPlaces != bPlaces {
			return cmp.Compare(aPlaces, bPlaces)
		}
	}
	// Logins in a long queue get no preference, or guessers could hold all places with them.
	aWaits := a.isWaiting() || a.isQueued.Load()
	bWaits := b.isWaiting() || b.isQueued.Load()
	if aWaits != bWaits {
		if aWaits {
			return 1
		}
		return -1
	}
	return cmp.Compare(b.progress.Load(), a.progress.Load())
}

func (g *Gate) closeVictims(victims []victim) {
	for _, v := range victims {
		g.reportLimit(v.limit, v.conn.ip)
		v.conn.refuse(v.limit.findError())
	}
}

// CloseAll closes every connection without a last line, and returns their number.
func (g *Gate) CloseAll() int {
	g.mu.Lock()
	all := slices.Collect(maps.Keys(g.open))
	g.mu.Unlock()
	for _, c := range all {
		if err := c.Close(); err != nil {
			g.cfg.Log.Debug("could not close a connection", "service", c.service.Name, "err", err)
		}
	}
	return len(all)
}

// freeDescriptors closes some strangers after the system has refused a descriptor.
func (g *Gate) freeDescriptors() {
	const batch = 64
	g.reportLimit(LimitDescriptors, netip.Addr{})
	var victims []victim
	g.mu.Lock()
	for range batch {
		c := g.chooseVictim(&Conn{}, everybody)
		if c == nil || !c.isIdle() {
			break
		}
		victims = append(victims, g.evictConn(c, LimitDescriptors))
	}
	g.mu.Unlock()
	g.closeVictims(victims)
}

// chargeInput charges a stranger for n bytes that it has sent. It returns how long the connection
// must wait before its protocol may see them, and the longest wait for which it is kept.
func (g *Gate) chargeInput(c *Conn, n int, cost time.Duration) (pause, limit time.Duration) {
	var victims []victim
	g.mu.Lock()
	limit = maxPause
	if c.work > heavyWork {
		limit = maxHeavyPause
	}
	if c.isStranger.Load() {
		pause = c.addWork(cost)
		if pause > 0 {
			c.pending = cost
		}
		c.received += n
		if places := min(1+c.received/placeBytes, maxPlaces); places > c.places {
			c.setPlaces(places)
			victims = g.makeRoom(c, g.cfg.Limits())
		}
	}
	g.mu.Unlock()
	g.closeVictims(victims)
	return pause, limit
}

// sweepNetworks forgets the networks without connections. Debt outlives its connections, or
// connecting again would clear it. mu is held.
func (g *Gate) sweepNetworks(now time.Time) {
	if now.Sub(g.swept) < sweepEvery {
		return
	}
	g.swept = now
	maps.DeleteFunc(g.networks, func(_ networkKey, n *network) bool { return n.places == 0 && !n.paid.After(now) })
}
