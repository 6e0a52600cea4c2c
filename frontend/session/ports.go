package session

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/fitness"
	"altmail.se/altmail/cluster/host/condition"
)

const (
	// closeAfter is how long a node without a majority keeps its mail ports open. Clients try the
	// next address of a name only if the connection is refused. Every other node can serve them (P4).
	closeAfter = 10 * time.Second
	// dropAfter is how long open connections stay after that. A node that finds no fault with itself
	// waits for lateDropAfter, because the cause may be a leader that is being replaced.
	dropAfter     = 4 * time.Second
	lateDropAfter = 3 * dropAfter
	// A node with packet loss, or whose link comes and goes, may never wait for closeAfter. It closes
	// its ports when several waits of at least minStall add up to maxStalled, and opens them after
	// steadyAfter without one.
	minStall    = time.Second
	maxStalled  = 4 * time.Second
	steadyAfter = 15 * time.Second
	// majorityEvery is the pause between two checks for a majority, and majorityRetry the
	// pause after a check that failed.
	majorityEvery = 2 * time.Second
	majorityRetry = 100 * time.Millisecond
)

var errUnsteady = errors.New("this node falls behind the others again and again")

// Port is a listener whose socket can be closed and opened again while Accept waits.
type Port struct {
	name string
	addr net.Addr
	bind func() (net.Listener, error)

	mu      sync.Mutex
	changed sync.Cond
	socket  net.Listener // nil while connections are refused
	binds   int          // how often it was opened again
	failure error        // of the last bind
	closed  bool
}

// OpenPort opens a port by calling bind. If that fails, it returns the closed port with the error,
// and WatchMajority keeps trying to open it.
func OpenPort(name string, bind func() (net.Listener, error)) (*Port, error) {
	p := &Port{name: name, addr: &net.TCPAddr{}, bind: bind}
	p.changed.L = &p.mu
	p.socket, p.failure = bind()
	if p.failure == nil {
		p.addr = p.socket.Addr()
	}
	return p, p.failure
}

// Accept implements net.Listener.
func (p *Port) Accept() (net.Conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for !p.closed {
		l, binds := p.socket, p.binds
		if l == nil {
			p.changed.Wait()
			continue
		}
		p.mu.Unlock()
		c, err := l.Accept()
		p.mu.Lock()
		// If the socket was closed meanwhile, its error means only that.
		stillOpen := p.socket != nil && p.binds == binds
		if err == nil || stillOpen {
			return c, err
		}
	}
	return nil, net.ErrClosed
}

// Addr implements net.Listener.
func (p *Port) Addr() net.Addr { return p.addr }

// Close closes the port for good.
func (p *Port) Close() error {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	_, err := p.setOpen(false)
	return err
}

// setOpen opens or closes the socket. It reports whether the result is news: an error that
// follows another one is not.
func (p *Port) setOpen(open bool) (news bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.changed.Broadcast()
	failedBefore := p.failure != nil
	switch {
	case open && p.socket == nil && !p.closed:
		p.binds++
		p.socket, p.failure = p.bind()
		failsNow := p.failure != nil
		return failsNow != failedBefore, p.failure
	case !open && p.socket != nil:
		err = p.socket.Close()
		p.socket = nil
	}
	p.failure = nil
	return err != nil, err
}

// Ports are the listeners of all mail protocols.
type Ports struct {
	mu     sync.Mutex
	all    []*Port
	lost   error     // why the ports are closed; nil while they are open
	closed time.Time // since when
}

// WatchedNode is what WatchMajority needs of the node.
type WatchedNode struct {
	ID cluster.NodeID
	// Confirm returns nil once the node is up to date with a majority.
	Confirm func(context.Context) error
	// Verdict returns how the node compares with the others.
	Verdict func() *fitness.Verdict
	// DropClients closes all connections of clients, and returns their number.
	DropClients func() int
}

// WatchMajority closes the ports while the node cannot stay up to date with a majority. Soon after,
// it ends the open connections, because clients would otherwise stay and see no new mail (P12). It
// returns when ctx ends.
func (m *Ports) WatchMajority(ctx context.Context, log *slog.Logger, ports []*Port, node WatchedNode) {
	m.mu.Lock()
	m.all = ports
	m.mu.Unlock()
	var recent stalls
	patience := closeAfter
	waiting := time.Now()
	for {
		err := awaitMajority(ctx, patience, node.Confirm)
		if ctx.Err() != nil {
			return
		}
		verdict := node.Verdict()
		isUnfit := verdict.Unfit[node.ID] != ""
		isCurrent := err == nil
		if isCurrent && isUnfit {
			recent.recordWait(waiting)
		}
		if isCurrent && recent.areTooMany() && verdict.Doubtful[node.ID] {
			err = errUnsteady
		}
		closedFor := m.update(log, err)
		if mustDropClients(err, closedFor, isUnfit) {
			if count := node.DropClients(); count > 0 {
				log.Warn("closed the connections of all clients, so that they move to another node", "connections", count)
			}
		}

		patience = closeAfter
		if err != nil {
			patience = dropAfter
		}
		if isCurrent {
			if !cluster.Sleep(ctx, majorityEvery) {
				return
			}
			waiting = time.Now()
		}
	}
}

