package server

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/domain/failover"
	"altmail.se/altmail/frontend/domain/publish"
	"altmail.se/altmail/frontend/session"
)

// createPublisher creates the part that updates DNS.
func (n *Node) createPublisher() error {
	watcher := failover.NewWatcher(failover.Config{
		Peers:     n.port,
		Groups:    n.node,
		IsServing: n.hasOpenPorts,
		Probe:     n.newPortProbe(),
	})
	n.publisher = publish.New(publish.Config{
		Domains:         n.domains,
		Observer:        watcher,
		Log:             n.log,
		Peers:           n.port,
		Groups:          n.node,
		Incarnation:     n.local.Identity().Cluster,
		CertificateKeys: n.acme.DescribeKeys,
		Dial:            n.dialAddress,
	})
	n.domains.Publisher = n.publisher
	return nil
}

// hasOpenPorts reports whether this node takes new clients.
func (n *Node) hasOpenPorts() bool {
	isClosed := func(c condition.Condition) bool { return c.Code == session.PortsClosed.Code }
	return n.ctx.Err() == nil && !slices.ContainsFunc(n.ports.ListWarnings(), isClosed)
}

// newPortProbe returns a function that connects to another node as a mail client would, or nil if
// this node serves no such clients. The nodes share a name, so they have the same public ports.
// Port 25 is no choice, because many networks block connections to it.
func (n *Node) newPortProbe() func(context.Context, netip.Addr) error {
	port := cmp.Or(
		n.cfg.ChoosePublicPort(n.cfg.IMAPS, 993),
		n.cfg.ChoosePublicPort(n.cfg.IMAP, 143),
		n.cfg.ChoosePublicPort(n.cfg.POP3S, 995),
	)
	if port == 0 {
		return nil
	}
	return func(ctx context.Context, addr netip.Addr) error {
		conn, err := n.dialAddress(ctx, netip.AddrPortFrom(addr, uint16(port)))
		if err != nil {
			return err
		}
		return conn.Close()
	}
}

// dialAddress connects to an address that the operator has chosen, which may be private.
func (n *Node) dialAddress(ctx context.Context, addr netip.AddrPort) (net.Conn, error) {
	var dialer net.Dialer
	if n.currentConfig().Outbound.LoopbackOnly {
		dialer.Control = allowOnlyLoopback
	}
	return dialer.DialContext(ctx, "tcp", addr.String())
}

// isTLSAPending lets the certificates ask the publisher, which is created after them.
func (n *Node) isTLSAPending(ctx context.Context, digest []byte) (bool, error) {
	return n.publisher.IsTLSAPending(ctx, digest)
}
