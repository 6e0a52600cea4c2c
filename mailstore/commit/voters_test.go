package commit_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group/grouptest"
	"altmail.se/altmail/cluster/journal"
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

// emptyState refers to no body.
type emptyState struct{ body.Liveness }

func openPeerStore(t *testing.T, peers cluster.Peers) *body.Store {
	t.Helper()
	fs := vfs.NewMem()
	fatal := func(err error) { t.Error(err) }
	j, err := journal.Open(fs, "journal", journal.Options{SegmentSize: 128 << 10, Fatal: fatal})
	if err != nil {
		t.Fatal(err)
	}
	store, err := body.Open(fs, "bodies", j, body.Options{
		Fatal:   fatal,
		Live:    emptyState{},
		Peers:   peers,
		Members: func(cluster.GroupID) []cluster.NodeID { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(store.Close(), j.Close()); err != nil {
			t.Error(err)
		}
	})
	if err := j.Settle(); err != nil {
		t.Fatal(err)
	}
	return store
}

// One of three voters is silent, and the link of its successor is full.
func TestLargeMessageWaitsForNoJoiningNode(t *testing.T) {
	self, working, silent, joining := cluster.NodeID{1}, cluster.NodeID{2}, cluster.NodeID{3}, cluster.NodeID{4}
	net := grouptest.NewMemoryNet()
	openPeerStore(t, net.Node(working))
	for _, id := range []cluster.NodeID{silent, joining} {
		net.Node(id).Handle(cluster.MethodBodyPiece, func(ctx context.Context, _ cluster.NodeID, _ []byte) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
	}
	s := storetest.New(t)
	writer := commit.New(commit.Config{
		Groups: s, Lookup: s.Lookup, Ring: s.Ring, Directory: s.Directory(), Mail: s.MailState, Now: s.Now,
		Bodies:  pushedBodies{s.Bodies, openPeerStore(t, net.Node(self))},
		Members: func(cluster.GroupID) []cluster.NodeID { return []cluster.NodeID{working, silent, joining} },
		Voters: func(cluster.GroupID) cluster.Voters {
			return cluster.Voters{Others: []cluster.NodeID{working, silent}, HasSelf: true}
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
