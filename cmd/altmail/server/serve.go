package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/unlock"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/session/proxyproto"
	"altmail.se/altmail/frontend/smtp"
)

// Times of an orderly stop.
const (
	drainTime    = 5 * time.Second  // for clients to receive the shutdown notice
	handOverTime = 3 * time.Second  // for others to take the leadership
	closeTime    = 15 * time.Second // for the stores
)

// Open locks the data directory, opens the stores and assembles the node. With
// key.source = "peers" it ignores key and waits until a member or an operator
// provides the unlock key. The caller must call Stop, also if Start fails.
func Open(ctx context.Context, cfg *config.Config, key keyring.Source, log *slog.Logger, mailLog io.Writer) (*Node, error) {
	if _, err := os.Stat(removedFile(cfg)); err == nil {
		return nil, removedError(cfg)
	}
	if cfg.Key.Source == config.SourcePeers {
		key = unlock.WaitSource{Context: ctx, Config: cfg, Log: log, Notify: notify, Removed: removedError(cfg)}
	}
	d, err := OpenData(cfg, key)
	if err != nil {
		return nil, err
	}
	if err := d.mayServe(); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	if cfg.Key.Source == config.SourceFile {
		if same, err := keyring.SameDevice(cfg.Key.File, cfg.DataDir); err == nil && same {
			log.Warn("the unlock key is on the same device as the data", "key", cfg.Key.File)
		}
	}
	if swap, err := clearSwap(os.DirFS("/")); err != nil {
		log.Info("could not determine whether swap is encrypted", "err", err)
	} else if len(swap) > 0 {
		log.Warn("keys in memory may be swapped to disk unencrypted: disable swap for the node, or encrypt it", "swap", swap)
	}
	ctx, end := context.WithCancelCause(ctx)
	n, err := openNode(ctx, end, cfg, d.Ring, d.Local, log, mailLog)
	if err != nil {
		end(err)
		return nil, errors.Join(err, d.Close())
	}
	n.data = d
	return n, nil
}

// Wait reports the started node as ready and blocks until the context of Open
// ends or the node cannot continue. It returns nil for an orderly end.
func (n *Node) Wait() error {
	notify("READY=1")
	n.log.Info("serving", "node", n.cfg.Name, "id", n.local.Identity().Node, "version", Release())
	<-n.ctx.Done()
	notify("STOPPING=1")
	cause := context.Cause(n.ctx)
	n.log.Info("stopping", "cause", cause)
	if errors.Is(cause, context.Canceled) || errors.Is(cause, errLeft) {
		return nil
	}
	return cause
}

// errLeft ends a node that left its cluster in good order.
var errLeft = errors.New("left the cluster")

// service is a listener and its server.
type service struct {
	name  string
	addr  string
	serve func(net.Listener) error
}

// listen opens the listeners of all services, then serves each.
func (n *Node) listen(services []service) error {
	proxies, err := n.cfg.Proxy.Prefixes()
	if err != nil {
		return err
	}
	trusted, err := n.cfg.Inbound.TrustedPrefixes()
	if err != nil {
		return err
	}
	var opened []net.Listener
	var ports []*mailPort
	for _, s := range services {
		port, err := openMailPort(s.name, func() (net.Listener, error) { return listenAddr(s.addr, time.Duration(n.cfg.KeepAlive.TCP)) })
		if err != nil {
			for _, o := range opened {
				o.Close()
			}
			return fmt.Errorf("%s: %w", s.name, err)
		}
		var l net.Listener = port
		if s.name != "lmtp" { // LMTP has only trusted clients
			l = proxyproto.Listen(l, proxyproto.Config{From: proxies, Logger: n.log})
		}
		if s.name == "smtp" {
			l = &sourceListener{Listener: l, sources: &n.sources, log: n.log, proxies: proxies, trusted: trusted}
		}
		opened, ports = append(opened, l), append(ports, port)
	}
	if !n.cfg.StaleReads {
		n.bg.Go(func() { n.ports.follow(n.ctx, n.log, ports, n.confirmMajority) })
	}
	for i, s := range services {
		l := opened[i]
		n.bg.Go(func() {
			err := s.serve(l)
			if errors.Is(err, smtp.ErrClosed) || errors.Is(err, imap.ErrClosed) {
				return // drained
			}
			if err != nil && n.ctx.Err() == nil {
				n.end(fmt.Errorf("%s on %s: %w", s.name, s.addr, err))
			}
		})
	}
	return nil
}

