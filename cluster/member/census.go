package member

import (
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
)

// FarBehind is a lag, in entries, that load alone does not cause.
const FarBehind = 5000

// Census describes the nodes of one group. It is the one count of voters behind their choice, leave,
// evict and the status. Its methods do not change it.
type Census []CensusEntry

// CensusEntry is what one node is to a group.
type CensusEntry struct {
	// Server is its replica in the configuration. Only Node is set if it has none.
	Server
	Name, Site string
	// Listed means that the member store has the node, and Stays that it is not leaving either.
	Listed, Stays bool
	// Runs means that the node has sent a report, and Answers that this covers its replica.
	Runs, Answers bool
	Leads         bool
	// Complete means that it answers and holds every body.
	Complete bool
	// Works means that it stays, and could carry the service after a failure: it is complete, keeps up,
	// has disk space and no alarm, and all nodes reach it.
	Works bool

	isReady     bool // it has caught up, so it may get a vote
	isLost      bool // another node should take over its vote
	isPreferred bool // it votes in the directory
}

// TakeCensus describes a group with the configuration servers. reports has the nodes that answer.
func TakeCensus(g cluster.GroupID, servers []Server, nodes []Node, reports map[cluster.NodeID]NodeReport) Census {
	var newest GroupReport
	var missed []cluster.NodeID
	for _, report := range reports {
		if gr, _ := report.FindGroup(g); gr.Commit > newest.Commit {
			newest = gr
		}
		missed = append(missed, report.Unreachable...)
	}
	servers = slices.Clone(servers)
	for _, n := range nodes {
		if !hasReplica(servers, n.ID) {
			servers = append(servers, Server{Node: n.ID})
		}
	}

	var c Census
	for _, server := range servers {
		n, isListed := findNode(nodes, server.Node)
		report, runs := reports[server.Node]
		gr, hosts := report.FindGroup(g)
		s := CensusEntry{Server: server, Name: n.Name, Site: n.Site, Listed: isListed, Runs: runs, isLost: !runs}
		s.Stays = isListed && !n.Leaving
		s.Answers = hosts && gr.ServerID == server.ID
		s.Leads = s.Answers && gr.Leads
		s.Complete = s.Answers && gr.Complete
		s.isReady = s.Answers && hasCaughtUp(gr, newest)
		keepsUp := gr.Alarm == "" && gr.Applied+FarBehind >= newest.Commit
		s.Works = s.Stays && s.Complete && keepsUp && !report.IsShortOfSpace() && !slices.Contains(missed, server.Node)
		c = append(c, s)
	}
	slices.SortFunc(c, func(a, b CensusEntry) int { return slices.Compare(a.Node[:], b.Node[:]) })
	return c
}

// IsShortOfSpace reports whether the node's disk is full or nearly full.
func (r NodeReport) IsShortOfSpace() bool {
	return slices.ContainsFunc(r.Conditions, func(c condition.Condition) bool {
		return c.Code == condition.DiskFull.Code || c.Code == condition.DiskNearlyFull.Code
	})
}

func hasReplica(servers []Server, id cluster.NodeID) bool {
	return slices.ContainsFunc(servers, func(s Server) bool { return s.Node == id })
}

// FindNode returns the standing of a node, or zero.
func (c Census) FindNode(id cluster.NodeID) CensusEntry {
	for _, s := range c {
		if s.Node == id {
			return s
		}
	}
	return CensusEntry{}
}

func (c Census) selectNodes(keep func(CensusEntry) bool) Census {
	return slices.DeleteFunc(slices.Clone(c), func(s CensusEntry) bool { return !keep(s) })
}

// Tally counts the voters of a group. Each number is a part of the one before.
type Tally struct{ Voters, Answering, Complete, Working int }

// CountVoters counts the voters by their standing.
func (c Census) CountVoters() Tally {
	count := func(holds func(CensusEntry) bool) int {
		return len(c.selectNodes(func(s CensusEntry) bool { return s.Voter && holds(s) }))
	}
	return Tally{
		Voters:    count(func(CensusEntry) bool { return true }),
		Answering: count(func(s CensusEntry) bool { return s.Answers }),
		Complete:  count(func(s CensusEntry) bool { return s.Complete }),
		Working:   count(func(s CensusEntry) bool { return s.Works }),
	}
}

// Majority returns how many voters a commit needs.
func (t Tally) Majority() int { return t.Voters/2 + 1 }

// HasMajority reports whether most voters answer.
func (t Tally) HasMajority() bool { return t.Answering >= t.Majority() }

