package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/settings"
	"altmail.se/altmail/cmd/altmail/server/skipped"
	"altmail.se/altmail/cmd/altmail/server/unlock"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/backup/source"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/escrow"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/rekey"
)

// Node is a node with everything it runs. Its parts are grouped by the step of assemble that
// creates them.
type Node struct {
	ctx  context.Context
	end  context.CancelCauseFunc
	bg   sync.WaitGroup // the tasks that end with ctx
	jobs job.Runner
	// isServing is set once the node has started.
	isServing atomic.Bool
	// statusParts reads the parts of cluster status.
	statusParts admin.StatusParts

	// cfg is the file at the start. Use it only for the node's own settings; see currentConfig.
	cfg      *config.Config
	settings *settings.Manager
	log      *slog.Logger
	clock    *clock

	data  *Data
	ring  *keyring.Ring // data.Ring
	local *member.Local // data.Local

	stores
	replication
	mailAPI
	keyServices
	certificates
	logins
	sender sender
	spool  localSpool
	policy authentication
	junk   *junk.Filtering
	protocols
	rules
	maintenance

	// localServers serve the admin socket, the monitoring port and the socket of altmail sendmail.
	localServers []*http.Server
	// closers undo an assembly that has failed. They are called in reverse order.
	closers []func() error
}

// replication has the parts that connect the node to its cluster.
type replication struct {
	port    *transport.Transport
	locator *transport.Locator
	node    *node.Node
	brake   *skipped.Brake
	members *member.Manager
}

// mailAPI has the parts through which the frontends read and change mail.
type mailAPI struct {
	lookup  *lookup.Reader
	commit  *commit.Writer
	feed    *change.Feed
	offload *offload.Manager
	audit   *audit.Log
	trace   *trace.Recorder
}

// keyServices has the parts that manage keys, or hand out keys and backups.
type keyServices struct {
	keys   *rekey.Keeper
	unlock *unlock.Manager
	escrow *escrow.Server
	backup *source.Server
	pulls  *source.PullLog
}

// assemble opens the stores, and creates and connects all parts.
//
// A running group calls back into many parts, so no group starts before all parts exist. Until
// then the directory's state is not open: a part may keep it, but must not read it. For the same
// reason, a part gets the cluster's settings through settings.Manager.Follow.
func (n *Node) assemble(mailLog io.Writer) error {
	steps := []func() error{
		n.createPort,
		n.openStores,
		n.createGroups,
		n.createMailAPI,
		n.createMembership,
		n.connectSettings,
		n.createKeyServices,
		n.createDomains,
		n.createCertificates,
		func() error { return n.createLogins(mailLog) },
		n.createSessions,
		n.createIMAP,
		n.createSender,
		n.createPolicy,
		n.createJunkJudge,
		n.followJunkController,
		n.createListeners,
		n.createRules,
		n.createPublisher,
		n.createUserPage,
		n.createMaintenance,
		n.connectJobs,

		n.startDirectory,
		n.loadSettings,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return errors.Join(err, n.closeOpened())
		}
	}
	return nil
}

// closeOpened closes what assemble has opened. The groups come first, because they write to the
// stores.
func (n *Node) closeOpened() error {
	var errs []error
	for _, closePart := range slices.Backward(n.closers) {
		errs = append(errs, closePart())
	}
	return errors.Join(errs...)
}

