package group

import (
	"slices"

	"github.com/hashicorp/raft"
)

// A member of hashicorp/raft 1.7.3 campaigns only if it has a vote in its latest configuration, and
// votes only for those who have one there. If a leader is lost while only some members have a new
// configuration, the member with the longest log may thus be unable to win, and it supports nobody else.
// This file ensures that a change of voters leaves a member that can be elected (G17).

// withholdConfiguration delays an append until the configurations in it that give its receiver no vote
// are committed. Until then, the others may need that member as their leader. The commit does not need
// it. withholdConfiguration returns errNotLeader if the leadership ends first.
func (t *transport) withholdConfiguration(to raft.ServerID, args *raft.AppendEntriesRequest) error {
	for _, e := range args.Entries {
		if e.Type != raft.LogConfiguration || hasVote(raft.DecodeConfiguration(e.Data), to) {
			continue
		}
		for e.Index > args.LeaderCommitIndex {
			r := t.g.leaderIn(args.Term)
			if r == nil {
				return errNotLeader
			}
			// Raft sends a new configuration a moment before it reports that as the latest.
			if e.Index != t.g.confIndex.Load() && hasVote(r.GetConfiguration().Configuration(), to) {
				break // a later configuration exists, so this one is committed
			}
			commit := r.CommitIndex()
			if commit < e.Index && !t.waitFor(retryFirst, args.Term) {
				return errNotLeader
			}
			// The index counts only if this node still leads after reading it.
			if t.g.leaderIn(args.Term) != r {
				return errNotLeader
			}
			args.LeaderCommitIndex = commit
		}
	}
	return nil
}

// admitCandidate lets raft consider a candidate whose log is newer than this member's, although it has
// no vote in the configuration here. Its promotion may be among the entries that this member lacks.
// Section 4.1 of the Raft thesis grants votes without regard to the configuration.
//
// Raft uses the id in the header only to look the candidate up. It records the vote by the address.
func (g *Group) admitCandidate(cmd any) error {
	var header *raft.RPCHeader
	var last position
	switch req := cmd.(type) {
	case *raft.RequestVoteRequest:
		header, last = &req.RPCHeader, position{req.LastLogTerm, req.LastLogIndex}
	case *raft.RequestPreVoteRequest:
		header, last = &req.RPCHeader, position{req.LastLogTerm, req.LastLogIndex}
	default:
		return nil
	}
	r, err := g.runningRaft()
	if err != nil {
		return err
	}
	conf := r.GetConfiguration().Configuration()
	voter := slices.IndexFunc(conf.Servers, func(s raft.Server) bool { return s.Suffrage == raft.Voter })
	if voter < 0 || hasVote(conf, raft.ServerID(header.ID)) {
		return nil
	}
	own, err := g.findLogEnd(r)
	if err != nil {
		return err
	}
	if own.before(last) {
		header.ID = []byte(conf.Servers[voter].ID)
	}
	return nil
}

// IsConfigurationCommitted reports whether this node leads, and has committed its latest configuration.
func (g *Group) IsConfigurationCommitted() bool {
	r, err := g.leaderRaft()
	return err == nil && r.CommitIndex() >= g.confIndex.Load()
}
