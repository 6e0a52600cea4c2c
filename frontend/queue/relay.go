package queue

import (
	"context"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/frontend/queue/smtpclient"
)

// relayFaultAge is how long the fault of a relay is reported if no further mail tries it.
const relayFaultAge = time.Hour

// noRelay is the fault of a domain without a relay.
const noRelay = "no route names it; add one with altmail route set DOMAIN --relay HOST:PORT"

// Relays passes incoming mail for domains that are partly here to their other servers. It queues
// nothing. The sender waits for the other server's answer, and so stays responsible for mail that is
// refused: no bounce goes to the sender of incoming mail (P11).
//
// It is safe for concurrent use.
type Relays struct {
	// Runner has the routes and the SMTP client.
	Runner *Runner

	mu      sync.Mutex
	domains map[string]*relayState
}

// relayState is a node's state for the relay of one domain.
type relayState struct {
	slots chan struct{} // one for each running transaction
	// Relays.mu guards these two.
	fault    string // of the last transaction
	failedAt time.Time
}

// FindRoute returns the route that names both the domain itself and a relay, or nil. No other route
// carries the mail of strangers.
func (r *Relays) FindRoute(domain string) (*Route, error) {
	routes, err := r.Runner.config().Routes.List()
	if err != nil {
		return nil, err
	}
	return findRelayRoute(routes, domain), nil
}

func findRelayRoute(routes []Route, domain string) *Route {
	i := slices.IndexFunc(routes, func(to Route) bool { return to.Destination == domain && to.Relay != "" })
	if i < 0 {
		return nil
	}
	return &routes[i]
}

// Send runs one transaction with the relay of a result of FindRoute. It returns one result for all
// recipients, which is Failed only if all have failed.
func (r *Relays) Send(ctx context.Context, route *Route, m smtpclient.Message) smtpclient.Result {
	state := r.findState(route.Destination)
	select {
	case state.slots <- struct{}{}:
		defer func() { <-state.slots }()
	case <-ctx.Done():
		return smtpclient.Result{Code: "4.4.5", Reply: "too many messages wait for the relay"}
	}

	client := r.Runner.Client()
	destination, failure := client.UseRelay(route.Destination, route.ClientRelay())
	if failure != nil {
		return *failure
	}
	m.AllOrNone = true
	m.RequestPermit = func(context.Context) error { return nil } // no other node has the message
	results := client.Send(ctx, destination, &m).Results
	result := results[0]
	for _, other := range results {
		if other.Status == smtpclient.Deferred {
			result = other
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	state.fault = describeRelayFault(result)
	if state.fault != "" {
		state.failedAt = time.Now()
		return smtpclient.Result{Code: "4.4.1", Reply: state.fault}
	}
	return result
}

// describeRelayFault returns what the operator must repair, or "" if the result concerns only one
// message. It quotes no reply, which may name an address.
func describeRelayFault(r smtpclient.Result) string {
	switch {
	case r.Cause == refusal.RelayDenied:
		return "it does not accept mail for the domain"
	case r.Cause == refusal.Blocklisted:
		return "it refuses this node's address"
	case r.Status != smtpclient.Deferred, r.Stage == refusal.Mail, r.Stage == refusal.Rcpt, r.Stage == refusal.Data:
		return ""
	case r.FromRemote:
		return "it refuses the session with status " + r.Code
	}
	return r.Reply
}

func (r *Relays) findState(domain string) *relayState {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.domains == nil {
		r.domains = map[string]*relayState{}
	}
	if r.domains[domain] == nil {
		r.domains[domain] = &relayState{slots: make(chan struct{}, maxWindow)}
	}
	return r.domains[domain]
}

// NoteMissingRoute records that incoming mail was deferred because a domain that is partly here has no relay.
func (r *Relays) NoteMissingRoute(domain string) {
	state := r.findState(domain)
	r.mu.Lock()
	defer r.mu.Unlock()
	state.fault = noRelay
	state.failedAt = time.Now()
}

// ListFaults returns, by domain, why this node could not pass on the last mail for a relay. A fault ends
// when the domain gets or loses its relay.
func (r *Relays) ListFaults() (map[string]string, error) {
	routes, err := r.Runner.config().Routes.List()
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	faults := map[string]string{}
	for domain, state := range r.domains {
		lacksRelay := findRelayRoute(routes, domain) == nil
		if state.fault != "" && time.Since(state.failedAt) < relayFaultAge && lacksRelay == (state.fault == noRelay) {
			faults[domain] = state.fault
		}
	}
	return faults, nil
}