// createMailAPI creates the read and write APIs, and the parts that are built directly on them.
func (n *Node) createMailAPI() error {
	dir := n.states.Directory()
	n.feed = change.New()
	n.offload = offload.New(offload.Config{
		Store:       n.bodies,
		Groups:      n.node,
		Directory:   dir,
		States:      n.states,
		Peers:       n.port,
		VerifyState: n.verifyState,
		EraseWithin: n.eraseWithin,
		Now:         time.Now,
		Log:         n.log,
	})
	n.lookup = lookup.New(lookup.Config{
		Groups:    n.node,
		Ring:      n.ring,
		Bodies:    n.offload,
		Search:    n.search,
		Directory: dir,
		States:    n.states,
		Stale:     func() bool { return n.currentConfig().StaleReads },
		TimeZone:  func() string { return n.currentConfig().Accounts.TimeZone },

		ProviderDomain: func() string { return n.currentConfig().Provider.Domain },
	})
	n.commit = commit.New(commit.Config{
		Groups:       n.node,
		Bodies:       n.offload,
		Lookup:       n.lookup,
		Ring:         n.ring,
		Directory:    dir,
		States:       n.states,
		Logger:       n.log,
		Now:          n.clock.now,
		SealedMemory: n.cfg.Limits.ScaleMemoryInFlight(),
		AccountLimit: n.bodies.AccountLimit,
		TraceFor:     func() time.Duration { return n.currentConfig().TraceFor() },
		NodeName:     n.cfg.Name,
		Admit:        n.brake.AdmitCommand,
	})
	n.offload.Connect(n.lookup, n.commit)
	n.trace = trace.New(trace.Config{
		Lookup: n.lookup,
		Commit: n.commit,
		Log:    n.log,
		Peers:  n.port,
		Groups: n.node,
	})
	n.audit = n.commit.NewAudit(audit.Config{
		Self:   n.port.Self(),
		Ring:   n.ring,
		Peers:  n.port,
		Groups: n.node,
	})
	return nil
}

// createMembership creates the part that admits, watches and removes members.
func (n *Node) createMembership() error {
	public, err := publicNames(n.cfg)
	if err != nil {
		return err
	}
	store := n.newMemberStore()
	n.members = member.New(member.Config{
		Self:       n.port.Self(),
		Version:    Release(),
		Level:      FeatureLevel,
		Local:      n.local,
		Address:    n.cfg.Cluster.AdvertiseAddr(),
		Site:       n.cfg.Cluster.Site,
		Store:      store,
		Host:       n.node,
		Peers:      n.port,
		Ring:       n.ring,
		Log:        n.log,
		Now:        n.clock.now,
		Levels:     members.Levels{Store: store, States: n.states},
		Conditions: n.listNodeConditions,
		Gauges:     &nodeGauges{n: n},
		Settings:   n.settings.Report,
		Public:     public,
		Removed:    func() { n.endRemoved(removedError(n.cfg)) },
		Cloned:     func() { n.end(exit.With(exit.NotAllowed, member.ErrClone)) },
		Trust:      n.auditJoin,
	})
	return nil
}

// newMemberStore returns a view of the members in the directory. It has no state of its own.
func (n *Node) newMemberStore() *members.Store {
	return members.New(n.node, n.states.Directory())
}

// auditJoin records that a node has joined, or was refused.
func (n *Node) auditJoin(ctx context.Context, name string, refused bool) error {
	e := audit.Event{Verb: "cluster join", Object: name}
	if refused {
		e.Outcome = audit.Failed
		e.Detail = "token of another node"
	}
	return n.audit.Limited(ctx, e)
}

// createKeyServices creates the managers of the root keys and the unlock key, and the servers for
// the guests of the cluster port.
func (n *Node) createKeyServices() error {
	id := n.local.Identity()
	ca, err := pki.ParseCACert(id.CA)
	if err != nil {
		return fmt.Errorf("read the cluster's CA: %w", err)
	}
	store := n.newMemberStore()
	n.unlock = &unlock.Manager{
		Config:  n.cfg,
		Ring:    n.ring,
		Local:   n.local,
		Members: store,
		Commit:  n.commit,
		Audit:   n.audit,
		Log:     n.log,
	}
	n.keys = rekey.New(rekey.Config{
		Self:    id.Node,
		Cluster: id.Cluster,
		Begun:   ca.NotBefore,
		Ring:    n.ring,
		Members: store,
		Peers:   n.port,
		Log:     n.log,
		Groups:  n.node,
		Local:   n.unlock.Describe,
	})
	n.pulls = &source.PullLog{Lookup: n.lookup, Commit: n.commit, Groups: n.node, Log: n.log}
	n.backup = n.newBackup(id, n.states.Directory())
	n.escrow = n.newEscrow()
	return nil
}
