package session

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/storetest"
)

// fakeServer has connections without a network.
type fakeServer struct{ open []Info }

func (s *fakeServer) Sessions() []Info { return slices.Clone(s.open) }

func (s *fakeServer) Kick(match func(Info) bool) int {
	n := len(s.open)
	s.open = slices.DeleteFunc(s.open, match)
	return n - len(s.open)
}

// peers connects nodes of one process.
type peers struct {
	cluster.Peers
	to map[cluster.NodeID]cluster.Handler
	id cluster.NodeID
}

func (p *peers) Handle(_ cluster.Method, h cluster.Handler) { p.to[p.id] = h }

func (p *peers) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, req ...[]byte) ([]byte, error) {
	h := p.to[to]
	if h == nil {
		return nil, cluster.ErrUnavailable
	}
	return h(ctx, p.id, slices.Concat(req...))
}

func TestClients(t *testing.T) {
	to := map[cluster.NodeID]cluster.Handler{}
	nodes := []cluster.NodeID{{1}, {2}, {3}}
	begin := time.Unix(1000, 0)
	var all []*Cluster
	for i, id := range nodes[:2] {
		s := &fakeServer{}
		for k := range 3 {
			s.open = append(s.open, Info{
				ID: uint64(k + 1), Account: mailstore.AccountID(k), Remote: "192.0.2.1:1", Since: begin.Add(time.Duration(2*k-i) * time.Second),
			})
		}
		others := slices.DeleteFunc(slices.Clone(nodes), func(o cluster.NodeID) bool { return o == id })
		all = append(all, NewCluster(ClusterConfig{Self: id, Server: s, Peers: &peers{to: to, id: id}, Groups: &storetest.Neighbors{Nodes: others}}))
	}
	list, n, silent, err := all[0].List(t.Context(), Filter{})
	if err != nil || n != 6 || len(list) != 6 || !slices.Equal(silent, nodes[2:]) {
		t.Fatalf("%d, %+v, %v, %v", n, list, silent, err)
	}
	if !slices.IsSortedFunc(list, func(a, b Session) int { return a.Since.Compare(b.Since) }) || list[0].Node != nodes[1] {
		t.Fatalf("%+v", list)
	}
	if n, _, err := all[0].Kick(t.Context(), nodes[1], Filter{ID: 1}); n != 1 || err != nil {
		t.Fatalf("%d ended, %v", n, err)
	}
	if n, silent, err := all[1].Kick(t.Context(), cluster.NodeID{}, Filter{Account: 2}); n != 2 || len(silent) != 1 || err != nil {
		t.Fatalf("%d ended, %v, %v", n, silent, err)
	}
	if _, n, _, err := all[1].List(t.Context(), Filter{Account: 2}); n != 0 || err != nil {
		t.Fatalf("%d left, %v", n, err)
	}
	if _, _, err := all[1].Kick(t.Context(), cluster.NodeID{9}, Filter{}); !errors.Is(err, cluster.ErrNotMember) {
		t.Fatal(err)
	}
}
