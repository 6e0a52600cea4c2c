package server

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/diskfull"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/states"
	"altmail.se/altmail/cmd/altmail/server/unlock"
	"altmail.se/altmail/cmd/altmail/server/upkeep"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/maillog"
	"altmail.se/altmail/frontend/managesieve"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/backup/source"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/escrow"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/rekey"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state/machine"
)

// Node is a node with everything it runs.
type Node struct {
	ctx context.Context
	end context.CancelCauseFunc
	cfg *config.Config
	log *slog.Logger

	data    *Data
	ring    *keyring.Ring
	local   *member.Local
	space   *diskfull.Waiter
	db      *machine.DB
	journal *journal.Journal
	states  *states.Set
	bodies  *body.Store
	search  *search.Index
	port    *transport.Transport
	node    *node.Node
	lookup  *lookup.Reader
	commit  *commit.Writer
	audit   *audit.Log
	feed    *change.Feed
	members *member.Manager
	keys    *rekey.Keeper
	auth    *auth.Authenticator
	backup  *source.Server
	escrow  *escrow.Server
	unlock  *unlock.Manager
	clients *session.Cluster
	// throttle is shared by all frontends.
	throttle *auth.Throttle
	cert     *mailCert
	mailLog  *maillog.Log
	smtp     []*smtp.Server
	sender   sender
	policy   authentication
	junk     filtering
	imap     *imap.Server
	sieve    *managesieve.Server
	logins   auth.LoginCounts
	ports    mailPorts
	sources  sources
	admin    []*http.Server
	clock    *clock

	damage *upkeep.Damage
	upkeep *upkeep.Runner

	bg sync.WaitGroup
	// wired is set once all fields above are. The directory group starts, and may call
	// back, before membership and the write and read APIs exist.
	wired atomic.Bool
}

// errNotWired is returned on the cluster port until wired is set. Callers retry.
var errNotWired = fmt.Errorf("%w: the node is starting", cluster.ErrUnavailable)

