package smtpclient

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Relay is a server that takes mail in place of the MX hosts.
type Relay struct {
	Host           string // host:port
	TLS            string // "starttls" (also if empty), "implicit" or "none"
	User, Password string
}

type relay struct {
	Relay
	name string
	port uint16
}

// Check returns the reason why a relay's settings are invalid, or nil.
func (r Relay) Check() error {
	_, err := r.parse()
	return err
}

func (r Relay) parse() (*relay, error) {
	name, port, ok := splitRelayHost(r.Host)
	switch {
	case !ok:
		return nil, fmt.Errorf("relay %q: not of the form host:port", r.Host)
	case !slices.Contains([]string{"", "starttls", "implicit", "none"}, r.TLS):
		return nil, fmt.Errorf("relay %s: %q is not one of starttls, implicit, none", r.Host, r.TLS)
	case r.User != "" && r.TLS == "none":
		return nil, fmt.Errorf("relay %s: a login requires TLS", r.Host)
	}
	return &relay{r, name, port}, nil
}

// splitRelayHost splits host:port, or returns false for text of another form.
func splitRelayHost(hostPort string) (name string, port uint16, ok bool) {
	name, portText, err := net.SplitHostPort(hostPort)
	if err != nil {
		return "", 0, false
	}
	if name == "" || strings.ContainsFunc(name, func(c rune) bool { return c <= ' ' }) {
		return "", 0, false
	}
	n, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return "", 0, false
	}
	return name, uint16(n), true
}

func (r *relay) newDestination(domain string) *Destination {
	return &Destination{Key: "relay " + r.Host + " " + r.TLS + " " + r.User, Domain: domain, relay: r}
}

// UseRelay is Resolve for a domain whose mail goes to a relay other than the smarthost.
func (c *Client) UseRelay(domain string, to Relay) (*Destination, *Result) {
	r, known := c.routed.get(to) // idle connections are found by this pointer
	if !known {
		var err error
		r, err = to.parse()
		if err != nil {
			return nil, new(localResult("4.3.5", "%v", err))
		}
		c.routed.put(to, r, time.Hour)
	}
	return r.newDestination(domain), nil
}
