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
	out = append(n.intakeWarnings(), n.senderWarnings()...)
	out = append(out, n.junkWarnings()...)
	out = append(out, n.audit.Floods()...)
	hasSpace, reads := n.bodies.Disk()
	if !reads {
		out = append(out, "its disk fails reads; mail is read from other nodes. Check it (dmesg, altmail check) and replace it")
	}
	if n.space.Waited() > 0 || n.bodies.Full() {
		out = append(out, alert.DiskFull+"; it refuses mail and continues by itself when there is space. Free some (df "+n.cfg.DataDir+")")
	} else if !hasSpace {
		out = append(out, "its disk is nearly full; it takes no new mail. Free some space (df "+n.cfg.DataDir+"), or "+moreSpace)
	}
	if time.Now().After(n.cert.Now.Load().Leaf.NotAfter) {
		out = append(out, "its certificate for mail clients has expired; renew tls.cert_file, then run systemctl reload altmail")
	}
	if why := n.cert.Failure.Load(); why != nil {
		out = append(out, "it WILL NOT START AGAIN until its certificate is fixed: "+*why+"; repair the files until altmail config check passes")
	}
	return out
}

// localWarnings returns this node's lines of cluster status that do not affect leadership.
func (n *Node) localWarnings() []string {
	return slices.Concat(
		n.settings.ListWarnings(),
		n.listCertificateWarnings(),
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
	if _, recent := n.commit.ReserveRefusals(); recent && low {
		out = append(out, "disk space is low, so the largest accounts get no new mail; "+moreSpace+", or delete mail (altmail account list); recoverable mail needs altmail account undelete ACCOUNT --purge")
	}
	return out
}

// readinessProbes are the lines of /readyz.
func (n *Node) readinessProbes() []admin.Probe {
	return []admin.Probe{
		{Name: "leader", Ask: func(context.Context) error {
			for _, r := range n.node.ReadyReplicas() {
				if _, ok := r.Leader(); !ok {
					return fmt.Errorf("group %s has none", r.ID())
				}
			}
			return nil
		}},
		{Name: "commit", Ask: func(ctx context.Context) error {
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
		}},
		{Name: "applied", Ask: func(context.Context) error {
			for _, r := range n.node.ReadyReplicas() {
				if rep := r.Report(); rep.Commit > rep.Applied+10000 {
					return fmt.Errorf("group %s is %d entries behind", r.ID(), rep.Commit-rep.Applied)
				} else if rep.Alarm != "" {
					return errors.New(rep.Alarm)
				}
			}
			return nil
		}},
		{Name: "disk", Ask: func(context.Context) error {
			if n.bodies.Full() {
				return cluster.ErrDiskFull
			}
			for _, g := range n.node.Mail() {
				if !n.bodies.HasSpace(g) {
					return cluster.ErrNoSpace
				}
			}
			return nil
		}},
	}
}
