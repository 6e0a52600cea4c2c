package commit_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// pushedBodies stores bodies in the stack, and pushes them from another store that has peers.
type pushedBodies struct {
	commit.Bodies
	sender *body.Store
}

func (b pushedBodies) Distribute(
	ctx context.Context, g cluster.GroupID, id cluster.BodyID, data []byte, peers []cluster.NodeID,
) *body.Spread {
	return b.sender.Distribute(ctx, g, id, data, peers)
}

// testPeers is a node of a network in which calls to all unknown nodes hang.
type testPeers struct {
	self     cluster.NodeID
	handlers map[cluster.NodeID]map[cluster.Method]cluster.Handler
}

func (p testPeers) Self() cluster.NodeID                       { return p.self }
func (p testPeers) Handle(m cluster.Method, h cluster.Handler) { p.handlers[p.self][m] = h }

func (p testPeers) Call(ctx context.Context, to cluster.NodeID, m cluster.Method, req ...[]byte) ([]byte, error) {
	if handler := p.handlers[to][m]; handler != nil {
		return handler(ctx, p.self, bytes.Join(req, nil))
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// emptyState refers to no body.
type emptyState struct{ body.Liveness }

func openPeerStore(t *testing.T, peers cluster.Peers) *body.Store {
	t.Helper()
	fs := vfs.NewMem()
	fatal := func(err error) { t.Error(err) }
	j, err := journal.Open(fs, "journal", journal.Options{SegmentSize: 128 << 10, Fatal: fatal})
	testkit.NoError(t, err)
	store, err := body.Open(fs, "bodies", j, body.Options{
		Fatal:   fatal,
		Live:    emptyState{},
		Peers:   peers,
		Members: func(cluster.GroupID) []cluster.NodeID { return nil },
	})
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := errors.Join(store.Close(), j.Close()); err != nil {
			t.Error(err)
		}
	})
	testkit.NoError(t, j.Settle())
	return store
}

// growingGroups have members without a vote.
type growingGroups struct {
	storetest.Neighbors
	voters cluster.Voters
}

func (g *growingGroups) Voters(cluster.GroupID) cluster.Voters { return g.voters }

// One of three voters is silent, and the link of its successor is full.
func TestLargeMessageWaitsForNoJoiningNode(t *testing.T) {
	self, working, silent, joining := cluster.NodeID{1}, cluster.NodeID{2}, cluster.NodeID{3}, cluster.NodeID{4}
	handlers := map[cluster.NodeID]map[cluster.Method]cluster.Handler{self: {}, working: {}}
	openPeerStore(t, testPeers{working, handlers})
	s := storetest.New(t)
	writer := commit.New(commit.Config{
		Lookup: s.Lookup, Ring: s.Ring, Directory: s.Directory(), States: s.States, Now: s.Now,
		Bodies: pushedBodies{s.Bodies, openPeerStore(t, testPeers{self, handlers})},
		Groups: &growingGroups{
			Neighbors: storetest.Neighbors{Groups: s, Nodes: []cluster.NodeID{working, silent, joining}},
			voters:    cluster.Voters{Others: []cluster.NodeID{working, silent}, HasSelf: true},
		},
	})
	defer writer.Close()
	m := message("large", 0)
	noise := make([]byte, 2*body.MaxSmall)
	rand.NewChaCha8([32]byte{}).Read(noise) //nolint:errcheck // it never fails
	m.Raw = append(m.Raw, noise...)
	recipients := []commit.Recipient{to(s.Account("anna@example.org", "pw"))}
	if err := writer.Deliver(ctx, commit.NewOp(), m, recipients)[0]; err != nil {
		t.Error(err)
	}
}
