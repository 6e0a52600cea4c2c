package server

import (
	"cmp"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/queue/smtpclient"
)

// outboundConfig translates the node's own settings for the SMTP client and reads the files they
// name. All DNS lookups of the node should use the returned Resolver, which respects
// loopback_only.
func outboundConfig(cfg *config.Config) (smtpclient.Config, error) {
	o := cfg.Outbound
	out := smtpclient.Config{
		Hostname:     cfg.Host(),
		Resolver:     new(dns.Resolver),
		IPv4:         smtpclient.Family{Hello: o.HelloIPv4},
		IPv6:         smtpclient.Family{Hello: o.HelloIPv6},
		LoopbackOnly: o.LoopbackOnly,
		Port:         o.Port,
		PolicyPort:   o.PolicyPort,
	}
	var err error
	// The system's resolver would forward queries to the Internet even if it is on loopback.
	if o.Resolver != "" || !o.LoopbackOnly {
		out.Resolver, err = dns.New(o.Resolver)
		if err != nil {
			return smtpclient.Config{}, err
		}
	}
	out.IPv4.Source, out.IPv6.Source, err = o.Sources()
	if err != nil {
		return smtpclient.Config{}, err
	}
	out.Roots, err = o.Roots()
	if err != nil {
		return smtpclient.Config{}, err
	}
	return out, nil
}

// loadSmarthost returns smtpclient.Config.Smarthost. If the password cannot be read, it returns the
// smarthost together with the error, so that mail waits and takes no other way.
func loadSmarthost(o config.Outbound) (smtpclient.Relay, error) {
	password, err := o.ReadSmarthostPassword()
	return smtpclient.Relay{Host: o.Smarthost, TLS: o.SmarthostTLS, User: o.SmarthostUser, Password: password}, err
}

// publicNames returns the names and addresses that a domain's DNS records need for this node.
func publicNames(cfg *config.Config) (member.Public, error) {
	addresses, err := cfg.PublicAddrs()
	if err != nil {
		return member.Public{}, err
	}
	v4, v6, err := cfg.Outbound.Sources()
	if err != nil {
		return member.Public{}, err
	}
	return member.Public{
		Host:      cfg.Host(),
		Addresses: addresses,
		IPv4:      member.Origin{Name: cmp.Or(cfg.Outbound.HelloIPv4, cfg.Host()), Address: v4},
		IPv6:      member.Origin{Name: cmp.Or(cfg.Outbound.HelloIPv6, cfg.Host()), Address: v6},
	}, nil
}

// freshResolver returns a resolver with an empty cache.
func (n *Node) freshResolver() (*dns.Resolver, error) {
	if o := n.cfg.Outbound; o.LoopbackOnly && o.Resolver == "" {
		return &dns.Resolver{}, nil
	}
	return dns.New(n.cfg.Outbound.Resolver)
}
