package dns

import (
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"syscall"

	"altmail.se/altmail/cluster/host/admission"
)

// ErrBusy means that a query was not sent, because too many are waiting for an answer.
var ErrBusy = errors.New("too many DNS queries are waiting for an answer")

// Each query holds a socket until it is answered, and strangers can name servers that never answer.
// So their queries get an eighth of the file descriptors, up to maxCharged. One IPv4 /24 or IPv6 /48
// gets maxPerNetwork, or fewPerNetwork once half of all are in use.
const (
	maxCharged    = 8192
	maxPerNetwork = 2048
	fewPerNetwork = 64
)

// Charge makes a client's network pay for the lookups of a context.
type Charge struct {
	network netip.Prefix
	refused atomic.Bool
}

type chargeKey struct{}

// WithCharge returns a context whose lookups count against the network of a client. Above its
// limit they fail with ErrBusy.
func WithCharge(ctx context.Context, client netip.Addr) (context.Context, *Charge) {
	c := &Charge{network: admission.FindSite(client)}
	return context.WithValue(ctx, chargeKey{}, c), c
}

// WasRefused reports whether a lookup has failed for lack of this node's resources. No conclusion
// may then be drawn from the failure.
func (c *Charge) WasRefused() bool { return c.refused.Load() }

// flight is a query that all its callers share. It has its own timeout, so none of them can cancel it.
type flight struct {
	done   chan struct{} // closed when the other fields are set
	answer answer
	err    error
}

// awaitAnswer sends a query unless it is under way, and waits for its answer.
func (r *Resolver) awaitAnswer(ctx context.Context, q question) (answer, error) {
	charge, _ := ctx.Value(chargeKey{}).(*Charge)
	f := r.joinFlight(q, charge)
	if f == nil {
		charge.refused.Store(true) // only a query with a charge is refused
		return answer{}, ErrBusy
	}
	select {
	case <-ctx.Done():
		return answer{}, ctx.Err()
	case <-f.done:
	}
	isOutOfSockets := errors.Is(f.err, syscall.EMFILE) || errors.Is(f.err, syscall.ENFILE)
	if charge != nil && isOutOfSockets {
		charge.refused.Store(true)
	}
	return f.answer, f.err
}

// joinFlight returns the flight of a question, or nil if a new one would exceed the limits of charge.
func (r *Resolver) joinFlight(q question, charge *Charge) *flight {
	r.flightsMu.Lock()
	defer r.flightsMu.Unlock()
	if f := r.flights[q]; f != nil {
		return f
	}
	if r.flights == nil {
		r.flights = map[question]*flight{}
		r.networks = map[netip.Prefix]int{}
	}
	if charge != nil && !r.hasRoom(charge.network) {
		return nil
	}
	f := &flight{done: make(chan struct{})}
	r.flights[q] = f
	r.countFlight(charge, 1)
	go func() {
		defer close(f.done)
		f.answer, f.err = r.askServers(q)
		r.flightsMu.Lock()
		defer r.flightsMu.Unlock()
		delete(r.flights, q)
		r.countFlight(charge, -1)
	}()
	return f
}

// hasRoom reports whether a network may start another query. flightsMu is held.
func (r *Resolver) hasRoom(network netip.Prefix) bool {
	most := min(maxCharged, admission.ReadDescriptorLimit()/8)
	if r.charged >= most/2 {
		return r.charged < most && r.networks[network] < fewPerNetwork
	}
	return r.networks[network] < maxPerNetwork
}

// countFlight changes the counts of a charge, which may be nil. flightsMu is held.
func (r *Resolver) countFlight(charge *Charge, by int) {
	if charge == nil {
		return
	}
	r.charged += by
	r.networks[charge.network] += by
	if r.networks[charge.network] == 0 {
		delete(r.networks, charge.network)
	}
}
