package server

import (
	"context"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/pace"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore/upkeep"
)

// moreSpace names the lasting remedies for a disk that fills up.
const moreSpace = "use a larger disk or a bucket for old mail (altmail bucket attach, docs/capacity.md)"

// localProblems returns this node's problems outside its groups.
func (n *Node) localProblems() (out []condition.Condition) {
	out = slices.Concat(n.intakeWarnings(), n.sender.runner.ListNodeWarnings(), n.sender.relays.ListWarnings(), n.junk.ListWarnings(), n.audit.Floods())
	hasSpace, reads := n.bodies.Disk()
	if !reads {
		out = append(out, diskFailing.New("",
			"its disk fails reads; mail is read from other nodes. Check it (dmesg, altmail check) and replace it"))
	}
	if n.space.Waited() > 0 || n.bodies.Full() {
		out = append(out, condition.DiskFull.New("",
			"its disk is full; it refuses mail and continues by itself when there is space. Free some (df %s)", n.cfg.DataDir))
	} else if !hasSpace {
		out = append(out, condition.DiskNearlyFull.New("",
			"its disk is nearly full; it takes no new mail. Free some space (df %s), or "+moreSpace, n.cfg.DataDir))
	}
	return append(out, n.cert.ListProblems()...)
}

// listNodeConditions returns this node's conditions outside its groups. It runs for every report of
// the node, so each source must be cheap.
func (n *Node) listNodeConditions() []condition.Condition {
	return slices.Concat(
		n.localProblems(),
		n.settings.ListWarnings(),
		n.listCertificateWarnings(),
		n.unlock.ListKeyringWarnings(),
		n.gate.ListWarnings(),
		n.port.Gate().ListWarnings(),
		n.locator.ListWarnings(),
		n.throttle.ListWarnings(),
		n.throttle.Crowd.ListNotes(),
		n.trusted.ListNotes(),
		n.offload.ListNodeWarnings(),
		boundary.ListWarnings(),
		pace.ListNotes(),
		n.junk.ListClassifierConditions(),
		n.jobs.ListConditions(),
		n.imports.ListConditions(),
		n.brake.ListNodeWarnings(),
		n.upkeep.ListWarnings(),
		n.provision.Notifier.ListNodeWarnings(),
		n.billing.ListNodeWarnings(),
	)
}

// intakeWarnings returns the lines of cluster status about deferred mail.
func (n *Node) intakeWarnings() (out []condition.Condition) {
	out = slices.Concat(n.ports.ListWarnings(), n.sources.ListWarnings(), n.pop3.ListWarnings())
	if checker := n.policy.checker.Load(); checker != nil {
		out = append(out, checker.ListWarnings()...)
	}
	if n.mx.Stats().Memory.Short || n.imap.AppendMemory().Short {
		out = append(out, intakeMemoryShort.New("",
			"it defers some incoming messages for lack of memory; block the senders, or raise limits.memory_in_flight in its file and run systemctl restart altmail"))
	}
	low := slices.ContainsFunc(n.node.Mail(), func(g cluster.GroupID) bool { return n.bodies.AccountLimit(g) > 0 })
	_, refusedRecently := n.commit.ReserveRefusals()
	if low && refusedRecently {
		out = append(out, diskLow.New("",
			"disk space is low, so the largest accounts get no new mail; "+moreSpace+", or delete mail (altmail account list); recoverable mail needs altmail account deleted purge ACCOUNT"))
	}
	return out
}

// describeCluster returns the parts of cluster status that are the same on every node. It reads only
// this node's state.
func (n *Node) describeCluster(ctx context.Context, growth *upkeep.GrowthAdvice) admin.Overview {
	read := func(part string, list func() []condition.Condition) []condition.Condition {
		return n.statusParts.ReadPart(part, func() admin.Overview { return admin.Overview{Conditions: list()} }).Conditions
	}
	cfg := n.currentConfig()
	queue := n.statusParts.ReadPart("queue", func() admin.Overview {
		return admin.DescribeQueue(n.sender.runner.Stats(), cfg.Outbound.Smarthost)
	})
	backup := n.statusParts.ReadPart("backup", n.describeBackups)
	conditions := slices.Concat(
		queue.Conditions,
		read("logins", n.sessionLogins.ListWarnings),
		read("certificates", n.acme.ListWarnings),
		read("dns", n.domains.ListDNSWarnings),
		read("domains", n.domains.ListLocationNotes),
		read("dns-updates", n.publisher.ListConditions),
		backup.Conditions,
		read("bucket", n.offload.ListWarnings),
		read("groups", growth.ListWarnings),
		read("skips", n.brake.ListWarnings),
		read("erasures", func() []condition.Condition { return n.provision.Closures.SummarizeErasures(ctx) }),
		read("names", func() []condition.Condition { return n.provision.Addresses.ListHolderWarnings(ctx) }),
		read("group-addresses", n.provision.Addresses.ListGroupWarnings),
		read("billing", func() []condition.Condition { return n.billing.SummarizeBilling(ctx) }),
		junk.ListSetupNotes(cfg.Junk.Rspamd, cfg.Junk.RspamdController, cfg.Junk.Milters),
		read("contact", func() []condition.Condition { return n.courier.ListContactNotes(ctx, cfg.Provider.Contact) }),
	)
	return admin.Overview{Queue: queue.Queue, Backup: backup.Backup, Conditions: conditions}
}

// readinessProbes are the lines of /readyz.
func (n *Node) readinessProbes() []admin.Probe {
	return []admin.Probe{
		{Name: "leader", Ask: n.node.ProbeLeaders},
		{Name: "commit", Ask: n.node.ProbeCommits},
		{Name: "applied", Ask: n.node.ProbeApplied},
		{Name: "disk", Ask: n.probeDisk},
		{Name: "clients", Ask: n.probeClients},
	}
}

// probeClients fails while the node lets its clients go, so that a load balancer sends none.
func (n *Node) probeClients(context.Context) error {
	if n.conns.IsClosed() {
		return session.ErrShutdown
	}
	return nil
}

func (n *Node) probeDisk(context.Context) error {
	if n.bodies.Full() {
		return cluster.ErrDiskFull
	}
	for _, g := range n.node.Mail() {
		if !n.bodies.HasSpace(g) {
			return cluster.ErrNoSpace
		}
	}
	return nil
}