// openNode opens the stores and connects the packages. Nothing runs until Start.
func openNode(ctx context.Context, end context.CancelCauseFunc, cfg *config.Config, ring *keyring.Ring, local *member.Local, log *slog.Logger, mailLog io.Writer) (_ *Node, err error) {
	n := &Node{ctx: ctx, end: end, cfg: cfg, log: log, ring: ring, local: local, feed: change.New(), clock: new(clock), states: states.New(), damage: upkeep.NewDamage(log)}
	die := upkeep.MarkDamage(cfg, fatal(log))
	id := local.Identity()

	n.space = diskfull.NewWaiter(ctx, log, die)
	disk := n.space.Wrap(vfs.Default)
	n.db, err = upkeep.OpenState(disk, cfg, ring, id, machine.Options{
		CacheBytes: int64(cfg.Store.Cache), Logger: log, Fatal: die,
	}, func() { n.damage.Add(group.AlarmDamaged, cluster.Directory) })
	if err != nil {
		return nil, err
	}
	// On failure, close in the same order as Stop, because the groups write to the
	// stores below them.
	var opened []func() error
	defer func() {
		if err == nil {
			return
		}
		for _, f := range slices.Backward(opened) {
			err = errors.Join(err, f())
		}
	}()
	opened = append(opened, n.db.Close)
	if n.journal, err = node.OpenJournal(disk, cfg.DataDir, die, log); err != nil {
		return nil, err
	}
	opened = append(opened, n.journal.Close)
	if n.port, err = n.openPort(id); err != nil {
		return nil, err
	}
	erase := time.Duration(cfg.Store.EraseWithin)
	if err = n.openBodies(body.Options{
		Fatal: die, Live: n.states, Peers: n.port, Members: n.others, Logger: log,
		EraseAfter: erase / 2, OrphanAfter: min(24*time.Hour, erase/8), Journal: n.journal, LogInJournal: true,
		Healed: n.damage.HandleHeal, VerifyState: n.verifyState,
	}); err != nil {
		return nil, err
	}
	opened = append(opened, n.bodies.Close, n.port.Close)
	if err = n.space.Retry(func() (err error) {
		n.search, err = search.Open(cryptfs.New(vfs.Default, ring.Files()), cfg.SearchDir(), search.Options{Text: fulltext.Version, Logger: log})
		return err
	}); err != nil {
		return nil, err
	}
	opened = append(opened, n.search.Close)
	n.node = node.New(node.Config{
		Dir: cfg.DataDir, Local: local, Peers: n.port, Layer: n.port.RaftLayer,
		Space: n.space, Full: n.bodies.Full, Gate: n.bodies, Keys: ring.Logs(), Tuning: tuning(cfg), Journal: n.journal,
		Machine: n.machine, Started: n.started, Fatal: die, Alarm: n.damage.HandleAlarm,
		Drain: n.drain, Cut: n.port.Disconnect, Log: log, Wall: n.clock.now,
	})
	opened = append(opened, n.node.Close)
	// The directory is opened first: everything else asks it.
	if err = n.node.EnsureGroup(cluster.Directory); err != nil {
		return nil, err
	}
	dir := n.states.Directory()
	n.lookup = lookup.New(lookup.Config{
		Groups: n.node, Ring: ring, Bodies: n.bodies, Search: n.search, Directory: dir, Mail: n.states.Mail, Stale: cfg.StaleReads,
	})
	n.commit = commit.New(commit.Config{
		Groups: n.node, Members: n.others, Bodies: n.bodies, Lookup: n.lookup, Ring: ring,
		Directory: dir, Mail: n.states.Mail, Logger: log, Now: n.clock.now,
		SealedMemory: int64(cfg.Limits.MemoryInFlight), AccountLimit: n.bodies.AccountLimit,
	})
	n.audit = n.commit.NewAudit(audit.Config{
		Self: id.Node, Ring: ring, Peers: n.port, Members: func() []cluster.NodeID { return n.others(cluster.Directory) },
	})
	store := members.New(n.node, dir)
	public, err := publicNames(cfg)
	if err != nil {
		return nil, err
	}
	n.members = member.New(member.Config{
		Self: id.Node, Version: Release(), Level: FeatureLevel, Local: local, Address: cfg.Cluster.AdvertiseAddr(),
		Store: store, Host: n.node, Peers: n.port, Ring: ring, Log: log, Now: n.clock.now,
		Levels:   members.Levels{Store: store, Mail: n.states.Mail},
		Degraded: n.degraded, Public: public,
		Removed: func() { n.endRemoved(removedError(cfg)) },
		Cloned:  func() { end(exit.With(exit.NotAllowed, member.ErrClone)) },
		Trust: func(ctx context.Context, name string, refused bool) error {
			e := audit.Event{Verb: "cluster join", Object: name}
			if refused {
				e.Outcome, e.Detail = audit.Failed, "token of another node"
			}
			return n.audit.Limited(ctx, e)
		},
	})
	n.unlock = &unlock.Manager{Config: cfg, Ring: ring, Local: local, Members: store, Commit: n.commit, Audit: n.audit, Log: log}
	if n.keys, err = n.newKeeper(id, store); err != nil {
		return nil, err
	}
	if n.auth, err = auth.New(n.lookup, cores(), n.commit.UpgradeCredential, log); err != nil {
		return nil, err
	}
	n.backup = n.newBackup(id, dir)
	n.escrow = n.newEscrow()
	if err = n.frontends(mailLog); err != nil {
		return nil, err
	}
	n.clients = session.NewCluster(session.ClusterConfig{
		Self: id.Node, Server: n.imap, Peers: n.port, Members: func() []cluster.NodeID { return n.others(cluster.Directory) },
	})
	n.wired.Store(true)
	return n, nil
}

// tuning derives the groups' settings from the configuration.
func tuning(cfg *config.Config) group.Tuning {
	keep := uint64(cfg.Store.LogEntries)
	return group.Tuning{
		EraseWithin: time.Duration(cfg.Store.EraseWithin),
		TrailingMax: keep, SnapshotThreshold: max(keep/10, 32),
		Upkeep: min(10*time.Second, time.Duration(cfg.Store.EraseWithin)/32),
	}
}

