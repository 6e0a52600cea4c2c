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
	"runtime/debug"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/systemd"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/settings"
	"altmail.se/altmail/cmd/altmail/server/unlock"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin"
)

// Times of an orderly stop.
const (
	shareTime    = time.Second      // for the other nodes to get the latest logins
	drainTime    = 5 * time.Second  // for clients to receive the shutdown notice
	handOverTime = 3 * time.Second  // for others to take the leadership
	answerTime   = 2 * time.Second  // for the answers of the admin API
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
		key = unlock.WaitSource{Context: ctx, Config: cfg, Log: log, Removed: removedError(cfg)}
	}
	d, err := OpenData(cfg, key)
	if err != nil {
		return nil, err
	}
	if err := d.mayServe(); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	warnOfExposedKeys(cfg, log)
	running, end := context.WithCancelCause(context.WithoutCancel(ctx))
	n := &Node{
		ctx:      running,
		end:      end,
		cfg:      cfg,
		settings: settings.New(cfg),
		log:      log,
		clock:    new(clock),
		data:     d,
		ring:     d.Ring,
		local:    d.Local,
	}
	context.AfterFunc(ctx, func() { n.beginStop(context.Cause(ctx)) })
	if err := n.assemble(mailLog); err != nil {
		end(err)
		return nil, errors.Join(err, d.Close())
	}
	return n, nil
}

// beginStop ends the node at the operator's request. All its parts work until its clients have left.
func (n *Node) beginStop(cause error) {
	if n.isServing.Load() {
		n.releaseClients(n.ctx)
	}
	n.end(cause)
}

// warnOfExposedKeys logs the ways in which keys could be read from this host's disks.
func warnOfExposedKeys(cfg *config.Config, log *slog.Logger) {
	if cfg.Key.Source == config.SourceFile {
		same, err := keyring.SameDevice(cfg.Key.File, cfg.DataDir)
		if err == nil && same {
			log.Warn("the unlock key is on the same device as the data", "key", cfg.Key.File)
		}
	}
	swap, err := clearSwap(os.DirFS("/"))
	if err != nil {
		log.Info("could not determine whether swap is encrypted", "err", err)
	} else if len(swap) > 0 {
		log.Warn("keys in memory may be swapped to disk unencrypted: disable swap for the node, or encrypt it", "swap", swap)
	}
}

// Wait reports the started node as ready and blocks until the context of Open
// ends or the node cannot continue. It returns nil for an orderly end.
func (n *Node) Wait() error {
	n.isServing.Store(true)
	systemd.Notify("READY=1")
	n.log.Info("serving", "node", n.cfg.Name, "id", n.local.Identity().Node, "version", Release())
	<-n.ctx.Done()
	systemd.Notify("STOPPING=1")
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

// serveAdmin opens the operator's socket, the socket of altmail sendmail and the monitoring port.
func (n *Node) serveAdmin(api *admin.Server) error {
	socket, err := admin.Listen(n.cfg.AdminSocket())
	if err != nil {
		return err
	}
	n.serveHTTP(socket, admin.NewHTTPServer(n.clock.routes(api.API()), true))
	n.serveSendmail()
	if n.cfg.Admin.HTTP == "" {
		return nil
	}
	port, err := net.Listen("tcp", n.cfg.Admin.HTTP)
	if err != nil {
		return err
	}
	n.serveHTTP(port, admin.NewHTTPServer(api.Observe(), false))
	return nil
}

// serveHTTP serves a local listener until Stop.
func (n *Node) serveHTTP(l net.Listener, s *http.Server) {
	n.localServers = append(n.localServers, s)
	n.bg.Go(func() {
		if err := s.Serve(l); err != nil && !errors.Is(err, http.ErrServerClosed) {
			n.end(fmt.Errorf("serve admin API: %w", err))
		}
	})
}
