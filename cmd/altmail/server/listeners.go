package server

import (
	"altmail.se/altmail/cmd/altmail/server/metrics"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/pace"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/proxyproto"
	"altmail.se/altmail/frontend/smtp"
)

// listener is a mail service: a section of the configuration with its server. Start,
// drain and the metrics range over Node.listeners, so a new service is one more row.
type listener struct {
	name  string
	addrs []string
	serve func(net.Listener) error
	// refusal is admission.Service.FormatRefusal.
	refusal func(why error) string
	// Each is nil if another row does it for this one too.
	shutdown func(context.Context) error
	metrics  func(metrics.Sink)
}

// minStrangers is how many connections without a login a node with ample memory takes at least.
// docs/capacity.md states their memory.
const minStrangers = 4000

// readConnectionLimits returns the limits of the mail and web ports. Clients leave a quarter of the
// file descriptors to the stores, the other nodes and outgoing mail.
func (n *Node) readConnectionLimits() admission.Limits {
	perAddress := n.currentConfig().Limits.ConnectionsPerIP
	return admission.Limits{
		Connections: admission.ReadDescriptorLimit() / 4 * 3,
		Strangers:   ram.Scale(max(minStrangers, 5*perAddress)),
		PerAddress:  perAddress,
	}
}

// releaseClients moves the clients with lasting connections to the other nodes, a few at a time.
func (n *Node) releaseClients(ctx context.Context) {
	sharing, cancel := context.WithTimeout(ctx, shareTime)
	defer cancel()
	if err := n.sharer.SendPasswords(sharing); err != nil {
		n.log.Warn("could not send the latest logins to the other nodes", "err", err)
	}
	n.conns.ReleaseGradually(ctx)
}

// dropClients ends all connections of clients, and returns their number. Sessions that wait get a last
// line first, which wakes their clients.
func (n *Node) dropClients() int {
	left := n.conns.ReleaseAll()
	return left + n.gate.CloseAll()
}

// drainGradually is drain for a node that leaves its cluster.
func (n *Node) drainGradually(ctx context.Context) error {
	n.releaseClients(ctx)
	return n.drain(ctx)
}

// drain says goodbye to clients and takes no new ones.
func (n *Node) drain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := n.conns.Shutdown(ctx); err != nil {
			n.log.Info("IMAP, POP3 or ManageSieve clients were cut off", "err", err)
		}
	})
	for _, l := range n.listeners {
		if l.shutdown == nil {
			continue
		}
		wg.Go(func() {
			if err := l.shutdown(ctx); err != nil {
				n.log.Info(l.name+" clients were cut off", "err", err)
			}
		})
	}
	wg.Wait()
	n.sender.stop()
	n.flushTrace(ctx)
	n.mailLog.Flush()
	return nil
}

// serveListeners opens the ports of all listeners. If all are open, it serves each.
func (n *Node) serveListeners() error {
	proxies, err := n.cfg.Proxy.Prefixes()
	if err != nil {
		return err
	}
	var ports []*session.Port
	var servers []func()
	for _, service := range n.listeners {
		for _, addr := range service.addrs {
			port, err := n.openServicePort(service.name, addr)
			if err != nil {
				return errors.Join(fmt.Errorf("%s: %w", service.name, err), closePorts(ports))
			}
			ports = append(ports, port)
			servers = append(servers, func() { n.servePort(service, addr, port, proxies) })
		}
	}
	watched := session.WatchedNode{
		ID:          n.port.Self(),
		Confirm:     n.confirmMajority,
		Verdict:     n.node.Verdict,
		DropClients: n.dropClients,
	}
	n.runTask(func(ctx context.Context) { n.ports.WatchMajority(ctx, n.log, ports, watched) })
	for _, serve := range servers {
		n.bg.Go(serve)
	}
	return nil
}

// openServicePort opens a port. A web port that another program holds is returned closed, and is
// opened when it becomes free.
func (n *Node) openServicePort(service, addr string) (*session.Port, error) {
	keepAlive := func() time.Duration { return n.currentConfig().KeepAlive.ProbeDelay() }
	port, err := session.OpenPort(service, func() (net.Listener, error) { return listenAddr(addr, keepAlive) })
	if config.IsWebListener(service) && errors.Is(err, syscall.EADDRINUSE) {
		n.log.Error("another program has a web port; serving mail without it", "service", service, "err", err)
		return port, nil
	}
	return port, err
}

func closePorts(ports []*session.Port) error {
	var errs []error
	for _, p := range ports {
		errs = append(errs, p.Close())
	}
	return errors.Join(errs...)
}

// servePort serves one port behind admission. If the server fails, the node ends.
func (n *Node) servePort(service listener, addr string, l net.Listener, proxies []netip.Prefix) {
	l = pace.WrapListener(l)
	trusted := service.name == "lmtp"
	if !trusted {
		l = proxyproto.Listen(l, proxyproto.Config{From: proxies, Logger: n.log})
	}
	l = n.gate.Listen(l, admission.Service{Name: service.name, FormatRefusal: service.refusal, Trusted: trusted})
	if service.name == "smtp" {
		l = &smtp.SourceListener{Listener: l, Sources: &n.sources, Log: n.log, Proxies: proxies}
	}
	err := service.serve(l)
	drained := errors.Is(err, smtp.ErrClosed) || errors.Is(err, imap.ErrClosed)
	if err != nil && !drained && n.ctx.Err() == nil {
		n.end(fmt.Errorf("%s on %s: %w", service.name, addr, err))
	}
}

// listenAddr listens on host:port or unix:/path. A TCP connection is probed after
// keepAlive of silence; Go's default of 15 s would keep a phone's radio awake.
func listenAddr(addr string, keepAlive func() time.Duration) (net.Listener, error) {
	if path, ok := strings.CutPrefix(addr, "unix:"); ok {
		return listenUnix(path)
	}
	lc := net.ListenConfig{KeepAlive: -1}
	l, err := lc.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, err
	}
	return keepAliveListener{l, keepAlive}, nil
}

// listenUnix listens on a socket that every user may open, because the MTA runs as another user.
// As on a TCP port, any client may deliver; the permissions of the socket's directory control access.
func listenUnix(path string) (net.Listener, error) {
	return session.ListenUnix(path, 0o666)
}

// keepAliveListener gives each TCP connection the current keep_alive.tcp.
type keepAliveListener struct {
	net.Listener
	idle func() time.Duration
}

// Accept implements net.Listener.
func (l keepAliveListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if tcp, ok := c.(*net.TCPConn); ok {
		//nolint:errcheck // as in package net: OpenBSD cannot set the times, and the peer may be gone
		tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: l.idle(), Interval: 30 * time.Second, Count: 4})
	}
	return c, err
}

// confirmMajority takes a read index of the directory and of one mail group. One is enough:
// a group that fails on all nodes must not stop the accounts of the other groups. These
// read indexes also spare clients those of lookup.Reader.Refresh.
func (n *Node) confirmMajority(ctx context.Context) error {
	if n.currentConfig().StaleReads {
		return nil // the ports stay open
	}
	// Such a node may still follow the log, but it cannot store the mail, and the others can.
	if n.isSick(n.port.Self()) && n.bodies.Full() {
		return cluster.ErrDiskFull
	}
	if err := n.lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	var groups []func(context.Context) error
	for _, id := range n.node.Mail() {
		groups = append(groups, func(ctx context.Context) error { return n.lookup.Sync(ctx, id) })
	}
	return session.ConfirmAny(ctx, groups)
}
