package failover

import (
	"context"
	"encoding/json"
	"maps"
	"net/netip"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
)

const (
	// Interval is the time from the start of one observation to that of the next.
	Interval = 2 * time.Second
	// probeEvery is the least time between two connections to one address. It stays below the rate
	// of six in 30 seconds, at which ufw limit blocks a client.
	probeEvery = 7 * time.Second
)

// Config connects a Watcher to its node.
type Config struct {
	Peers  cluster.Peers
	Groups cluster.Groups
	// IsServing reports whether this node's mail ports are open.
	IsServing func() bool
	// Probe connects to the mail port at an address. If it is nil, this node makes no probes.
	Probe func(context.Context, netip.Addr) error
}

// Watcher observes the nodes. It is safe for concurrent use, but only one goroutine may call Observe.
type Watcher struct {
	cfg    Config
	probed map[netip.Addr]probe // only Observe uses it

	mu   sync.Mutex
	last observation // its maps never change
}

// probe is the result of one connection to a mail port.
type probe struct {
	at        time.Time
	isReached bool
}

// observation is the result of one call of Observe.
type observation struct {
	at      time.Time
	own     view
	history history
	report  Report
}

// Report is what a Watcher knows. Callers must not change its maps.
type Report struct {
	Health  map[string]Health   // by node id
	Reached map[netip.Addr]bool // the addresses that the probe of some node reaches
}

// NewWatcher returns a Watcher, and registers it with cfg.Peers.
func NewWatcher(cfg Config) *Watcher {
	w := &Watcher{cfg: cfg}
	cfg.Peers.Handle(cluster.MethodFailover, w.serveView)
	return w
}

// readLast returns the last observation, or the zero value if that is too old.
func (w *Watcher) readLast() observation {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.last.at) > maxAge {
		return observation{}
	}
	return w.last
}

// ReadReport returns the result of the last observation. It is empty if there is no recent one.
func (w *Watcher) ReadReport() Report { return w.readLast().report }

func (w *Watcher) serveView(context.Context, cluster.NodeID, []byte) ([]byte, error) {
	own := w.readLast().own
	reply := view{Serving: map[string]bool{}, Probes: own.Probes}
	maps.Copy(reply.Serving, own.Serving)
	reply.Serving[w.cfg.Peers.Self().String()] = w.cfg.IsServing()
	return json.Marshal(reply)
}

// Observe asks the other nodes for their views, probes their mail ports and updates the report.
func (w *Watcher) Observe(ctx context.Context, c Cluster) {
	self := w.cfg.Peers.Self().String()
	views := w.collectViews(ctx)
	own := view{Serving: map[string]bool{self: w.cfg.IsServing()}}
	var targets []netip.Addr
	for id, v := range views {
		own.Serving[id] = v.Serving[id]
		if v.Serving[id] {
			targets = append(targets, c.Addrs[id]...)
		}
	}
	own.Probes = w.probeAddresses(ctx, targets)
	if ctx.Err() != nil {
		return // the failures say nothing about the others
	}
	views[self] = own

	next := observation{at: time.Now(), own: own}
	next.history = w.readLast().history.addViews(next.at, c, views)
	next.report = Report{Health: next.history.health, Reached: map[netip.Addr]bool{}}
	for _, v := range views {
		for addr, isReached := range v.Probes {
			if isReached {
				next.report.Reached[addr] = true
			}
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last = next
}

// collectViews returns the view of each other node that answers.
func (w *Watcher) collectViews(ctx context.Context) map[string]view {
	others := w.cfg.Groups.Others(cluster.Directory)
	replies := make([]view, len(others))
	errs := make([]error, len(others))
	var calls boundary.Group
	for i, node := range others {
		calls.Go(func() { replies[i], errs[i] = w.fetchView(ctx, node) })
	}
	calls.Wait()

	views := map[string]view{}
	for i, node := range others {
		if errs[i] == nil {
			views[node.String()] = replies[i]
		}
	}
	return views
}

func (w *Watcher) fetchView(ctx context.Context, node cluster.NodeID) (v view, err error) {
	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
	defer cancel()
	reply, err := w.cfg.Peers.Call(ctx, node, cluster.MethodFailover)
	if err != nil {
		return view{}, err
	}
	err = json.Unmarshal(reply, &v)
	return v, err
}

// probeAddresses returns whether each address takes connections. It reuses recent results.
func (w *Watcher) probeAddresses(ctx context.Context, addrs []netip.Addr) map[netip.Addr]bool {
	if w.cfg.Probe == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
	defer cancel()
	now := time.Now()
	results := make([]probe, len(addrs))
	var probes boundary.Group
	for i, addr := range addrs {
		results[i] = w.probed[addr]
		if now.Sub(results[i].at) >= probeEvery {
			probes.Go(func() { results[i] = probe{at: now, isReached: w.cfg.Probe(ctx, addr) == nil} })
		}
	}
	probes.Wait()

	w.probed = map[netip.Addr]probe{}
	reached := map[netip.Addr]bool{}
	for i, addr := range addrs {
		w.probed[addr] = results[i]
		reached[addr] = results[i].isReached
	}
	return reached
}
