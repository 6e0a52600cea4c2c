package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

// AllDestinations is the destination that matches all mail.
const AllDestinations = "*"

// ErrNoRoute means that a destination has no route.
var ErrNoRoute = errors.New("no such route")

// Route is the order for one destination. The JSON names are frozen.
type Route struct {
	// Destination is the name of a recipient domain or of an MX host, "*." and a name for
	// all names below it, or AllDestinations.
	Destination string `json:"destination"`
	// Via, unless it is zero, is the only node that sends while it is up.
	Via cluster.NodeID `json:"via,omitzero"`
	// Relay, unless it is empty, takes the mail in place of the MX hosts.
	Relay    string `json:"relay,omitempty"`     // host:port
	RelayTLS string `json:"relay_tls,omitempty"` // as smtpclient.Relay.TLS
	User     string `json:"user,omitempty"`
	Password string `json:"password,omitempty"`
	// PerDay bounds the rate of transactions of all nodes together. They are spread evenly.
	// 0 means no bound.
	PerDay uint32 `json:"per_day,omitempty"`
	// TLSOptional ignores DANE and MTA-STS, except for mail with REQUIRETLS.
	TLSOptional bool  `json:"tls_optional,omitempty"`
	Expires     int64 `json:"expires,omitempty"` // Unix seconds; 0 means never
}

// ClientRelay returns the route's relay for the SMTP client.
func (r *Route) ClientRelay() smtpclient.Relay {
	return smtpclient.Relay{Host: r.Relay, TLS: r.RelayTLS, User: r.User, Password: r.Password}
}

// Interval returns the least time between two transactions, or 0.
func (r *Route) Interval() time.Duration {
	if r.PerDay == 0 {
		return 0
	}
	return 24 * time.Hour / time.Duration(r.PerDay)
}

// CleanDestination returns the stored form of a destination, or mailstore.ErrBadName.
func CleanDestination(s string) (string, error) {
	if s == AllDestinations {
		return s, nil
	}
	name := strings.TrimPrefix(s, "*.")
	clean, err := address.CleanDomain(name)
	if err != nil {
		return "", err
	}
	wildcard := strings.TrimSuffix(s, name)
	return wildcard + clean, nil
}

// Check returns the reason why a route makes no sense, or nil.
func (r *Route) Check() error {
	switch {
	case r.Relay == "" && (r.RelayTLS != "" || r.User != ""):
		return errors.New("the settings of a relay need its host")
	case (r.User == "") != (r.Password == ""):
		return errors.New("a login at the relay needs a user name and a password")
	case r.TLSOptional && r.Destination == AllDestinations:
		return errors.New("an exception from DANE and MTA-STS must name its destination")
	case r.Relay != "" && r.Destination == AllDestinations:
		return errors.New("to send all mail to a relay, run altmail config set outbound.smarthost HOST:PORT")
	case r.TLSOptional && r.Relay != "":
		return errors.New("DANE and MTA-STS do not apply to a relay")
	case r.Relay != "":
		return r.ClientRelay().Check()
	case r.Via.IsZero() && r.PerDay == 0 && !r.TLSOptional:
		return errors.New("a route needs a node, a relay, a rate or a TLS exception")
	}
	return nil
}

// matchLength returns how specifically a route names a name, or 0 if it does not.
func (r *Route) matchLength(name string) int {
	if suffix, wild := strings.CutPrefix(r.Destination, "*"); wild && strings.HasSuffix(name, suffix) {
		return 1 + len(suffix)
	}
	if name == r.Destination {
		return 2 + len(name)
	}
	return 0
}

// FindRoute returns the route for a recipient domain, or the zero Route. hosts are the domain's best
// MX hosts, and secure says whether DNSSEC has validated them. A route that names the domain
// precedes one that names a host, and a longer name a shorter one.
func FindRoute(routes []Route, domain string, hosts []string, secure bool) (found Route) {
	const byDomain = 1000 // more than any matchLength
	best := 0
	for _, r := range routes {
		rank := r.matchLength(domain)
		if rank > 1 {
			rank += byDomain
		} else {
			// Otherwise a forged MX record would switch off another domain's MTA-STS policy.
			r.TLSOptional = r.TLSOptional && secure
			for _, host := range hosts {
				rank = max(rank, r.matchLength(host))
			}
		}
		if rank > best {
			found, best = r, rank
		}
	}
	return found
}

// RouteTable holds the postmaster's orders for single destinations: another node, a relay,
// a rate, or an exception from a TLS policy. They are one sealed setting of the directory, so
// they reach all nodes without a restart.
//
// It is safe for concurrent use.
type RouteTable struct{ shards *domaintable.Table[[]Route] }

// NewRouteTable returns a node's view of the routes.
func NewRouteTable(store domaintable.Store) *RouteTable {
	return &RouteTable{domaintable.New[[]Route](store, "routes")}
}

// List returns the routes that have not expired, by destination, from this node's state.
func (t *RouteTable) List() ([]Route, error) {
	all, err := t.shards.Read(0)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(all), hasExpired), nil
}

func hasExpired(r Route) bool { return r.Expires != 0 && r.Expires <= time.Now().Unix() }

// Set adds a route, or replaces the one with its destination. It returns mailstore.ErrLimit if
// the table is full, which takes some hundred routes.
func (t *RouteTable) Set(ctx context.Context, r Route) error {
	return t.changeRoutes(ctx, func(all []Route) ([]Route, error) {
		others := slices.DeleteFunc(all, func(old Route) bool { return old.Destination == r.Destination })
		return append(others, r), nil
	})
}

// Remove removes the route of a destination, or returns ErrNoRoute.
func (t *RouteTable) Remove(ctx context.Context, destination string) error {
	return t.changeRoutes(ctx, func(all []Route) ([]Route, error) {
		i := slices.IndexFunc(all, func(r Route) bool { return r.Destination == destination })
		if i < 0 {
			return all, fmt.Errorf("%w: %s; see altmail route list", ErrNoRoute, destination)
		}
		return slices.Delete(all, i, i+1), nil
	})
}

func (t *RouteTable) changeRoutes(ctx context.Context, change func([]Route) ([]Route, error)) error {
	var before []Route
	var refused error
	edit := func(all *[]Route) {
		before = slices.Clone(*all)
		*all, refused = change(slices.DeleteFunc(*all, hasExpired))
		slices.SortFunc(*all, func(a, b Route) int { return strings.Compare(a.Destination, b.Destination) })
	}
	undo := func(all *[]Route) {
		*all = before
		refused = fmt.Errorf("%w: there are too many routes; remove some", mailstore.ErrLimit)
	}
	err := t.shards.Change(ctx, 0, edit, undo)
	return errors.Join(err, refused)
}