// openPort makes the port between nodes.
func (n *Node) openPort(id member.Identity) (*transport.Transport, error) {
	ca, err := pki.ParseCACert(id.CA)
	if err != nil {
		return nil, err
	}
	return transport.New(transport.Config{
		Self: id.Node, ClusterID: id.Cluster, Log: n.log,
		Certificate: func() (*tls.Certificate, error) {
			keyDER, cert, ok := n.ring.Identity()
			if !ok {
				return nil, errors.New("the node has no certificate")
			}
			key, err := x509.ParsePKCS8PrivateKey(keyDER)
			if err != nil {
				return nil, err
			}
			chain, err := n.succession()
			return &tls.Certificate{Certificate: append([][]byte{cert, id.CA}, chain...), PrivateKey: key}, err
		},
		CAs:      func() []*x509.Certificate { return []*x509.Certificate{ca} },
		Resolver: resolver{n},
		Admit: func(node cluster.NodeID, spki []byte) error {
			if !n.wired.Load() {
				return errNotWired
			}
			return n.members.Admit(node, spki)
		},
		Join: n.serveJoin, Guests: []*transport.Guest{n.backupGuest(), n.escrowGuest()}, Superseded: n.superseded,
	})
}

// succession returns the proofs that this incarnation of the cluster took over
// from others, for their nodes to see.
func (n *Node) succession() (proofs [][]byte, err error) {
	if !n.wired.Load() {
		return nil, nil
	}
	b, err := n.lookup.Setting(members.SettingSuccession)
	if err != nil {
		return nil, err
	}
	certs, err := x509.ParseCertificates(b)
	for _, c := range certs {
		proofs = append(proofs, c.Raw)
	}
	return proofs, err
}

// superseded ends the node because a later incarnation has taken over. It acts at
// once, because any change that the node still acknowledged would be lost.
func (n *Node) superseded(by string) {
	if err := n.local.Update(func(i *member.Identity) { i.Superseded = by }); err != nil {
		n.log.Error("could not record that another cluster has taken over", "err", err)
	}
	n.log.Error("another incarnation of this cluster has taken over: this node stops; wipe it and join again", "cluster", by)
	os.Exit(exit.NotAllowed)
}

// resolver finds members' addresses; membership is wired after the port.
type resolver struct{ n *Node }

func (r resolver) Addr(id cluster.NodeID) (string, error) {
	if !r.n.wired.Load() {
		return "", errNotWired
	}
	return r.n.members.Addr(id)
}

// clusterTime returns the wall clock's time, unless that has jumped ahead of the
// directory's entry time (H21).
func (n *Node) clusterTime() time.Time {
	if r, ok := n.node.Replica(cluster.Directory); ok {
		return r.Now()
	}
	return n.clock.now()
}

// others lists the other members of a group.
func (n *Node) others(g cluster.GroupID) []cluster.NodeID {
	return slices.DeleteFunc(n.node.Members(g), func(id cluster.NodeID) bool { return id == n.port.Self() })
}

// machine opens a group's state.
func (n *Node) machine(g cluster.GroupID, reset bool) (cluster.Machine, error) {
	if reset {
		if err := n.db.Drop(g); err != nil {
			return nil, err
		}
	}
	return n.states.Open(n.db, g, states.Hooks{
		Events: func(evs []mailstore.Event) {
			for _, e := range evs {
				// A state was installed. Drop data cached from the old one before readers look
				// for changes.
				if e.Reset && n.wired.Load() {
					n.lookup.Reset()
					n.sender.runner.Reset(e.Group)
				}
			}
			n.feed.Publish(evs)
			for _, e := range evs {
				if e.Reset { // which of its bodies are here?
					n.reconcile(e.Group)
				}
			}
		},
		Dead: func(g cluster.GroupID, index uint64, ids []cluster.BodyID) {
			n.bodies.Dead(g, index, ids...)
		},
		Queue: func(g cluster.GroupID, changed []mailstore.Schedule) {
			if n.wired.Load() { // the runner reads the whole queue when it starts
				n.sender.runner.Changed(g, changed)
			}
		},
		Directory: func() {
			if n.wired.Load() {
				n.members.Kick()
				n.keys.Kick()
			}
		},
	})
}

// started is called when a group has started. Open has pinned the bodies of unapplied
// entries, so reconciling is safe.
func (n *Node) started(g cluster.Group) { n.reconcile(g.ID()) }

