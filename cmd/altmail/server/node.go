package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/admission"
	"altmail.se/altmail/cluster/boundary"
	"altmail.se/altmail/cluster/disk"
	"altmail.se/altmail/cluster/diskfull"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/settings"
	"altmail.se/altmail/cmd/altmail/server/skipped"
	"altmail.se/altmail/cmd/altmail/server/states"
	"altmail.se/altmail/cmd/altmail/server/unlock"
	"altmail.se/altmail/cmd/altmail/server/upkeep"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/acme"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/maillog"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/frontend/pop3"
	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/frontend/provision/access"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/frontend/web"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/backup/source"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/escrow"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/rekey"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state/machine"
)

// Node is a node with everything it runs.
type Node struct {
	ctx context.Context
	end context.CancelCauseFunc
	// cfg is the file at the start. Use it only for the node's own settings; see currentConfig.
	cfg      *config.Config
	settings *settings.Manager
	brake    *skipped.Brake
	log      *slog.Logger

	data    *Data
	ring    *keyring.Ring
	local   *member.Local
	space   *diskfull.Waiter
	db      *machine.DB
	journal *journal.Journal
	states  *states.Set
	bodies  *body.Store
	offload *offload.Manager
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
	// gate and throttle are shared by all frontends.
	gate      *admission.Gate
	throttle  *auth.Throttle
	cert      *acme.MailCert
	acme      *acme.Manager
	mailLog   *maillog.Log
	trace     *trace.Recorder
	listeners []listener
	mx, lmtp  *smtp.Server
	sender    sender
	policy    authentication
	junk      filtering
	imap      *imap.Server
	pop3      *pop3.Server
	logins    auth.LoginCounts
	access    *access.Service
	recorder  *access.Recorder
	web       *web.Server
	ports     session.Ports
	sources   smtp.Sources
	admin     []*http.Server
	clock     *clock
	damage    *upkeep.Damage

	// warnings return lines of cluster status about this node, and clusterWarnings those
	// about the whole cluster. Both lists are complete when wired is set.
	warnings, clusterWarnings []func() []string
	// onDirectory is called after each change of the directory, and must not block.
	onDirectory []func()

	provision *provision.Service
	domains   *domain.Service
	dnsCheck  *domain.Monitor

	bg sync.WaitGroup
	// wired is set once all fields above are. The directory group starts, and may call
	// back, before membership and the write and read APIs exist.
	wired atomic.Bool

	upkeep atomic.Pointer[upkeep.Runner] // set by Start, before the admin API is served
}

// errNotWired is returned on the cluster port until wired is set. Callers retry.
var errNotWired = fmt.Errorf("%w: the node is starting", cluster.ErrUnavailable)

