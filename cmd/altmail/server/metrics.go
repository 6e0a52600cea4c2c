package server

import (
	"time"

	"altmail.se/altmail/cmd/altmail/server/metrics"
)

// reportMetrics gives each part to one scrape of the metrics.
func (n *Node) reportMetrics(out metrics.Sink) {
	out.ReportVersion(Release())
	out.ReportMemory(n.measureCaches())
	out.ReportRaft(n.node)
	out.ReportCluster(n.members, n.node, n.port)
	out.ReportBodies(n.bodies)
	out.ReportBucket(n.offload)
	out.ReportUpkeep(n.upkeep, n.damage, n.audit)
	out.ReportJobs(&n.jobs)
	out.ReportState(n.journal.Stats(), n.db)
	out.ReportSearch(n.search)
	out.ReportBackups(n.backup, n.pulls, time.Duration(n.currentConfig().Provider.BackupWithin))
	out.ReportQueue(n.sender.runner)
	out.ReportLogins(n.auth, n.throttle, &n.loginCounts)
	out.ReportNames(n.acme, n.domains)
	out.ReportAuthentication(n.policy.checker.Load())
	out.ReportIntake(&n.ports, n.mx.Stats(), n.imap.AppendMemory(), n.commit, n.mailLog)
	out.ReportJunk(n.junk)
	out.ReportBilling(n.billing)
	out.ReportImports(n.imports)
	out.ReportAdmission("clients", n.gate)
	out.ReportAdmission("cluster", n.port.Gate())
	for _, l := range n.listeners {
		if l.metrics != nil {
			l.metrics(out)
		}
	}
}
