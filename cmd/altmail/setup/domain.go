package setup

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/dns"
)

const (
	// riskBounceMail is the value of --accept-risk that skips checkDomainUnused.
	riskBounceMail = "bounce-mail"
	// probeTimeout is the wait for a cluster port. The firewalls of most mail servers never answer.
	probeTimeout = 2 * time.Second
	// maxProbes bounds the mail servers that are looked up, and the addresses that are tried.
	maxProbes = 16
)

// checkDomainUnused returns an error if DNS sends the mail of the provider's domain to this host or
// to a running cluster. The operator has then probably forgotten to join or to restore, and a new
// cluster would bounce the mail of all existing users.
func (s *Setup) checkDomainUnused(ctx context.Context, cfg *config.Config) error {
	const advice = "and a new cluster would bounce the mail of existing users. " +
		"To add or replace a node, run altmail setup --join. If all nodes are lost, see docs/backup.md. " +
		"To create a new cluster anyway, add --accept-risk=" + riskBounceMail
	usesNoDNS := cfg.Outbound.LoopbackOnly && cfg.Outbound.Resolver == ""
	if usesNoDNS || slices.Contains(s.AcceptRisk, riskBounceMail) {
		return nil
	}
	resolver, err := dns.New(cfg.Outbound.Resolver)
	if err != nil {
		return err
	}
	domain := cfg.Provider.Domain
	servers, err := listMXAddrs(ctx, resolver, domain)
	if err != nil {
		// The name servers of a new domain may have no zone until setup has printed it.
		s.addWarning("could not look up the mail servers of %s (%v); if it already has a cluster, "+
			"run systemctl stop altmail at once, and join that cluster instead", domain, err)
		return nil
	}
	own, err := cfg.PublicAddrs()
	if err != nil {
		return err
	}
	if slices.ContainsFunc(servers, func(a netip.Addr) bool { return slices.Contains(own, a) }) {
		return exit.Errorf(exit.NotAllowed, "DNS already sends the mail of %s to this host, %s", domain, advice)
	}
	_, port, err := net.SplitHostPort(cfg.Cluster.AdvertiseAddr())
	if err != nil {
		return err
	}
	if cfg.Outbound.LoopbackOnly {
		servers = slices.DeleteFunc(servers, func(a netip.Addr) bool { return !a.IsLoopback() })
	}
	if node := findListener(ctx, servers[:min(len(servers), maxProbes)], port); node != "" {
		return exit.Errorf(exit.NotAllowed, "%s already has a cluster at %s, %s", domain, node, advice)
	}
	return nil
}

// listMXAddrs returns the addresses of the hosts in a domain's MX records.
func listMXAddrs(ctx context.Context, resolver *dns.Resolver, domain string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	hosts, _, err := resolver.MX(ctx, domain)
	if err != nil && !errors.Is(err, dns.ErrNoDomain) {
		return nil, err
	}
	var addrs []netip.Addr
	for _, mx := range hosts[:min(len(hosts), maxProbes)] {
		if mx.Host == "" { // the domain takes no mail (RFC 7505)
			continue
		}
		found, _, err := resolver.Addrs(ctx, mx.Host)
		if err != nil && !errors.Is(err, dns.ErrNoDomain) {
			return nil, err
		}
		addrs = append(addrs, found...)
	}
	return addrs, nil
}

// findListener returns host:port for one of the hosts that accepts a connection at a port, or "".
func findListener(ctx context.Context, hosts []netip.Addr, port string) string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	results := make(chan string, len(hosts))
	for _, host := range hosts {
		go func() {
			addr := net.JoinHostPort(host.String(), port)
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err != nil {
				results <- ""
				return
			}
			conn.Close()
			results <- addr
		}()
	}
	for range hosts {
		if addr := <-results; addr != "" {
			return addr
		}
	}
	return ""
}
