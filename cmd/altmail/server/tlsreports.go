package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/queue/domaintable"
	"altmail.se/altmail/frontend/queue/report"
	"altmail.se/altmail/frontend/queue/report/tlsrpt"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

// flushTime is how long a stopping node tries to store its counts for reports.
const flushTime = 4 * time.Second

// reportConfig connects a kind of daily report to the node.
func (n *Node) reportConfig(enabled func(*config.Config) bool) report.Config {
	return report.Config{
		Store:   domaintable.Store{Lookup: n.lookup, Commit: n.commit, Ring: n.ring},
		Log:     n.log,
		Cluster: n.local.Identity().Cluster,
		Leader:  func() bool { return enabled(n.currentConfig()) && n.leadsDirectory() },
		From:    n.reportFrom,
		Send:    n.sendReport,
		Now:     n.clusterTime,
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

// reportFrom returns the sender of reports and alerts.
func (n *Node) reportFrom() (string, error) { return provision.FindReportSender(n.ctx, n.lookup) }

// sendReport queues a report under the default postmaster's account. The null envelope
// sender spares the postmaster the bounces.
func (n *Node) sendReport(ctx context.Context, op cluster.OpID, from, to string, raw []byte) error {
	t, err := n.lookup.Postmaster()
	if err != nil {
		return err
	}
	domain := address.FindDomain(from)
	fields, err := n.sender.keys.Sign(domain, raw)
	if err != nil {
		return err
	}
	if fields == nil { // recipients ignore an unsigned report (RFC 8460 section 3)
		return fmt.Errorf("reports need a DKIM key for %s; see altmail domain dkim rotate", domain)
	}
	m, err := ingest.Message(slices.Concat(fields, raw))
	if err != nil {
		return err
	}
	e := mailstore.Envelope{
		Report:      true,
		TLSOptional: sign.Inspect(raw).TLSOptional,
		To:          []mailstore.Addressee{{Address: to}},
	}
	_, _, err = n.commit.Send(ctx, op, &m, n.sender.runner.Outgoing(t.Account, e), nil)
	return err
}
