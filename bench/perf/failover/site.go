package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/cluster"
)

const (
	directoryGroup = 0
	mailGroup      = 1
	// settleTime is how long a new cluster may take to move the mail group to its preferred node.
	settleTime = 15 * time.Second
	// stepTime limits each wait before and after a measurement.
	stepTime = 3 * time.Minute
)

// Setting describes the clusters that are measured.
type Setting struct {
	Bin  string  // the altmail program
	RTT  lab.RTT // between the nodes; it must not be empty
	Logs string  // if not empty, the directory that receives the nodes' logs

	realDisks bool // saves the CPU time of simulated disks
}

// site is a cluster of three nodes in a simulated network.
type site struct{ *lab.Cluster }

// runOnCluster calls work with a new cluster, and then removes that. name appears in errors and in
// the names of the logs.
func (o Setting) runOnCluster(ctx context.Context, name string, accounts int, work func(*site) error) error {
	launch := lab.Launch{
		Bin:          o.Bin,
		Nodes:        3,
		Accounts:     accounts,
		MailGroups:   1,
		Disks:        !o.realDisks,
		DefaultCache: true,
		// Otherwise the nodes report the missing Internet while an alert is queued.
		Settings: func(string) string { return "[outbound]\nloopback_only = true\n" },
	}
	err := launch.RunInScratch(ctx, o.startCluster, func(c *lab.Cluster) error {
		s := &site{c}
		return errors.Join(work(s), s.saveLogs(o.Logs, name))
	})
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// startCluster starts a launch in a new network, with the distances of the setting.
func (o Setting) startCluster(l lab.Launch, ctx context.Context) (_ *lab.Cluster, err error) {
	l.CertFile, l.KeyFile, err = lab.WriteSelfSigned(l.Dir, "*.altmail.example")
	if err != nil {
		return nil, err
	}
	l.Network, err = lan.Open(rand.Uint64(), slog.Default())
	if err != nil {
		return nil, err
	}
	l.Network.UseEthernetMTU()
	ctx, cancel := context.WithTimeout(ctx, stepTime+time.Duration(l.Accounts)*time.Second)
	defer cancel()
	c, err := l.Start(ctx)
	if err != nil {
		return nil, err
	}
	for i, from := range c.Nodes {
		for j, to := range c.Nodes {
			c.Net.Set(from.Host, to.Host, lan.Rule{Delay: o.RTT.Between(i, j) / 2})
		}
	}
	return c, nil
}

// setDistance sets the round trip time between two hosts.
func (s *site) setDistance(a, b *lan.Host, rtt time.Duration) {
	s.Net.Set(a, b, lan.Rule{Delay: rtt / 2})
	s.Net.Set(b, a, lan.Rule{Delay: rtt / 2})
}

// saveLogs copies the nodes' logs into dir, unless that is empty.
func (s *site) saveLogs(dir, name string) error {
	if dir == "" {
		return nil
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for _, n := range s.Nodes {
		path := filepath.Join(dir, name+"-"+n.Name+".log")
		if err := os.WriteFile(path, []byte(n.Log(maxLogLines)+"\n"), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// maxLogLines limits what is read of a node's log, which excludes the mail log.
const maxLogLines = 1_000_000

func (s *site) listOthers(n *lab.Node) []*lab.Node {
	return slices.DeleteFunc(slices.Clone(s.Nodes), func(other *lab.Node) bool { return other == n })
}

// waitFor waits until a condition holds, but at most for stepTime. Unlike WaitFor, it lets a sick
// node end meanwhile.
func (s *site) waitFor(ctx context.Context, what string, holds func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	err := s.Wait(ctx, func() (bool, error) { return holds(), nil })
	if err != nil {
		return fmt.Errorf("wait until %s: %w", what, err)
	}
	return nil
}

// settleLeaders lets the cluster choose the leader of the mail group, gives that node the directory
// too, and returns it. A transfer of the mail group would pin it, and hide the cluster's own moves.
func (s *site) settleLeaders(ctx context.Context) (*lab.Node, error) {
	cluster.Sleep(ctx, settleTime)
	leader, err := s.Leader(ctx, s.Nodes[0], mailGroup)
	if err != nil {
		return nil, err
	}
	_, _, err = s.CLI(ctx, leader, "cluster", "transfer", "--group", fmt.Sprint(directoryGroup), leader.Name)
	return leader, err
}

// awaitRecovery waits until every node accepts mail. It starts the node that was sick if its process has ended.
func (s *site) awaitRecovery(ctx context.Context, recovered *lab.Node) error {
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	for _, n := range s.Nodes {
		var refusal error
		err := s.Wait(ctx, func() (bool, error) {
			if ended, _ := recovered.Ended(); ended || !recovered.Up() {
				return false, s.Serve(ctx, recovered)
			}
			refusal = deliverMessage(n, s.Account, "recovered", smallSize)
			return refusal == nil, nil
		})
		if err != nil {
			return fmt.Errorf("%s accepts no mail after the failure: %w", n.Name, errors.Join(err, refusal))
		}
	}
	return nil
}