// listenAddr listens on host:port or unix:/path. A TCP connection is probed after
// keepAlive of silence; Go's default of 15 s would keep a phone's radio awake.
func listenAddr(a string, keepAlive time.Duration) (net.Listener, error) {
	if p, ok := strings.CutPrefix(a, "unix:"); ok {
		if c, err := net.DialTimeout("unix", p, time.Second); err == nil {
			c.Close()
			return nil, fmt.Errorf("%s is in use", p)
		}
		if err := os.Remove(p); err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		l, err := net.Listen("unix", p)
		if err != nil {
			return nil, err
		}
		// The MTA runs as another user. As on a TCP port, any client may deliver; the
		// permissions of the socket's directory control access.
		if err := os.Chmod(p, 0o666); err != nil {
			return nil, errors.Join(err, l.Close())
		}
		return l, nil
	}
	lc := net.ListenConfig{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: keepAlive, Interval: 30 * time.Second, Count: 4}}
	return lc.Listen(context.Background(), "tcp", a)
}

// fatal ends the process at once: a write or sync failed, or the log can't be
// trusted, and nothing may be answered after that. The log line says why.
func fatal(log *slog.Logger) func(error) {
	var once sync.Once
	return func(err error) {
		once.Do(func() {
			log.Error("this node can not go on", "err", err, "stack", string(debug.Stack()))
			os.Exit(exit.Failed)
		})
	}
}

// serveAdmin opens the operator's socket and the loopback port.
func (n *Node) serveAdmin(cfg *config.Config, s *admin.Server) error {
	l, err := admin.Listen(cfg.AdminSocket())
	if err != nil {
		return err
	}
	n.admin = []*http.Server{admin.NewHTTPServer(n.clock.routes(s.API()), true)}
	n.serveHTTP(l, n.admin[0])
	if cfg.Admin.HTTP == "" {
		return nil
	}
	l, err = net.Listen("tcp", cfg.Admin.HTTP)
	if err != nil {
		return err
	}
	o := admin.NewHTTPServer(s.Observe(), false)
	n.admin = append(n.admin, o)
	n.serveHTTP(l, o)
	return nil
}

func (n *Node) serveHTTP(l net.Listener, s *http.Server) {
	n.bg.Go(func() {
		if err := s.Serve(l); err != nil && !errors.Is(err, http.ErrServerClosed) {
			n.end(fmt.Errorf("admin: %w", err))
		}
	})
}

// notify sends a status to systemd (sd_notify(3)), if systemd started the process.
func notify(state string) {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return
	}
	if strings.HasPrefix(path, "@") {
		path = "\x00" + path[1:]
	}
	c, err := net.Dial("unixgram", path)
	if err != nil {
		slog.Warn("could not notify systemd", "err", err)
		return
	}
	defer c.Close()
	if _, err := c.Write([]byte(state)); err != nil {
		slog.Warn("could not notify systemd", "err", err)
	}
}

// cores returns the limit on concurrent password derivations.
func cores() int { return max(runtime.GOMAXPROCS(0)/2, 1) }

// wait waits for background work, but not for ever.
func wait(d time.Duration, f func()) error {
	done := make(chan struct{})
	go func() { f(); close(done) }()
	select {
	case <-done:
		return nil
	case <-time.After(d):
		return fmt.Errorf("still busy after %s", d)
	}
}

// groupText is how a group is named in a metric.
func groupText(g cluster.GroupID) string { return g.String() }
