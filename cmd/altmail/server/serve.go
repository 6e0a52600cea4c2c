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
	"os/signal"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/unlock"
	"altmail.se/altmail/cmd/altmail/server/upkeep"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/frontend/provision/token"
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
		key = unlock.WaitSource{Context: ctx, Config: cfg, Log: log, Notify: notifySystemd, Removed: removedError(cfg)}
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
	notifySystemd("READY=1")
	n.log.Info("serving", "node", n.cfg.Name, "id", n.local.Identity().Node, "version", Release())
	<-n.ctx.Done()
	notifySystemd("STOPPING=1")
	cause := context.Cause(n.ctx)
	n.log.Info("stopping", "cause", cause)
	if errors.Is(cause, context.Canceled) || errors.Is(cause, errLeft) {
		return nil
	}
	return cause
}

// errLeft ends a node that left its cluster in good order.
var errLeft = errors.New("left the cluster")

// exitFatally ends the process at once: a write or sync failed, or the log can't be
// trusted, and nothing may be answered after that. The log line says why.
func exitFatally(log *slog.Logger) func(error) {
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
	n.serveSendmail()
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
			n.end(fmt.Errorf("serve admin API: %w", err))
		}
	})
}

// notifySystemd sends a status to systemd (sd_notify(3)), if systemd started the process.
func notifySystemd(state string) {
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

// maxPasswordChecks returns the limit on concurrent password derivations.
func maxPasswordChecks() int { return max(runtime.GOMAXPROCS(0)/2, 1) }

// waitBounded waits for background work, but not for ever.
func waitBounded(d time.Duration, f func()) error {
	done := make(chan struct{})
	go func() { f(); close(done) }()
	select {
	case <-done:
		return nil
	case <-time.After(d):
		return fmt.Errorf("still busy after %s", d)
	}
}

// Start runs everything: the port first, then the groups, then the services.
func (n *Node) Start() error {
	seed := n.local.Identity().Seed // only the first node of a new cluster has one
	l, err := transport.Listen(n.ctx, n.cfg.Cluster.Listen)
	if err != nil {
		return err
	}
	n.bg.Go(func() {
		if err := n.port.Serve(l); err != nil && !errors.Is(err, cluster.ErrStopped) {
			n.end(fmt.Errorf("cluster port: %w", err))
		}
	})
	greeted := make(chan struct{})
	n.bg.Go(func() {
		defer close(greeted)
		n.members.Greet(n.ctx)
	})
	if err := n.node.Start(); err != nil {
		return err
	}
	// All owners have replayed their records. The rest belong to groups that this node
	// does not host.
	if err := n.journal.Settle(); err != nil {
		return err
	}
	n.members.Start()
	n.bg.Go(func() { n.bodies.Run(n.ctx) })
	n.bg.Go(func() { n.commit.NewDriver().Run(n.ctx) })
	n.bg.Go(func() { n.offload.Run(n.ctx) })
	n.bg.Go(func() { n.trace.Run(n.ctx) })
	n.bg.Go(n.renewCertificate)
	n.bg.Go(func() { n.recorder.Run(n.ctx) })
	n.bg.Go(func() { n.imap.Registry.WatchRevoked(n.ctx, n.lookup) })
	n.bg.Go(func() { n.acme.Run(n.ctx) })
	n.bg.Go(func() {
		// A renewal tool may send SIGHUP to reload the certificate. Unhandled, the signal
		// would end the node.
		hup := make(chan os.Signal, 1)
		signal.Notify(hup, syscall.SIGHUP)
		defer signal.Stop(hup)
		n.cert.ReloadPeriodically(n.ctx, hup)
	})
	n.bg.Go(func() { n.unlock.RefreshReceipt(n.ctx) })
	n.bg.Go(func() { n.keys.Run(n.ctx) })
	n.upkeep.Store(&upkeep.Runner{
		Config: n.cfg, EraseWithin: n.eraseWithin, Ring: n.ring, Node: n.node, States: n.states, DB: n.db, Journal: n.journal, Bodies: n.bodies, Offload: n.offload,
		Search: n.search, Indexer: n.startIndexer(), Mail: n.lookup.Indexed(fulltext.Extract),
		Audit: n.audit, Damage: n.damage, Log: n.log, Now: n.clock.now, ClusterTime: n.clusterTime, TraceFor: n.traceFor,
	})
	n.bg.Go(func() { n.upkeep.Load().Run(n.ctx) })
	n.startJunk()
	n.followSettings()
	n.bg.Go(func() { n.brake.Publish(n.ctx, n.provision.PauseAfterSkip, n.audit, n.log) })

	<-greeted
	if n.local.Identity().Removed {
		return removedError(n.cfg)
	}
	var listeners []string
	for _, l := range n.cfg.Listeners() {
		listeners = append(listeners, l.Addr)
	}
	api := admin.New(admin.Config{
		Lookup: n.lookup, Commit: n.commit, Members: n.members, Keys: n.keys, Audit: n.audit, Check: n.upkeep.Load().Check, KeySource: n.unlock.ChangeSource, Clients: n.clients,
		Left: func() { n.endRemoved(errLeft) }, Metrics: n.metricsCollector(), Pseudonym: n.mailLog.Pseudonym, Log: n.log,
		Live:  []admin.Probe{{Name: "process", Ask: func(context.Context) error { return nil }}},
		Ready: n.readinessProbes(), Problems: n.queueProblems, Listeners: listeners,
		Settings: n.settings, MinNodes: func() int { return n.currentConfig().Cluster.MinNodes },
		Certificates: n.acme, CertificateFile: n.findCertificateFile, Access: n.access,
		Tokens: token.Table{Lookup: n.lookup, Commit: n.commit, Now: n.clusterTime}, Sieve: n.sender.sieve, Bounce: n.bounce, Routes: n.sender.routes,
		Provision: n.provision, Offload: n.offload, Warnings: n.clusterWarnings,
		Notes: func(ctx context.Context) []string { return n.listContactNotes(ctx, n.currentConfig().Provider.Contact) },
	})
	n.web.HandleSecure(admin.RemotePath, api.Remote())
	if err := n.serveListeners(); err != nil {
		return err
	}
	n.startSender()
	n.bg.Go(func() { n.dnsCheck.Run(n.ctx) })
	n.sender.running.Go(func() { n.provision.Run(n.sender.ctx, n.maySweepAccounts) })
	if seed != nil {
		n.awaitNewCluster(int(seed.MailGroups))
	}
	return n.serveAdmin(n.cfg, n.startAlerts(api))
}

// Stop ends everything in order: clients, leadership, membership, groups,
// stores. Each store is closed even when one before it fails to.
func (n *Node) Stop() error {
	ctx := context.Background()
	n.end(nil)
	var errs []error
	errs = append(errs, n.drain(ctx))
	hctx, cancel := context.WithTimeout(ctx, handOverTime)
	n.node.HandOver(hctx)
	cancel()
	n.members.Close()
	n.commit.Close()
	for _, s := range n.admin {
		// The answer to a leave is still on its way.
		sctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		if err := s.Shutdown(sctx); err != nil {
			errs = append(errs, s.Close())
		}
		cancel()
	}
	errs = append(errs, n.backup.Close(), n.node.Close())
	if err := n.port.Close(); err != nil && !errors.Is(err, cluster.ErrStopped) {
		errs = append(errs, err)
	}
	errs = append(errs, n.bodies.Close(), n.journal.Close())
	errs = append(errs, waitBounded(closeTime, n.bg.Wait))
	errs = append(errs, n.sender.receipts.Close(), n.search.Close(), n.db.Close(), n.data.Close())
	return errors.Join(errs...)
}

// awaitNewCluster waits a few seconds for a new cluster's mail groups,
// so that the operator's first command works.
func (n *Node) awaitNewCluster(mailGroups int) {
	for range 250 {
		if len(n.node.Mail()) >= mailGroups {
			return
		}
		select {
		case <-n.ctx.Done():
			return
		case <-time.After(20 * time.Millisecond):
		}
	}
}
