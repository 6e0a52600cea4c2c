package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/cmd/altmail/server/metrics"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/mailstore/upkeep"
)

// Start runs everything: the cluster port first, then the groups, then the services.
func (n *Node) Start() error {
	seed := n.local.Identity().Seed // only the first node of a new cluster has one
	if err := n.serveClusterPort(); err != nil {
		return err
	}
	greeted := n.greetMembers()
	if err := n.startMailGroups(); err != nil {
		return err
	}
	n.members.Start()
	n.runTask(n.bodies.Run)
	n.followMailChanges()
	n.followHangups()
	api := n.newAdminAPI()
	jobs := n.listJobs(api)
	n.startNodeJobs(jobs.node)

	// A node that was removed while it was down must not serve clients.
	<-greeted
	if n.local.Identity().Removed {
		return removedError(n.cfg)
	}
	n.web.HandleSecure(admin.RemotePath, api.Remote())
	n.web.HandleSecure(billing.WebhookPath, n.billing)
	if err := n.serveListeners(); err != nil {
		return err
	}
	n.startSender()
	if seed != nil {
		n.awaitNewCluster(int(seed.MailGroups))
	}
	if err := n.serveAdmin(api); err != nil {
		return err
	}
	n.startServiceJobs(jobs.service)
	return nil
}

// runTask runs a task in the background. Its context ends with the node, and Stop waits for it.
// Its panic ends the process. Work that repeats belongs in listJobs.
func (n *Node) runTask(task func(context.Context)) {
	n.bg.Go(func() { task(n.ctx) })
}

func (n *Node) serveClusterPort() error {
	l, err := transport.Listen(n.ctx, n.cfg.Cluster.Listen)
	if err != nil {
		return err
	}
	n.bg.Go(func() {
		err := n.port.Serve(l)
		if err != nil && !errors.Is(err, cluster.ErrStopped) {
			n.end(fmt.Errorf("cluster port: %w", err))
		}
	})
	return nil
}

// greetMembers greets the other members in the background, and closes the channel when it is done.
func (n *Node) greetMembers() <-chan struct{} {
	done := make(chan struct{})
	n.bg.Go(func() {
		defer close(done)
		n.members.Greet(n.ctx)
	})
	return done
}

func (n *Node) startMailGroups() error {
	if err := n.node.Start(); err != nil {
		return err
	}
	// All owners have replayed their records. The rest belong to groups that this node
	// does not host.
	return n.journal.Settle()
}

func (n *Node) newAdminAPI() *admin.Server {
	var listeners []string
	for _, l := range n.cfg.Listeners() {
		listeners = append(listeners, l.Addr)
	}
	growth := upkeep.NewGrowthAdvice(n.states, n.clock.now)
	return admin.New(admin.Config{
		Lookup:       n.lookup,
		Commit:       n.commit,
		Members:      n.members,
		Keys:         n.keys,
		Audit:        n.audit,
		Clients:      n.clients,
		Offload:      n.offload,
		Provision:    n.provision,
		Access:       n.access,
		Exporter:     n.exporter,
		Billing:      n.billing,
		Publisher:    n.publisher,
		Settings:     n.settings,
		Routes:       n.sender.routes,
		Sieve:        n.sender.sieve,
		Certificates: n.acme,
		Listeners:    listeners,
		Log:          n.log,
		Tokens:       token.Table{Lookup: n.lookup, Commit: n.commit},
		Upkeep:       n.upkeep,
		KeySource:    n.unlock.ChangeSource,
		MailLog:      n.mailLog,
		Queue:        n.sender.runner,
		Left:         func() { n.endRemoved(errLeft) },
		Metrics:      metrics.NewGatherer(n.reportMetrics),
		Live:         []admin.Probe{{Name: "process", Ask: func(context.Context) error { return nil }}},
		Ready:        n.readinessProbes(),
		Overview:     func(ctx context.Context) admin.Overview { return n.describeCluster(ctx, growth) },
	})
}

// awaitNewCluster waits a few seconds for a new cluster to work, so that the operator's first
// command does.
func (n *Node) awaitNewCluster(mailGroups int) {
	ctx, cancel := context.WithTimeout(n.ctx, 5*time.Second)
	defer cancel()
	for !n.isFounded(ctx, mailGroups) {
		if !cluster.Sleep(ctx, 20*time.Millisecond) {
			return
		}
	}
}

// isFounded reports whether the directory has its first rows, and all groups run and have a leader.
func (n *Node) isFounded(ctx context.Context, mailGroups int) bool {
	isSeeded := n.local.Identity().Seed == nil
	return isSeeded && len(n.node.Mail()) >= mailGroups && n.node.ProbeLeaders(ctx) == nil
}

// Stop ends everything in order: clients, leadership, membership, groups,
// stores. Each store is closed even when one before it fails to.
func (n *Node) Stop() error {
	n.end(nil)
	errs := []error{n.drain(context.Background())}
	n.handOver()
	n.members.Close()
	n.commit.Close()
	for _, s := range n.localServers {
		errs = append(errs, stopHTTP(s))
	}
	errs = append(errs, n.backup.Close(), n.node.Close())
	if err := n.port.Close(); !errors.Is(err, cluster.ErrStopped) {
		errs = append(errs, err)
	}
	errs = append(errs, n.bodies.Close(), n.journal.Close())
	errs = append(errs, n.awaitTasks())
	errs = append(errs, n.sender.receipts.Close(), n.search.Close(), n.db.Close(), n.data.Close())
	return errors.Join(errs...)
}

// handOver gives the other nodes a short time to take the leadership of this node's groups.
func (n *Node) handOver() {
	ctx, cancel := context.WithTimeout(context.Background(), handOverTime)
	defer cancel()
	n.node.HandOver(ctx)
}

// stopHTTP closes a server. It first waits for running calls, such as the one that made the node leave.
func stopHTTP(s *http.Server) error {
	ctx, cancel := context.WithTimeout(context.Background(), answerTime)
	defer cancel()
	if err := s.Shutdown(ctx); err != nil {
		return s.Close()
	}
	return nil
}

// awaitTasks waits for the background tasks, but not for ever.
func (n *Node) awaitTasks() error {
	done := make(chan struct{})
	go func() {
		n.bg.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-time.After(closeTime):
		return fmt.Errorf("still busy after %s", closeTime)
	}
}