// reconcile compares a group's bodies with its state in the background and fetches the
// missing ones. The node is not whole until they have arrived.
func (n *Node) reconcile(g cluster.GroupID) {
	n.bg.Go(func() {
		if err := n.bodies.Reconcile(n.ctx, g, n.states.Live(g)); err != nil && n.ctx.Err() == nil {
			n.log.Error("could not check for missing message bodies", "group", g, "err", err)
		}
	})
}

// frontends makes the servers of the mail protocols.
func (n *Node) frontends(mailLog io.Writer) error {
	var err error
	if n.cert, err = newMailCert(func() (*tls.Certificate, error) { return mailCertificate(n.cfg, n.ring) }, n.log); err != nil {
		return err
	}
	tlsConfig := n.cert.config()
	index, ok := n.ring.IndexKey()
	if !ok {
		return errors.New("the keyring has no index key")
	}
	n.mailLog = maillog.New(mailLog, maillog.Addresses(n.cfg.Log.Addresses), index[:])
	saslOptions := &sasl.Options{Auth: n.auth, FakeSecret: sha256.Sum256(append([]byte("altmail unknown logins"), index[:]...))}
	n.throttle = auth.NewSharedThrottle(index[:], n.port, func() []cluster.NodeID { return n.others(cluster.Directory) })
	memory := membudget.NewBudget(int64(n.cfg.Limits.MemoryInFlight), n.log.With("service", "smtp"))
	n.imap = imap.New(imap.Config{
		Lookup: n.lookup, Commit: n.commit, Feed: n.feed, Auth: n.auth, Confirm: n.auth.Confirm, FakeSecret: saslOptions.FakeSecret,
		Certificate: n.cert.leaf, Throttle: n.throttle, MailLog: n.mailLog,
		TLS: tlsConfig, AllowPlaintext: n.cfg.Limits.AllowPlaintext, StaleReads: n.cfg.StaleReads, Logger: n.log,
		SharingDomains: n.cfg.Limits.SharingDomains,
		Limits: imap.Limits{
			StillHere:             time.Duration(n.cfg.KeepAlive.StillHere),
			ConnectionsPerAccount: n.cfg.Limits.SessionsPerAccount, ConnectionsPerIP: n.cfg.Limits.ConnectionsPerIP,
			MessagesPerCommand: n.cfg.Limits.MessagesPerCommand, MessageSize: int64(n.cfg.Limits.MessageSize),
			AppendMemory: int64(n.cfg.Limits.MemoryInFlight),
		},
	})
	outbound, err := n.openSender()
	if err != nil {
		return err
	}
	n.smtp = nil
	for _, r := range []struct {
		role     smtp.Role
		implicit bool
	}{{smtp.MX, false}, {smtp.Submission, false}, {smtp.Submission, true}, {smtp.LMTP, false}} {
		c := smtp.Config{
			Role: r.role, Implicit: r.implicit, Hostname: n.cfg.Host(), Directory: smtp.NewDirectory(n.lookup, n.cfg.Host(), n.lookup.HasDomain), Deliverer: n.commit,
			Log: n.log, TLS: tlsConfig, Memory: memory, InsecureAuth: n.cfg.Limits.AllowPlaintext,
			MaxMessage: int64(n.cfg.Limits.MessageSize), MaxRecipients: n.cfg.Limits.Recipients,
			MaxConns: 20000, MaxConnsPerIP: n.cfg.Limits.ConnectionsPerIP,
			MailLog: n.mailLog, ServiceName: n.cfg.ServiceName(), Outbound: outbound, Sieve: n.sender.sieve, Fair: n.imap.Fair,
			Reserve: n.commit.CheckReserve, LocalDomain: n.lookup.LocalDomain, MemberHost: n.memberHost(),
		}
		if r.role == smtp.MX {
			if c.Rates, err = n.inboundRates(); err != nil {
				return err
			}
			if err := errors.Join(n.openPolicy(&c), n.openJunk(&c, index[:])); err != nil {
				return err
			}
		}
		if r.role == smtp.Submission {
			c.Auth, c.Holds, c.Throttle, c.Logins = saslOptions, n.auth.Holds, n.throttle, &n.logins
		}
		if r.role == smtp.LMTP {
			c.TLS = nil
		}
		s, err := smtp.New(c)
		if err != nil {
			return err
		}
		n.smtp = append(n.smtp, s)
	}
	n.imap.Logins.Counts = &n.logins
	return nil
}

