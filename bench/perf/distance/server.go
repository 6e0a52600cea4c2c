package distance

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/peers"
)

// server is Dovecot, or a cluster of one build at one distance. Parts share it.
type server struct {
	setup
	accounts int
	dir      string

	peer    peers.Peer
	target  *load.Target // with IMAP over TLS
	cluster *lab.Cluster // nil for Dovecot
	started time.Time
	group   uint32               // of the first account
	leaders map[uint32]*lab.Node // by group, when last read
}

func (s *server) startPeer(ctx context.Context) error {
	t, err := s.peer.Start(ctx, s.dir)
	if err != nil {
		return fmt.Errorf("start of %s at %s: %w", s.program, s.rtt, err)
	}
	s.target, s.cluster, s.started = peers.WithTLS(t, peers.IMAPS(s.peer)), peers.Cluster(s.peer), time.Now()
	if s.cluster != nil {
		s.group, err = s.cluster.AccountGroup(ctx, s.cluster.Nodes[0], t.Accounts[0].Address)
	}
	return err
}

// readLeaders waits until every group has a leader, and reports whether any has changed
// since the last call.
func (s *server) readLeaders(ctx context.Context) (changed bool, err error) {
	if s.cluster == nil {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	old := s.leaders
	s.leaders, err = s.cluster.WaitLeaders(ctx, s.cluster.Nodes[0])
	if err != nil {
		return false, err
	}
	return !maps.Equal(old, s.leaders), nil
}

// awaitNearLeaders waits until the far node leads no group, or until the cluster is as
// old as limit. The report shows which of the two happened.
func (s *server) awaitNearLeaders(ctx context.Context, far int, limit time.Duration) error {
	return s.cluster.Wait(ctx, func() (bool, error) {
		_, err := s.readLeaders(ctx)
		return !slices.Contains(slices.Collect(maps.Values(s.leaders)), s.cluster.Nodes[far]) || time.Since(s.started) >= limit, err
	})
}

// findFollower returns a node that leads neither the directory nor the account's group.
func (s *server) findFollower() int {
	if s.cluster == nil {
		return 0
	}
	return slices.IndexFunc(s.cluster.Nodes, func(n *lab.Node) bool {
		return n != s.leaders[0] && n != s.leaders[s.group]
	})
}

// newTrial returns a trial of the first account at a node.
func (s *server) newTrial(name string, node int) trial {
	t := trial{
		name:    fmt.Sprint(name, "n", node),
		account: s.target.Accounts[0],
		imaps:   s.target.IMAP.Addrs[node],
		mail:    newCorpus(name),
	}
	t.farIMAPS = t.imaps
	if s.cluster != nil {
		t.smtp = s.cluster.Nodes[node].SMTP
	}
	return t
}
