package transport

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/condition"
)

const (
	// recheckEvery is how often the advertised address of a peer that answers is checked.
	recheckEvery = 30 * time.Second
	// lookupTimeout lets the third of three resolvers answer.
	lookupTimeout = 15 * time.Second
	// maxAddresses bounds the addresses of one name that are tried.
	maxAddresses = 16
)

var addressStale = condition.Define(condition.Kind{
	Code:     "node_address_stale",
	Severity: condition.Warning,
	Subject:  "the node that is looked for",
	Meaning:  "A node's `cluster.advertise` does not resolve, or the node answers only at another address.",
	Remedy:   "Correct the name in DNS, the resolvers in `/etc/resolv.conf`, or that node's `cluster.advertise`. Then run `altmail config check`.",
})

// Member is another node, as a Locator looks for it.
type Member struct {
	ID   cluster.NodeID
	Name string
	Host string // its public host name, or "" if that is unknown
}

// Locator keeps the last good addresses of a Transport current. It does that in the background, so
// that no call to a known peer waits for a resolver. All exported fields are required.
type Locator struct {
	Transport *Transport
	// Save stores the addresses for Config.Contacts. It is also called if they have not changed.
	Save func([]cluster.Contact) error

	// lookup replaces net.Resolver.LookupHost in tests.
	lookup func(ctx context.Context, host string) ([]string, error)

	mu       sync.Mutex
	searches map[cluster.NodeID]search // replaced, and never modified
}

// search is the result of the latest search for a member.
type search struct {
	ended       time.Time
	warnings    []condition.Condition
	isConfirmed bool // the search before it had a warning too
}

// Wakeups returns the channel that signals work for LocateMembers.
func (l *Locator) Wakeups() <-chan struct{} { return l.Transport.contacts.changed }

// LocateMembers looks for the members that a dial has missed, and for those whose check is due.
// A member that is not found is no error. Calls must not overlap.
func (l *Locator) LocateMembers(ctx context.Context, members []Member) error {
	book := l.Transport.contacts
	lost := book.takeLost()
	before := l.readSearches()
	results := make([]search, len(members))
	errs := make([]error, len(members))
	var running boundary.Group
	for i, m := range members {
		last := before[m.ID]
		results[i] = last
		if !lost[m.ID] && time.Since(last.ended) < recheckEvery {
			continue
		}
		running.Go(func() {
			warnings, err := l.locateMember(ctx, m, lost[m.ID])
			results[i] = search{ended: time.Now(), warnings: warnings, isConfirmed: len(last.warnings) > 0}
			errs[i] = err
		})
	}
	running.Wait()

	after := map[cluster.NodeID]search{}
	for i, m := range members {
		after[m.ID] = results[i]
	}
	l.mu.Lock()
	l.searches = after
	l.mu.Unlock()
	errs = append(errs, l.Save(book.listContacts(members)))
	return errors.Join(errs...)
}

func (l *Locator) readSearches() map[cluster.NodeID]search {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.searches
}

// ListWarnings returns the lines of cluster status about advertised addresses that have failed twice
// in a row.
func (l *Locator) ListWarnings() (out []condition.Condition) {
	for _, s := range l.readSearches() {
		if s.isConfirmed {
			out = append(out, s.warnings...)
		}
	}
	slices.SortFunc(out, func(a, b condition.Condition) int { return strings.Compare(a.Text, b.Text) })
	return out
}

// locateMember tries a member's advertised address, and then its last good one and its host name.
func (l *Locator) locateMember(ctx context.Context, m Member, isLost bool) ([]condition.Condition, error) {
	advertised, err := l.Transport.cfg.Resolver.Addr(m.ID)
	if err != nil {
		return nil, err
	}
	host, port, err := net.SplitHostPort(advertised)
	if err != nil {
		return nil, err
	}
	last, isKnown := l.Transport.contacts.findAddress(m.ID, advertised)
	addrs := l.resolveHost(ctx, host, port)
	if !isLost && slices.Contains(addrs, last) {
		return nil, nil
	}
	if l.adoptAddress(ctx, m.ID, advertised, addrs) != "" {
		return nil, nil
	}

	var others []string
	if isKnown {
		others = append(others, last)
	}
	// A node that advertises a loopback address is on this host, and cannot have moved.
	if m.Host != "" && m.Host != host && !net.ParseIP(host).IsLoopback() {
		others = append(others, l.resolveHost(ctx, m.Host, port)...)
	}
	others = slices.DeleteFunc(others, func(a string) bool { return slices.Contains(addrs, a) })
	found := l.adoptAddress(ctx, m.ID, advertised, others)
	if len(addrs) == 0 {
		return []condition.Condition{addressStale.New(m.Name, "it cannot resolve %s, the name of node %s; "+
			"check DNS and /etc/resolv.conf (altmail config check)", host, m.Name)}, nil
	}
	if found != "" {
		return []condition.Condition{addressStale.New(m.Name, "it reaches node %s at %s, but not at %s; "+
			"correct DNS, the firewall or that node's cluster.advertise (altmail config check)", m.Name, found, advertised)}, nil
	}
	return nil, nil // the status shows a node that does not answer
}

// resolveHost returns the addresses of a host with a port, or none if the lookup fails.
func (l *Locator) resolveHost(ctx context.Context, host, port string) (addrs []string) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	lookup := net.DefaultResolver.LookupHost
	if l.lookup != nil {
		lookup = l.lookup
	}
	ips, err := lookup(ctx, host)
	if err != nil {
		l.Transport.cfg.Log.Debug("could not resolve the name of a node", "err", err)
		return nil
	}
	for _, ip := range ips[:min(len(ips), maxAddresses)] {
		addrs = append(addrs, net.JoinHostPort(ip, port))
	}
	return addrs
}

// adoptAddress tries all addresses at once. The first at which the node proves its identity becomes
// its last good address, and is returned. The result is "" if there is none.
func (l *Locator) adoptAddress(ctx context.Context, id cluster.NodeID, advertised string, addrs []string) (found string) {
	t := l.Transport
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var first sync.Once
	var attempts sync.WaitGroup
	for _, addr := range addrs {
		attempts.Go(func() {
			sc, err := t.dialAddress(ctx, id, addr, alpnRPC)
			if err != nil {
				t.cfg.Log.Debug("a node does not answer at an address", "address", addr, "err", err)
				return
			}
			t.closeRegistered(sc)
			first.Do(func() { found = addr })
			cancel()
		})
	}
	attempts.Wait()
	if found != "" {
		t.contacts.putContact(cluster.Contact{Node: id, Advertised: advertised, Address: found})
		t.peer(id).retryNow()
	}
	return found
}
