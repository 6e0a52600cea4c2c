// Package group runs one Raft group: proposals, forwarding, read indexes, installs and
// digest checks. It also guards against the known defects of hashicorp/raft.
// docs/design/raft-guards.md lists the guards and their tests.
//
// A Group implements cluster.Group over a cluster.Machine (the replicated
// state), a cluster.Gate (the bodies its entries name), a raft.StreamLayer and
// a Router (the calls between nodes).
package group
