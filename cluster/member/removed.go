package member

import (
	"context"

	"altmail.se/altmail/cluster"
)

// WasRemoved reports whether a member at one of the addresses confirms, with a
// majority, that node is not in the cluster. It needs no key, only the
// fingerprint of the cluster's CA. Silence and errors prove nothing.
func WasRemoved(ctx context.Context, node cluster.NodeID, ca [32]byte, addrs ...string) bool {
	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
	defer cancel()
	answers := make(chan bool, len(addrs))
	for _, addr := range addrs {
		go func() {
			conn, err := dialJoin(ctx, addr, ca)
			if err != nil {
				answers <- false
				return
			}
			defer conn.Close()
			var reply joinReply
			answers <- writeFrame(conn, joinRequest{Query: &node}) == nil && readFrame(conn, &reply) == nil && reply.Removed
		}()
	}
	for range addrs {
		if <-answers {
			return true
		}
	}
	return false
}

// isListed reports whether the newest member store contains a node.
func (m *Manager) isListed(ctx context.Context, id cluster.NodeID) (bool, error) {
	if err := m.Store.Sync(ctx); err != nil {
		return false, err
	}
	nodes, err := m.Store.Nodes()
	_, ok := findNode(nodes, id)
	return ok, err
}
