package cluster

// Voters lists the members of a group that count for its majority, as one node sees them. A node that is
// still copying has no vote, and neither has a standby.
type Voters struct {
	Others  []NodeID
	HasSelf bool
}

// CountNeeded returns how many of the others make a majority together with this node.
func (v Voters) CountNeeded() int {
	if v.HasSelf {
		return (len(v.Others) + 1) / 2
	}
	return min(len(v.Others)/2+1, len(v.Others))
}

// HasMajority reports whether something holds for most voters. self says whether it holds for this node,
// and holds is called once for each of the others. If no other voter is known, this node decides.
func (v Voters) HasMajority(self bool, holds func(NodeID) bool) bool {
	needed := v.CountNeeded()
	if !self && (v.HasSelf || len(v.Others) == 0) {
		needed++
	}
	for _, id := range v.Others {
		if holds(id) {
			needed--
		}
	}
	return needed <= 0
}
