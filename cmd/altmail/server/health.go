package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/boundary"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/alert"
)

// moreSpace names the lasting remedies for a disk that fills up.
const moreSpace = "use a larger disk or a bucket for old mail (altmail bucket attach, docs/capacity.md)"

// localProblems returns this node's problems outside its groups.
func (n *Node) localProblems() (out []string) {
	out = slices.Concat(n.intakeWarnings(), n.senderWarnings(), n.junkWarnings(), n.audit.Floods())
	hasSpace, reads := n.bodies.Disk()
	if !reads {
		out = append(out, "its disk fails reads; mail is read from other nodes. Check it (dmesg, altmail check) and replace it")
	}
	if n.space.Waited() > 0 || n.bodies.Full() {
		out = append(out, alert.DiskFull+"; it refuses mail and continues by itself when there is space. Free some (df "+n.cfg.DataDir+")")
	} else if !hasSpace {
		out = append(out, "its disk is nearly full; it takes no new mail. Free some space (df "+n.cfg.DataDir+"), or "+moreSpace)
	}
	if time.Now().After(n.cert.OwnLeaf().NotAfter) {
		out = append(out, "its certificate for mail clients has expired; renew tls.cert_file, then run systemctl reload altmail")
	}
	if why := n.cert.Failure(); why != "" {
		out = append(out, "it WILL NOT START AGAIN until its certificate is fixed: "+why+"; repair the files until altmail config check passes")
	}
	return out
}

// localWarnings returns this node's lines of cluster status that do not affect leadership.
func (n *Node) localWarnings() []string {
	return slices.Concat(
		n.settings.ListWarnings(),
		n.listCertificateWarnings(),
		n.listKeyringWarnings(),
		n.gate.ListWarnings(),
		n.port.Gate().ListWarnings(),
		n.throttle.ListWarnings(),
		n.offload.ListNodeWarnings(),
		boundary.ListWarnings(),
		n.brake.ListNodeWarnings(),
		n.upkeep.ListWarnings(),
	)
}

// intakeWarnings returns the lines of cluster status about deferred mail.
func (n *Node) intakeWarnings() (out []string) {
	out = slices.Concat(n.ports.ListWarnings(), n.sources.ListWarnings(), n.pop3.ListWarnings())
	if checker := n.policy.checker.Load(); checker != nil {
		out = append(out, checker.ListWarnings()...)
	}
	if n.mx.Stats().Memory.Short || n.imap.AppendMemory().Short {
		out = append(out, "it defers some incoming messages for lack of memory; block the senders, or raise limits.memory_in_flight in its file and run systemctl restart altmail")
	}
	low := slices.ContainsFunc(n.node.Mail(), func(g cluster.GroupID) bool { return n.bodies.AccountLimit(g) > 0 })
	_, refusedRecently := n.commit.ReserveRefusals()
	if low && refusedRecently {
		out = append(out, "disk space is low, so the largest accounts get no new mail; "+moreSpace+", or delete mail (altmail account list); recoverable mail needs altmail account deleted purge ACCOUNT")
	}
	return out
}

// readinessProbes are the lines of /readyz.
func (n *Node) readinessProbes() []admin.Probe {
	return []admin.Probe{
		{Name: "leader", Ask: n.probeLeaders},
		{Name: "commit", Ask: n.probeCommits},
		{Name: "applied", Ask: n.probeApplied},
		{Name: "disk", Ask: n.probeDisk},
	}
}

func (n *Node) probeLeaders(context.Context) error {
	for _, r := range n.node.ReadyReplicas() {
		if _, ok := r.Leader(); !ok {
			return fmt.Errorf("group %s has none", r.ID())
		}
	}
	return nil
}

func (n *Node) probeCommits(ctx context.Context) error {
	var groups errgroup.Group
	for _, r := range n.node.ReadyReplicas() {
		groups.Go(func() error {
			if err := r.CheckReady(ctx); err != nil {
				return fmt.Errorf("group %s: %w", r.ID(), err)
			}
			return nil
		})
	}
	return groups.Wait()
}

// maxUnapplied is how many committed entries of a group a ready node may still have to apply.
const maxUnapplied = 10_000

func (n *Node) probeApplied(context.Context) error {
	for _, r := range n.node.ReadyReplicas() {
		report := r.Report()
		if report.Commit > report.Applied+maxUnapplied {
			return fmt.Errorf("group %s is %d entries behind", r.ID(), report.Commit-report.Applied)
		}
		if report.Alarm != "" {
			return errors.New(report.Alarm)
		}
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