// CountSpare returns how many voters may fail at once. It is negative if too few of them work.
func (t Tally) CountSpare() int { return t.Working - t.Majority() }

// HasSites reports whether a node that stays has named its site.
func (c Census) HasSites() bool {
	return slices.ContainsFunc(c, func(s CensusEntry) bool { return s.Stays && s.Site != "" })
}

// ListCriticalSites returns the named sites, sorted, without which the working voters are no majority.
func (c Census) ListCriticalSites() (sites []string) {
	majority := c.CountVoters().Majority()
	for _, s := range c {
		rest := c.selectNodes(func(other CensusEntry) bool { return other.Site != s.Site })
		if s.Site != "" && s.Voter && s.Answers && rest.CountVoters().Working < majority {
			sites = append(sites, s.Site)
		}
	}
	slices.Sort(sites)
	return slices.Compact(sites)
}

// omitNode returns the census just after the removal of a node.
func (c Census) omitNode(id cluster.NodeID) Census {
	return c.selectNodes(func(s CensusEntry) bool { return s.Node != id })
}

// predictWithout returns the census once a node and all that are leaving have gone, and the leader has
// chosen the voters among the rest.
func (c Census) predictWithout(id cluster.NodeID) Census {
	rest := c.omitNode(id).selectNodes(func(s CensusEntry) bool { return s.Stays })
	if !c.CountVoters().HasMajority() {
		return rest // nobody can be promoted
	}
	chosen := rest.chooseVoters()
	for i := range rest {
		rest[i].Voter = chosen[rest[i].Node]
	}
	return rest
}

// isNewcomer reports whether a node has no vote and cannot get one yet.
func (s CensusEntry) isNewcomer() bool { return s.Stays && !s.Voter && !s.isReady }

// assumeCopied returns the census once the newcomers for which ends is true have caught up.
func (c Census) assumeCopied(ends func(CensusEntry) bool) Census {
	later := slices.Clone(c)
	for i := range later {
		if s := &later[i]; s.isNewcomer() && ends(*s) {
			s.Answers, s.Complete, s.Works, s.isReady = true, true, true, true
			s.isLost = false
		}
	}
	return later
}

// IsAwaitedVoter reports whether a node has no vote, but gets one as soon as it has caught up.
func (c Census) IsAwaitedVoter(id cluster.NodeID) bool {
	later := c.assumeCopied(func(s CensusEntry) bool { return s.Node == id && s.Runs })
	return !c.FindNode(id).Voter && later.chooseVoters()[id]
}

// listSuccessors returns the newcomers that a voter should wait for before it leaves: with them, the
// group would survive more than without them.
func (c Census) listSuccessors(id cluster.NodeID) Census {
	if !c.FindNode(id).Voter {
		return nil
	}
	isSafer := func(a, b Census) bool {
		more, fewer := a.CountVoters(), b.CountVoters()
		return more.CountSpare() > fewer.CountSpare() ||
			min(more.Working, minVoters) > min(fewer.Working, minVoters) ||
			(len(a.ListCriticalSites()) == 0 && len(b.ListCriticalSites()) > 0)
	}
	now := c.predictWithout(id)
	later := c.assumeCopied(func(CensusEntry) bool { return true }).predictWithout(id)
	if !isSafer(later, now) {
		return nil
	}
	return c.selectNodes(CensusEntry.isNewcomer)
}

// Outlook says which failures a cluster survives.
type Outlook struct {
	// Nodes counts the members that stay.
	Nodes int
	// Spare is how many nodes may fail at once, whichever they are.
	Spare int
	// KnowsSites is set if every voter has named its site. CriticalSites must not fail.
	KnowsSites    bool
	CriticalSites []string
}

// JudgeOutlook returns the failures that every one of the groups survives.
func JudgeOutlook(groups []Census) (o Outlook) {
	if len(groups) == 0 {
		return o
	}
	o = Outlook{Spare: MaxVoters, KnowsSites: true}
	for _, c := range groups {
		o.Nodes = len(c.selectNodes(func(s CensusEntry) bool { return s.Stays }))
		o.Spare = min(o.Spare, max(c.CountVoters().CountSpare(), 0))
		if slices.ContainsFunc(c, func(s CensusEntry) bool { return s.Voter && s.Listed && s.Site == "" }) {
			o.KnowsSites = false
		}
		o.CriticalSites = append(o.CriticalSites, c.ListCriticalSites()...)
	}
	slices.Sort(o.CriticalSites)
	o.CriticalSites = slices.Compact(o.CriticalSites)
	return o
}
