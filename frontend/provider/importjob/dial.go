package importjob

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

const (
	portTLS      = "993"
	portStartTLS = "143"
	// dialTime bounds the connection to one address, and maxAddresses how many of each family are tried.
	dialTime     = 10 * time.Second
	maxAddresses = 2
)

// parseServer returns the canonical host and the port of Request.Server.
func parseServer(server string) (host, port string, err error) {
	host, port, err = net.SplitHostPort(server)
	if err != nil {
		host, port = server, portTLS
	}
	if port != portTLS && port != portStartTLS {
		return "", "", mailstore.NewError(mailstore.ErrBadName, "the port of the old server must be 993 or 143")
	}
	if addr, err := netip.ParseAddr(host); err == nil && addr.Zone() == "" {
		return addr.String(), port, nil
	}
	host, err = address.CleanDomain(host)
	if err != nil || !strings.Contains(host, ".") {
		return "", "", mailstore.NewError(mailstore.ErrBadName, "give the name of the old server, such as imap.example.com")
	}
	return host, port, nil
}

// Dialer connects to the servers that users name.
type Dialer struct {
	// Resolve returns the addresses of a host, as dns.Resolver.Addrs does.
	Resolve func(ctx context.Context, host string) (addrs []netip.Addr, secure bool, err error)
	// ListOwn returns the cluster's addresses. A firewall or a limit may trust connections among them.
	ListOwn func(context.Context) ([]netip.Addr, error)
	// LoopbackOnly is outbound.loopback_only, which keeps a demo off the network.
	LoopbackOnly bool
}

var errForbidden = errors.New("the server has no public address outside this cluster")

// DialContext is like that of net.Dialer. It connects to the very addresses that it has checked, so
// a second answer from DNS cannot lead elsewhere.
func (d Dialer) DialContext(ctx context.Context, network, server string) (net.Conn, error) {
	host, port, err := parseServer(server)
	if err != nil {
		return nil, err
	}
	addrs, err := d.chooseAddresses(ctx, host)
	if err != nil {
		return nil, err
	}
	dialer := net.Dialer{Timeout: dialTime}
	var failures []error
	for _, addr := range addrs {
		conn, err := dialer.DialContext(ctx, network, net.JoinHostPort(addr.String(), port))
		if err == nil {
			return conn, nil
		}
		failures = append(failures, err)
	}
	return nil, errors.Join(failures...)
}

// chooseAddresses returns at least one address of a host that may be dialed.
func (d Dialer) chooseAddresses(ctx context.Context, host string) (chosen []netip.Addr, err error) {
	addrs, err := d.resolveHost(ctx, host)
	if err != nil {
		return nil, err
	}
	own, err := d.ListOwn(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: list the cluster's addresses: %w", ReasonFault, err)
	}
	byFamily := map[int]int{}
	for _, addr := range addrs {
		if d.mayDial(addr, own) && byFamily[addr.BitLen()] < maxAddresses {
			byFamily[addr.BitLen()]++
			chosen = append(chosen, addr)
		}
	}
	if len(chosen) == 0 {
		return nil, errForbidden
	}
	return chosen, nil
}

func (d Dialer) resolveHost(ctx context.Context, host string) ([]netip.Addr, error) {
	if addr, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{addr}, nil
	}
	addrs, _, err := d.Resolve(ctx, host)
	return addrs, err
}

func (d Dialer) mayDial(addr netip.Addr, own []netip.Addr) bool {
	isSame := func(other netip.Addr) bool { return smtpclient.UnwrapAddr(other) == smtpclient.UnwrapAddr(addr) }
	if slices.ContainsFunc(own, isSame) || isThisHost(addr) {
		return false
	}
	if d.LoopbackOnly {
		return addr.IsLoopback()
	}
	return smtpclient.IsPublicAddr(addr)
}

// isThisHost reports whether a connection to an address would also come from it. It sends no packet.
// The interfaces cannot be listed instead, because the systemd unit forbids netlink.
func isThisHost(addr netip.Addr) bool {
	probe, err := net.Dial("udp", net.JoinHostPort(addr.String(), portTLS))
	if err != nil {
		return false // there is no route, which the connection will report
	}
	defer probe.Close()
	return probe.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap() == addr.Unmap()
}
