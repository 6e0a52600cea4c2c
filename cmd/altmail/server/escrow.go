package server

import (
	"context"
	"net"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/mailstore/escrow"
)

// newEscrow creates the server that gives other members their unlock keys.
func (n *Node) newEscrow() *escrow.Server {
	return escrow.NewServer(escrow.Config{
		Lookup:      n.lookup,
		Member:      n.unlock.FindMember,
		LastAddress: n.findLastAddress,
		Released:    func(name string) { n.bg.Go(func() { n.unlock.RecordRelease(n.ctx, name) }) },
		Log:         n.log,
	})
}

// escrowGuest lets members without their unlock key in at the port between
// nodes.
func (n *Node) escrowGuest() *transport.Guest {
	return &transport.Guest{
		Proto: escrow.Proto,
		Admit: func(spki []byte) error { return n.escrow.Admit(spki) },
		Serve: func(ctx context.Context, c net.Conn, spki []byte) { n.escrow.Serve(ctx, c, spki) },
	}
}

// findLastAddress returns a member's last good address, or else the advertised one.
func (n *Node) findLastAddress(id cluster.NodeID, advertised string) string {
	return n.local.Identity().ListAddresses(member.Node{ID: id, Address: advertised})[0]
}