// Start runs everything: the port first, then the groups, then the services.
func (n *Node) Start() error {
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
	n.bg.Go(n.renewals)
	n.bg.Go(func() {
		// A renewal tool may send SIGHUP to reload the certificate. Unhandled, the signal
		// would end the node.
		hup := make(chan os.Signal, 1)
		signal.Notify(hup, syscall.SIGHUP)
		defer signal.Stop(hup)
		n.cert.follow(n.ctx, hup)
	})
	n.bg.Go(func() { n.unlock.RefreshReceipt(n.ctx) })
	n.bg.Go(func() { n.keys.Run(n.ctx) })
	n.startJunk()
	n.upkeep = &upkeep.Runner{
		Config: n.cfg, Ring: n.ring, Node: n.node, States: n.states, DB: n.db, Journal: n.journal, Bodies: n.bodies,
		Search: n.search, Indexer: n.startIndexer(), Mail: n.lookup.Indexed(fulltext.Extract),
		Audit: n.audit, Damage: n.damage, Log: n.log, Now: n.clock.now,
	}
	n.bg.Go(func() { n.upkeep.Run(n.ctx) })

	var services []service
	for i, addrs := range [][]string{n.cfg.SMTP.Listen, n.cfg.Submission.Listen, n.cfg.Submissions.Listen, n.cfg.LMTP.Listen} {
		for _, a := range addrs {
			services = append(services, service{smtpListeners[i], a, n.smtp[i].Serve})
		}
	}
	for _, a := range n.cfg.IMAP.Listen {
		services = append(services, service{"imap", a, n.serveIMAP(false)})
	}
	for _, a := range n.cfg.IMAPS.Listen {
		services = append(services, service{"imaps", a, n.serveIMAP(true)})
	}
	services = append(services, n.manageSieve()...)
	<-greeted
	if n.local.Identity().Removed {
		return removedError(n.cfg)
	}
	if err := n.listen(services); err != nil {
		return err
	}
	n.startSender()
	var listeners []string
	for _, l := range n.cfg.Listeners() {
		listeners = append(listeners, l.Addr)
	}
	return n.serveAdmin(n.cfg, admin.New(admin.Config{
		Lookup: n.lookup, Commit: n.commit, Members: n.members, Keys: n.keys, Audit: n.audit, Check: n.upkeep.Check, KeySource: n.unlock.ChangeSource, Clients: n.clients,
		Left: func() { n.endRemoved(errLeft) }, Metrics: n.metrics(), Pseudonym: n.mailLog.Pseudonym, Log: n.log,
		Live:  []admin.Probe{{Name: "process", Ask: func(context.Context) error { return nil }}},
		Ready: n.probes(), Problems: n.queueProblems, MinNodes: n.cfg.Cluster.MinNodes, Listeners: listeners,
		Sieve: n.sender.sieve, NewDKIM: sign.NewPair, Resolver: n.freshResolver, Bounce: n.bounce,
	}))
}

func (n *Node) serveIMAP(implicit bool) func(net.Listener) error {
	return func(l net.Listener) error { return n.imap.Serve(l, implicit) }
}

// drain says goodbye to clients and takes no new ones.
func (n *Node) drain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	var wg sync.WaitGroup
	for _, s := range n.smtp {
		wg.Go(func() {
			if err := s.Shutdown(ctx); err != nil {
				n.log.Info("smtp clients were cut off", "err", err)
			}
		})
	}
	if n.imap != nil {
		wg.Go(func() {
			if err := n.imap.Shutdown(ctx); err != nil {
				n.log.Info("imap clients were cut off", "err", err)
			}
		})
	}
	wg.Wait()
	n.sender.stop()
	n.mailLog.Flush()
	return nil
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
	errs = append(errs, wait(closeTime, n.bg.Wait))
	errs = append(errs, n.search.Close(), n.db.Close(), n.data.Close())
	return errors.Join(errs...)
}

// verifyState recomputes a group's digest, and replaces a state that does not match.
func (n *Node) verifyState(ctx context.Context, g cluster.GroupID) error {
	_, err := n.node.ScrubState(ctx, g, nil)
	return err
}
