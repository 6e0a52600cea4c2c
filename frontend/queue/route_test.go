package queue

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
)

func (w *world) setRoutes(routes ...Route) {
	testkit.NoError(w, w.routes.changeRoutes(w.Context(), func([]Route) ([]Route, error) { return routes, nil }))
	for _, r := range w.runners {
		r.RoutesChanged()
	}
}

func TestRouteThroughNode(t *testing.T) {
	w := newWorld(t)
	var down atomic.Bool
	w.setRoutes(Route{Destination: "example.net", Via: cluster.NodeID{3}}, Route{Destination: "example.com", Via: cluster.NodeID{9}})
	w.start(3, accepting, func(c *Config) {
		c.ReplyTimeout = 6 * time.Second
		c.OthersUp = func() []cluster.NodeID {
			return slices.DeleteFunc([]cluster.NodeID{{1}, {2}, {3}, {9}}, func(id cluster.NodeID) bool { return id == c.Self || id[0] == 9 && down.Load() })
		}
	})
	for node := range byte(6) {
		w.sendTo(1+node%3, "bo@example.net")
	}
	w.equal(w.drained(), slices.Repeat([]string{"3 bo@example.net"}, 6)...)
	w.sendTo(1, "bo@example.com")
	down.Store(true)
	w.drained()
}

func TestRouteRate(t *testing.T) {
	w := newWorld(t)
	w.setRoutes(Route{Destination: "*.example.net", PerDay: 24})
	w.start(1, accepting, func(c *Config) { c.OthersUp = func() []cluster.NodeID { return []cluster.NodeID{{2}} } })
	for _, to := range []string{"bo@a.example.net", "bo@b.example.net", "bo@b.example.net", "bo@example.net"} {
		w.sendTo(1, to)
	}
	r := w.runners[0]
	testkit.WaitUntil(w, 2*time.Minute, "two messages to leave and two to wait", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		waiting := 0
		for _, it := range r.items {
			if it.dest != nil {
				waiting++
			}
		}
		return r.stats.results[mailstore.Delivered].Load() == 2 && waiting == 2 && time.Until(r.paces["*.example.net"]) > time.Hour
	})
	w.setRoutes()
	w.drained()
}

func TestMailBehindRateExpires(t *testing.T) {
	w := newWorld(t)
	w.setRoutes(Route{Destination: AllDestinations, PerDay: 1})
	w.start(1, accepting, func(c *Config) { c.ReplyTimeout, c.Lifetime = 20*time.Second, 200*time.Millisecond })
	w.sendTo(1, "bo@example.net")
	w.equal(w.drained(), "1 bo@example.net")
	w.sendTo(1, "bo@example.net")
	w.drained()
	w.equal(w.notices(), "failed 4.4.5")
}

// Node 2 answers, but it sends nothing.
func TestMailForSilentNodeExpires(t *testing.T) {
	w := newWorld(t)
	w.setRoutes(Route{Destination: AllDestinations, Via: cluster.NodeID{2}})
	w.start(1, accepting, func(c *Config) {
		c.ReplyTimeout, c.Lifetime = 20*time.Second, 200*time.Millisecond
		c.OthersUp = func() []cluster.NodeID { return []cluster.NodeID{{2}} }
	})
	w.sendTo(1, "bo@example.net")
	w.equal(w.drained())
	w.equal(w.notices(), "failed 4.4.5")
}

func TestRouteToRelayAndTLSException(t *testing.T) {
	w := newWorld(t)
	w.setRoutes(Route{Destination: "null.example", Relay: "relay.example:25"}, Route{Destination: "example.net", TLSOptional: true})
	w.start(1, func(_ byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		if m.TLSOptional != (m.To[0].Address == "bo@example.net") {
			t.Errorf("%s: TLS is optional: %t", m.To[0].Address, m.TLSOptional)
		}
		return deliver()
	}, nil)
	for _, to := range []string{"bo@null.example", "bo@example.net", "bo@example.com"} {
		w.sendTo(1, to)
	}
	if got := w.drained(); len(got) != 3 {
		t.Errorf("delivered: %q", got)
	}
}

// The last attempt is due at the expiry. The bounce must give its reason, not the rate.
func TestRateLeavesOldMailAnAttempt(t *testing.T) {
	w := newWorld(t)
	w.sendTo(1, "bo@example.net")
	w.s.Advance(200 * time.Hour)
	w.sendTo(1, "bo@null.example") // moves the state time
	w.setRoutes(Route{Destination: "example.net", PerDay: 1})
	w.start(1, accepting, nil)
	w.equal(w.drained(), "1 bo@example.net")
}

// slowResolver announces each lookup and holds it until proceed is closed.
type slowResolver struct {
	Client
	asked   *atomic.Bool
	proceed chan struct{}
}

func (c slowResolver) Resolve(ctx context.Context, domain string) (*smtpclient.Destination, *smtpclient.Result) {
	c.asked.Store(true)
	select {
	case <-c.proceed:
	case <-ctx.Done():
	}
	return c.Client.Resolve(ctx, domain)
}

func TestRouteRemovedDuringLookup(t *testing.T) {
	w := newWorld(t)
	w.setRoutes(Route{Destination: "example.net", Via: cluster.NodeID{2}})
	w.sendTo(1, "bo@example.net")
	slow := slowResolver{asked: new(atomic.Bool), proceed: make(chan struct{})}
	w.start(1, accepting, func(c *Config) {
		slow.Client = c.Client
		c.Client, c.OthersUp = slow, func() []cluster.NodeID { return []cluster.NodeID{{2}} }
	})
	testkit.WaitUntil(w, 2*time.Minute, "the lookup", slow.asked.Load)
	w.setRoutes()
	testkit.WaitUntil(w, 2*time.Minute, "the new routes", func() bool { return len(*w.runners[0].routes.Load()) == 0 })
	close(slow.proceed)
	w.equal(w.drained(), "1 bo@example.net")
}
