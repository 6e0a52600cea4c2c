package queue

import (
	"context"
	"slices"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/queue/smtpclient"
)

// nextHop is the result of a domain's lookup.
type nextHop struct {
	name    string // of the destination
	dest    *smtpclient.Destination
	route   Route // zero if the postmaster has set none
	failure *smtpclient.Result
	routes  *[]Route // Runner.routes when the lookup began
}

// findNextHop finds a domain's destination. A domain without one is its own destination, where
// attempts record the failure. So is the mail of each route.
func (r *Runner) findNextHop(ctx context.Context, domain string) (hop *nextHop) {
	panicked := boundary.Contain(boundary.Outbound, func() { hop = r.lookUpNextHop(ctx, domain) })
	if panicked {
		failure := &smtpclient.Result{
			Status: smtpclient.Deferred,
			Code:   "4.3.0",
			Reply:  "internal error in the lookup of the destination",
		}
		return &nextHop{name: "!" + domain, failure: failure, routes: r.routes.Load()}
	}
	return hop
}

func (r *Runner) lookUpNextHop(ctx context.Context, domain string) *nextHop {
	if r.isLocalDomain(domain) {
		return &nextHop{name: localKey, routes: r.routes.Load()}
	}
	h := &nextHop{name: "!" + domain, routes: r.routes.Load()}
	routes := *h.routes
	// A relay for the domain itself must work even if the domain has no DNS.
	h.route = FindRoute(routes, domain, nil, false)
	if h.route.Relay == "" {
		h.dest, h.failure = r.config().Client.Resolve(ctx, domain)
		if h.failure == nil {
			hosts, secure := h.dest.BestHosts()
			h.route = FindRoute(routes, domain, hosts, secure)
		}
	}
	if h.route.Relay != "" {
		h.dest, h.failure = r.config().Client.UseRelay(domain, h.route.ClientRelay())
	}
	if h.failure == nil {
		h.name = h.dest.Key
	}
	if h.route.Destination != "" {
		h.name += " for " + h.route.Destination
	}
	return h
}

// RoutesChanged makes the runner read the routes again. It does not block.
func (r *Runner) RoutesChanged() {
	r.routesStale.Store(true)
	r.wakeUp()
}

// syncRoutes reads the routes if they may have changed or expired. After a change, the waiting
// items look for their destinations again.
func (r *Runner) syncRoutes() {
	if r.routesStale.Swap(false) || time.Since(r.routesRead) >= syncEvery {
		r.readRoutes()
	}
	if len(*r.routes.Load()) > 0 {
		r.up = r.config().OthersUp()
	}
}

func (r *Runner) readRoutes() {
	r.routesRead = time.Now()
	routes, err := r.config().Routes.List()
	if err != nil {
		r.config().Log.Error("could not read the routes for outgoing mail", "err", err)
		return
	}
	if r.reconfigured.Swap(false) || !slices.Equal(routes, *r.routes.Load()) {
		r.routes.Store(&routes)
		r.requeueItems()
	}
}

func (r *Runner) requeueItems() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.paces)
	for _, it := range r.items {
		if it.dest != nil {
			r.updateSchedule(it.key, it.Schedule)
		}
	}
}

// mayHoldBack reports whether a route can keep mail waiting on this node for a long time.
func (r *Runner) mayHoldBack(to *Route) bool {
	return to.PerDay > 0 || (!to.Via.IsZero() && to.Via != r.config().Self)
}

// routeDelay returns how long a route keeps this node from starting an attempt.
func (r *Runner) routeDelay(to *Route, now time.Time) time.Duration {
	if slices.Contains(r.up, to.Via) {
		return r.turnLength() // then see whether that node is still up
	}
	return r.paces[to.Destination].Sub(now)
}

// chargeRate counts an attempt against the rate of its route. The nodes that may send share the
// rate equally.
func (r *Runner) chargeRate(to *Route, now time.Time) {
	interval := to.Interval()
	if interval == 0 {
		return
	}
	if to.Via != r.config().Self {
		interval *= time.Duration(1 + len(r.up))
	}
	r.paces[to.Destination] = now.Add(interval)
}