// mustDropClients reports whether the clients must leave a node whose ports are closed because of lost.
func mustDropClients(lost error, closedFor time.Duration, isUnfit bool) bool {
	switch {
	case isUnfit || errors.Is(lost, errUnsteady):
		return closedFor >= dropAfter
	case errors.Is(lost, cluster.ErrDiskFull):
		return false // the other disks are full too, so an open session is the only way to read mail
	}
	return closedFor >= lateDropAfter
}

// stalls counts the long waits for a majority since the node was last steady.
type stalls struct {
	count int
	total time.Duration
	ended time.Time // the last one
}

// recordWait records a wait that ends now.
func (s *stalls) recordWait(begun time.Time) {
	took := time.Since(begun)
	if took < minStall {
		return
	}
	if begun.Sub(s.ended) >= steadyAfter {
		*s = stalls{}
	}
	s.count++
	s.total += took
	s.ended = time.Now()
}

func (s *stalls) areTooMany() bool {
	return s.count > 1 && s.total >= maxStalled && time.Since(s.ended) < steadyAfter
}

// awaitMajority calls confirm until it succeeds. After patience it returns the last error.
func awaitMajority(ctx context.Context, patience time.Duration, confirm func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		err := confirm(ctx)
		if err == nil {
			return nil
		}
		if !cluster.Sleep(ctx, majorityRetry) {
			return err
		}
	}
}

// update applies the result of a check for a majority to all ports. It returns for how long they have
// been closed.
func (m *Ports) update(log *slog.Logger, lost error) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case errors.Is(lost, cluster.ErrDiskFull) && m.lost == nil:
		log.Warn("the disk is full; closing the mail ports so that clients try another node", "err", lost)
	case lost != nil && m.lost == nil:
		log.Warn("no majority; closing the mail ports so that clients try another node", "err", lost)
	case lost == nil && m.lost != nil:
		log.Info("this node is up to date with a majority again; opening the mail ports")
	}
	if m.lost == nil {
		m.closed = time.Now()
	}
	m.lost = lost
	for _, p := range m.all {
		news, err := p.setOpen(lost == nil)
		if news && err != nil {
			log.Error("could not close or reopen a mail port", "service", p.name, "err", err)
		} else if news {
			log.Info("a mail port is open again", "service", p.name)
		}
	}
	if lost == nil {
		return 0
	}
	return time.Since(m.closed)
}

// ListWarnings returns the lines of cluster status about closed ports.
func (m *Ports) ListWarnings() (out []condition.Condition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case errors.Is(m.lost, cluster.ErrDiskFull):
		return []condition.Condition{PortsClosed.New("", "its mail ports are closed until its disk has space; free some (df)")}
	case errors.Is(m.lost, errUnsteady):
		return []condition.Condition{PortsClosed.New("", "its mail ports are closed until it keeps up with the other nodes; "+
			"check its network, disk and load (mtr, iostat -x, top)")}
	case m.lost != nil:
		return []condition.Condition{PortsClosed.New("", "its mail ports are closed until it reaches a majority; "+
			"check the other nodes and the network (systemctl status altmail on each)")}
	}
	for _, p := range m.all {
		p.mu.Lock()
		if p.failure != nil {
			out = append(out, portTaken.New(p.name, "it cannot open its %s port and keeps trying: %v; ss -lp shows who holds the port",
				p.name, p.failure))
		}
		p.mu.Unlock()
	}
	return out
}

// ConfirmAny returns nil as soon as one check does. The checks start one after the other
// within a second, so that a healthy node needs only the first.
func ConfirmAny(ctx context.Context, checks []func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan error, len(checks))
	for i, check := range checks {
		go func() {
			if cluster.Sleep(ctx, time.Duration(i)*time.Second/time.Duration(len(checks))) {
				results <- check(ctx)
			} else {
				results <- ctx.Err()
			}
		}()
	}
	err := fmt.Errorf("%w: no mail group answers", cluster.ErrUnavailable)
	for range checks {
		result := <-results
		if result == nil {
			return nil
		}
		err = errors.Join(err, result)
	}
	return err
}
