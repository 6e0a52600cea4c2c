package server

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/pace"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore"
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
		return n.statusParts.readPart(part, func() admin.Overview { return admin.Overview{Conditions: list()} }).Conditions
	}
	queue := n.statusParts.readPart("queue", n.describeQueue)
	backup := n.statusParts.readPart("backup", n.describeBackups)
	cfg := n.currentConfig()
	conditions := slices.Concat(
		queue.Conditions,
		read("logins", n.listLoginConditions),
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

// describeQueue returns the part of cluster status about the outbound queue.
func (n *Node) describeQueue() admin.Overview {
	queued := n.sender.runner.Stats()
	waiting := queued.Held[mailstore.NotHeld]
	return admin.Overview{
		Queue: &adminpb.QueueSummary{
			Waiting:       uint32(waiting),
			Held:          uint32(queued.Entries - waiting),
			OldestSeconds: uint32(queued.Oldest.Seconds()),
		},
		Conditions: queued.ListProblems(n.currentConfig().Outbound.Smarthost),
	}
}

// statusPartLimit is how long cluster status waits for one of its parts.
const statusPartLimit = 20 * time.Second

// statusParts keeps a panic or a hang in one part of the status from the others. All nodes have the same
// data, so such a bug would otherwise stop the status and the alerts on all of them.
type statusParts struct {
	// overdue has, by part, a channel that is closed when its last overdue call has returned.
	overdue sync.Map
}

// readPart returns the result of describe, or a warning if that panics or hangs. A part is not called
// again while it hangs.
func (p *statusParts) readPart(part string, describe func() admin.Overview) admin.Overview {
	warn := func(format string) admin.Overview {
		return admin.Overview{Conditions: []condition.Condition{condition.Unreadable.New(part, format, part)}}
	}
	const hangs = "a part of the status (%s) does not answer; if that lasts, check the disk with dmesg, and run systemctl restart altmail"
	if last, ok := p.overdue.Load(part); ok {
		select {
		case <-last.(chan struct{}):
		default:
			return warn(hangs)
		}
	}

	var out admin.Overview
	done := make(chan struct{})
	go func() {
		defer close(done)
		if boundary.Contain(boundary.Job, func() { out = describe() }) {
			out = warn("a bug hides a part of the status (%s); report it with the output of journalctl -u altmail -g panic")
		}
	}()
	select {
	case <-done:
		return out
	case <-time.After(statusPartLimit):
		p.overdue.Store(part, done)
		return warn(hangs)
	}
}

// listLoginConditions returns a warning while logins are closed.
func (n *Node) listLoginConditions() []condition.Condition {
	err := n.lookup.CheckLoginsOpen()
	if errors.Is(err, mailstore.ErrLoginsClosed) {
		return []condition.Condition{loginsClosed.New("", "logins are closed since a restore or recovery, so no user can read or send mail; "+
			"repeat the changes that it has undone, then run: altmail cluster open")}
	}
	if err != nil {
		return []condition.Condition{condition.Unreadable.New("logins",
			"could not read whether logins are open: %v; run: altmail check", err)}
	}
	return nil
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
