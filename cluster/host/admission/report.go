package admission

import (
	"fmt"
	"net/netip"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/condition"
)

// Limit identifies a limit in the log and in metrics.
type Limit int

// The limits.
const (
	LimitAddress     Limit = iota // Limits.PerAddress
	LimitNetwork                  // a quarter of Limits.Strangers
	LimitStrangers                // Limits.Strangers
	LimitConnections              // Limits.Connections
	LimitCPU                      // a network's share of a core
	LimitDescriptors              // the system refused a file descriptor
	limitCount
)

func (l Limit) String() string {
	return [...]string{"address", "network", "strangers", "connections", "cpu", "descriptors"}[l]
}

func (l Limit) findError() error {
	if l == LimitAddress || l == LimitNetwork {
		return ErrCrowded
	}
	return ErrFull
}

const (
	logEvery = time.Minute     // for each limit
	warnFor  = 2 * time.Minute // after the last time that a limit was hit
)

// reports remembers which limits were hit.
type reports struct {
	mu     sync.Mutex
	limits [limitCount]report
}

type report struct {
	count        uint64
	last, logged time.Time
	client       netip.Addr // the latest
}

// reportLimit records that a client has hit a limit, and logs that at most once a minute.
func (g *Gate) reportLimit(l Limit, client netip.Addr) {
	now := time.Now()
	g.reports.mu.Lock()
	r := &g.reports.limits[l]
	r.count++
	r.last = now
	r.client = client
	isDue := now.Sub(r.logged) >= logEvery
	if isDue {
		r.logged = now
	}
	count := r.count
	g.reports.mu.Unlock()
	if isDue {
		g.cfg.Log.Warn(g.describeLimit(l, client), "limit", l.String(), "times", count)
	}
}

const raiseDescriptors = "raise LimitNOFILE (systemctl edit altmail) and restart it"

// describeLimit returns a sentence about the node.
func (g *Gate) describeLimit(l Limit, client netip.Addr) string {
	limits := g.cfg.Limits()
	ports := g.cfg.Ports
	advice := g.cfg.Advice + "; ss -tn lists the connections"
	switch l {
	case LimitAddress:
		return fmt.Sprintf("an address (such as %s) has reached its limit of %d connections without a login on %s; %s", client, limits.PerAddress, ports, advice)
	case LimitNetwork:
		return fmt.Sprintf("a network (such as %s) has reached its limit of %d connections without a login on %s; %s", FindSite(client), limits.Strangers/4, ports, advice)
	case LimitStrangers:
		return fmt.Sprintf("it has reached its limit of %d connections without a login on %s, and closes those of the largest networks (such as %s); %s", limits.Strangers, ports, FindSite(client), advice)
	case LimitConnections:
		return fmt.Sprintf("it has reached the limit of %d connections that its file descriptors allow on %s; %s", limits.Connections, ports, raiseDescriptors)
	case LimitCPU:
		return fmt.Sprintf("a network (such as %s) has reached its limit of CPU time without a login on %s, and is slowed down; %s", FindSite(client), ports, advice)
	}
	return fmt.Sprintf("it has run out of file descriptors on %s; %s", ports, raiseDescriptors)
}

// ListWarnings returns a line of cluster status for each limit that was hit in the last two minutes.
func (g *Gate) ListWarnings() (lines []condition.Condition) {
	for l, r := range g.readReports() {
		if r.count > 0 && time.Since(r.last) < warnFor {
			subject := Limit(l).String() + " on " + g.cfg.Ports
			lines = append(lines, limitReached.New(subject, "%s", g.describeLimit(Limit(l), r.client)))
		}
	}
	return lines
}

func (g *Gate) readReports() [limitCount]report {
	g.reports.mu.Lock()
	defer g.reports.mu.Unlock()
	return g.reports.limits
}

// Stats describes the state of a Gate.
type Stats struct {
	Connections, Strangers int // now
	// Hits has for each Limit how often it refused, closed or paused a connection since the start.
	Hits [limitCount]uint64
}

// Stats returns the counts.
func (g *Gate) Stats() (s Stats) {
	for l, r := range g.readReports() {
		s.Hits[l] = r.count
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	s.Connections = len(g.open)
	s.Strangers = len(g.strangers)
	return s
}
