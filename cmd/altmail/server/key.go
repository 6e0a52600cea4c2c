package server

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/rekey"
)

// newKeeper creates the manager of the root keys.
func (n *Node) newKeeper(id member.Identity, members *members.Store) (*rekey.Keeper, error) {
	ca, err := pki.ParseCACert(id.CA)
	if err != nil {
		return nil, err
	}
	return rekey.New(rekey.Config{
		Self: id.Node, Cluster: id.Cluster, Begun: ca.NotBefore, Ring: n.ring, Members: members, Peers: n.port, Log: n.log,
		Leads: n.leadsDirectory, Local: n.unlock.Describe,
	}), nil
}

func (n *Node) leadsDirectory() bool {
	g, ok := n.node.Group(cluster.Directory)
	return ok && g.IsLeader()
}
