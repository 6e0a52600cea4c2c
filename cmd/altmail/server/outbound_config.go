package server

import (
	"strings"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/queue/smtpclient"
)

// outboundConfig translates the settings for the SMTP client and reads the files they name.
// The caller adds Policies, Observe and Log. All DNS lookups of the node should use the
// returned Resolver, which respects loopback_only.
func outboundConfig(cfg *config.Config) (smtpclient.Config, error) {
	o := cfg.Outbound
	out := smtpclient.Config{
		Hostname: cfg.Host(), Resolver: new(dns.Resolver), Relays: map[string]smtpclient.Relay{},
		IPv4: smtpclient.Family{Hello: o.HelloIPv4}, IPv6: smtpclient.Family{Hello: o.HelloIPv6},
		AllowPrivate: o.AllowPrivate, LoopbackOnly: o.LoopbackOnly,
		Port: o.Port, PolicyPort: o.PolicyPort, ReplyTimeout: time.Duration(o.ReplyTimeout),
	}
	var err error
	// The system's resolver would forward queries to the Internet even if it is on loopback.
	if o.Resolver != "" || !o.LoopbackOnly {
		if out.Resolver, err = dns.New(o.Resolver); err != nil {
			return smtpclient.Config{}, err
		}
	}
	if out.IPv4.Source, out.IPv6.Source, err = o.Sources(); err != nil {
		return smtpclient.Config{}, err
	}
	if out.Roots, err = o.Roots(); err != nil {
		return smtpclient.Config{}, err
	}
	for _, r := range o.Relays() {
		password, err := r.Password()
		if err != nil {
			return smtpclient.Config{}, err
		}
		out.Relays[strings.ToLower(r.Domain)] = smtpclient.Relay{Host: r.Host, TLS: r.TLS, User: r.User, Password: password}
	}
	return out, nil
}
