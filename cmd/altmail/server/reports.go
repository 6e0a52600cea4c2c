package server

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/frontend/queue/report/tlsrpt"
	"altmail.se/altmail/frontend/queue/smtpclient"
)

// flushTime is how long a stopping node tries to store its counts for reports.
const flushTime = 4 * time.Second

// reportConfig connects a kind of daily report to the node.
func (n *Node) reportConfig(enabled func(*config.Config) bool) report.Config {
	outbox := report.Outbox{Lookup: n.lookup, Commit: n.commit, Keys: n.sender.keys, Queue: n.sender.runner}
	return report.Config{
		Store:   domaintable.Store{Lookup: n.lookup, Commit: n.commit, Ring: n.ring},
		Groups:  n.node,
		Log:     n.log,
		Cluster: n.local.Identity().Cluster,
		Leader:  func() bool { return enabled(n.currentConfig()) && n.leadsDirectory() },
		Send:    outbox.SendReport,
	}
}

func (n *Node) newReporter(client smtpclient.Config) *tlsrpt.Reporter {
	return tlsrpt.New(tlsrpt.Config{
		Config:    n.reportConfig(func(cfg *config.Config) bool { return cfg.Outbound.TLSReports }),
		DNS:       client.Resolver,
		Roots:     client.Roots,
		Forbidden: n.isForbidden,
	})
}

// flushReports stores the counts of a node that stops sending.
func (n *Node) flushReports() {
	ctx, cancel := context.WithTimeout(context.Background(), flushTime)
	defer cancel()
	err := errors.Join(n.sender.reports.Flush(ctx), n.policy.reports.Flush(ctx))
	if err != nil {
		n.log.Info("reports will omit this node's last counts", "err", err)
	}
}
