package storetest

import (
	"time"

	"altmail.se/altmail/cluster"
)

// Neighbors is the cluster.Groups of a node among others, which exist only in a test. It passes
// what its fields do not answer to Groups, which may be nil if nothing else is asked.
type Neighbors struct {
	cluster.Groups
	// Nodes are the other members of every group.
	Nodes []cluster.NodeID
	// Leads, if set, reports whether this node leads the groups.
	Leads func() bool
	// Clock, if set, returns the cluster's time.
	Clock func() time.Time
}

// ClusterTime implements cluster.Groups.
func (n *Neighbors) ClusterTime() time.Time {
	if n.Clock != nil {
		return n.Clock()
	}
	return n.Groups.ClusterTime()
}

// Others implements cluster.Groups.
func (n *Neighbors) Others(cluster.GroupID) []cluster.NodeID { return n.Nodes }

// Group implements cluster.Groups.
func (n *Neighbors) Group(id cluster.GroupID) (cluster.Group, bool) {
	g, ok := n.Groups.Group(id)
	if ok && n.Leads != nil {
		g = leadership{g, n.Leads}
	}
	return g, ok
}

type leadership struct {
	cluster.Group
	leads func() bool
}

func (l leadership) IsLeader() bool { return l.leads() }
