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
		go func() { answers <- askRemoved(ctx, addr, ca, node) }()
	}
	for range addrs {
		if <-answers {
			return true
		}
	}
	return false
}

// askRemoved reports whether the member at addr confirms that node was removed.
func askRemoved(ctx context.Context, addr string, ca [32]byte, node cluster.NodeID) bool {
	conn, err := dialJoin(ctx, addr, ca)
	if err != nil {
		return false
	}
	defer conn.Close()
	if err := writeFrame(conn, joinRequest{Query: &node}); err != nil {
		return false
	}
	var reply joinReply
	if err := readFrame(conn, &reply); err != nil {
		return false
	}
	return reply.Removed
}

// isListed reports whether the newest member store contains a node.
func (m *Manager) isListed(ctx context.Context, id cluster.NodeID) (bool, error) {
	if err := m.Store.Sync(ctx); err != nil {
		return false, err
	}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return false, err
	}
	_, ok := findNode(nodes, id)
	return ok, nil
}