// openNode opens the stores and connects the packages. Nothing runs until Start.
func openNode(ctx context.Context, end context.CancelCauseFunc, cfg *config.Config, ring *keyring.Ring, local *member.Local, log *slog.Logger, mailLog io.Writer) (_ *Node, err error) {
	n := &Node{ctx: ctx, end: end, cfg: cfg, settings: settings.New(cfg), log: log, ring: ring, local: local, feed: change.New(), clock: new(clock), states: states.New(), damage: upkeep.NewDamage(log)}
	die := upkeep.MarkDamage(cfg, exitFatally(log))
	id := local.Identity()
	n.brake, err = skipped.Open(cfg.DataDir, n.settings)
	if err != nil {
		return nil, err
	}

	n.space = diskfull.NewWaiter(ctx, log, die)
	files := n.space.Wrap(disk.System)
	n.db, err = upkeep.OpenState(files, cfg, ring, id, machine.Options{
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
	if n.journal, err = node.OpenJournal(files, cfg.DataDir, die, log); err != nil {
		return nil, err
	}
	opened = append(opened, n.journal.Close)
	if n.port, err = n.openPort(id); err != nil {
		return nil, err
	}
	eraseAfter, orphanAfter := bodyDeadlines(cfg)
	if err = n.openBodies(body.Options{
		Fatal: die, Live: n.states, Peers: n.port, Members: n.otherMembers, Logger: log,
		EraseAfter: eraseAfter, OrphanAfter: orphanAfter,
		Healed: n.damage.HandleHeal, VerifyState: n.verifyState,
	}); err != nil {
		return nil, err
	}
	opened = append(opened, n.bodies.Close, n.port.Close)
	if err = n.space.Retry(func() (err error) {
		n.search, err = search.Open(cryptfs.New(disk.System, ring.Files()), cfg.SearchDir(), search.Options{Text: fulltext.Version, Logger: log})
		return err
	}); err != nil {
		return nil, err
	}
	opened = append(opened, n.search.Close)
	if err = n.space.Retry(func() (err error) {
		n.sender.receipts, err = queue.OpenReceipts(filepath.Join(cfg.DataDir, "receipts"))
		return err
	}); err != nil {
		return nil, err
	}
	opened = append(opened, n.sender.receipts.Close)
	n.node = node.New(node.Config{
		Dir: cfg.DataDir, Local: local, Peers: n.port, Layer: n.port.RaftLayer,
		Space: n.space, Full: n.bodies.Full, Gate: n.bodies, Keys: ring.Logs(), Tuning: groupTuning(cfg), Journal: n.journal,
		Machine: n.openMachine, Forming: n.listFormingGroups, Started: n.onGroupStarted, Fatal: die, Alarm: n.damage.HandleAlarm,
		Drain: n.drain, Cut: n.port.Disconnect, Log: log, Wall: n.clock.now, Admit: n.brake.AdmitCommand,
	})
	opened = append(opened, n.node.Close)
	// The directory is opened first: everything else asks it.
	if err = n.node.EnsureGroup(cluster.Directory); err != nil {
		return nil, err
	}
	dir := n.states.Directory()
	n.offload = offload.New(offload.Config{
		Store: n.bodies, Groups: n.node, Directory: dir, Mail: n.states.Mail, Members: n.otherMembers, Peers: n.port, VerifyState: n.verifyState,
		EraseWithin: n.eraseWithin, Now: time.Now, ClusterTime: n.clusterTime, Log: log,
	})
	n.lookup = lookup.New(lookup.Config{
		Groups: n.node, Ring: ring, Bodies: n.offload, Search: n.search, Directory: dir, Mail: n.states.Mail, Stale: func() bool { return n.currentConfig().StaleReads },
	})
	n.commit = commit.New(commit.Config{
		Groups: n.node, Members: n.otherMembers, Bodies: n.offload, Lookup: n.lookup, Ring: ring,
		Directory: dir, Mail: n.states.Mail, Logger: log, Now: n.clock.now,
		SealedMemory: int64(cfg.Limits.MemoryInFlight), AccountLimit: n.bodies.AccountLimit,
		TraceFor: n.traceFor, NodeName: cfg.Name, Admit: n.brake.AdmitCommand,
	})
	n.offload.Connect(n.lookup, n.commit)
	n.trace = n.newRecorder()
	n.audit = n.commit.NewAudit(audit.Config{
		Self: id.Node, Ring: ring, Peers: n.port, Members: func() []cluster.NodeID { return n.otherMembers(cluster.Directory) },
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
		Degraded: n.localProblems, Warnings: n.localWarnings, Settings: n.settings.Report, Public: public,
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
	n.loadSettings()
	n.unlock = &unlock.Manager{Config: cfg, Ring: ring, Local: local, Members: store, Commit: n.commit, Audit: n.audit, Log: log}
	if n.keys, err = n.newKeeper(id, store); err != nil {
		return nil, err
	}
	if n.auth, err = auth.New(n.lookup, maxPasswordChecks(), n.commit.UpgradeCredential, log); err != nil {
		return nil, err
	}
	n.backup = n.newBackup(id, dir)
	n.escrow = n.newEscrow()
	if err = n.openFrontends(mailLog); err != nil {
		return nil, err
	}
	n.clients = session.NewCluster(session.ClusterConfig{
		Self: id.Node, Server: n.imap, Peers: n.port, Members: func() []cluster.NodeID { return n.otherMembers(cluster.Directory) },
	})
	n.domains = &domain.Service{
		Lookup: n.lookup, Commit: n.commit, NewDKIM: n.newDKIMPair, Resolver: n.freshResolver, Log: n.log,
		Provider: n.describeProvider, Certificates: n.acme.DescribeForDNS, StolenEpoch: n.findStolenEpoch,
	}
	n.provision = &provision.Service{
		Lookup: n.lookup, Commit: n.commit, Clients: n.clients, Domains: n.domains, Log: n.log, Audit: n.audit, Trace: n.trace,
	}
	n.connectAccountRules()
	n.dnsCheck = n.openDNSCheck()
	if err = n.openUserPage(); err != nil {
		return nil, err
	}
	n.clusterWarnings = append(n.clusterWarnings, n.backupWarnings, n.offload.ListWarnings, states.NewGrowthAdvice(n.states, n.clock.now).ListWarnings)
	n.warnings = append(n.warnings, n.offload.ListNodeWarnings, boundary.ListWarnings)
	n.clusterWarnings = append(n.clusterWarnings, n.brake.ListWarnings)
	n.warnings = append(n.warnings, n.brake.ListNodeWarnings)
	n.onDirectory = append(n.onDirectory, n.offload.Kick)
	n.wired.Store(true)
	return n, nil
}

// groupTuning derives the groups' settings from the configuration.
func groupTuning(cfg *config.Config) group.Tuning {
	keep := uint64(cfg.Store.LogEntries)
	return group.Tuning{
		EraseWithin: time.Duration(cfg.Store.EraseWithin),
		TrailingMax: keep, SnapshotThreshold: max(keep/10, 32),
		Upkeep: min(10*time.Second, time.Duration(cfg.Store.EraseWithin)/32),
	}
}

// bodyDeadlines derives EraseAfter and OrphanAfter of body.Options from the configuration.
func bodyDeadlines(cfg *config.Config) (erase, orphan time.Duration) {
	within := time.Duration(cfg.Store.EraseWithin)
	return within / 2, min(24*time.Hour, within/8)
}

// clusterTime returns the wall clock's time, unless that has jumped ahead of the
// directory's entry time (H21).
func (n *Node) clusterTime() time.Time {
	if r, ok := n.node.Replica(cluster.Directory); ok {
		return r.Now()
	}
	return n.clock.now()
}

// otherMembers lists the other members of a group.
func (n *Node) otherMembers(g cluster.GroupID) []cluster.NodeID {
	return slices.DeleteFunc(n.node.Members(g), func(id cluster.NodeID) bool { return id == n.port.Self() })
}

// listFormingGroups returns the groups that are being added. If the directory is unreadable,
// they count as ready; apply still gives them no account.
func (n *Node) listFormingGroups() []cluster.GroupID {
	groups, err := n.states.ListForming()
	if err != nil {
		n.log.Error("could not read the list of groups", "err", err)
	}
	return groups
}

// openMachine opens a group's state.
func (n *Node) openMachine(g cluster.GroupID, reset bool) (cluster.Machine, error) {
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
					n.reconcileBodies(e.Group)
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
				n.sender.runner.RoutesChanged()
				for _, notify := range n.onDirectory {
					notify()
				}
			}
		},
	})
}

// onGroupStarted is called when a group has started. Open has pinned the bodies of unapplied
// entries, so reconciling is safe.
func (n *Node) onGroupStarted(g cluster.Group) { n.reconcileBodies(g.ID()) }

// reconcileBodies compares a group's bodies with its state in the background and fetches the
// missing ones. The node is not complete until they have arrived.
func (n *Node) reconcileBodies(g cluster.GroupID) {
	n.bg.Go(func() {
		if err := n.bodies.Reconcile(n.ctx, g, n.states.Live(g)); err != nil && n.ctx.Err() == nil {
			n.log.Error("could not check for missing message bodies", "group", g, "err", err)
		}
	})
}

// verifyState recomputes a group's digest, and replaces a state that does not match.
func (n *Node) verifyState(ctx context.Context, g cluster.GroupID) error {
	_, err := n.node.ScrubState(ctx, g, nil)
	return err
}

// openBodies opens the body store. Its writes do not wait for space, because it can
// refuse a body; only its recovery does.
func (n *Node) openBodies(o body.Options) error {
	o.DiskUsage = func() (vfs.DiskUsage, error) {
		u, err := vfs.Default.GetDiskUsage(n.cfg.BodyDir())
		if n.space.Waited() > 0 {
			// The free bytes do not show a quota, a lack of inodes or another file system.
			u.AvailBytes = 0
		}
		return u, err
	}
	return n.space.Retry(func() (err error) {
		n.bodies, err = body.Open(disk.System, n.cfg.BodyDir(), n.journal, o)
		return err
	})
}

// newKeeper creates the manager of the root keys.
func (n *Node) newKeeper(id member.Identity, members *members.Store) (*rekey.Keeper, error) {
	ca, err := pki.ParseCACert(id.CA)
	if err != nil {
		return nil, err
	}
	return rekey.New(rekey.Config{
		Self: id.Node, Cluster: id.Cluster, Begun: ca.NotBefore, Ring: n.ring, Members: members, Peers: n.port, Log: n.log,
		Leads: n.leadsDirectory, Local: n.unlock.Describe,
	}), nil
}

func (n *Node) leadsDirectory() bool {
	g, ok := n.node.Group(cluster.Directory)
	return ok && g.IsLeader()
}
