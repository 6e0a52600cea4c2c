package storetest

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
)

// RaiseLevel raises the feature level of all groups, as the end of a rolling
// upgrade does.
func (s *Stack) RaiseLevel(level uint32) {
	b, err := command.Encode(&commandpb.Command{Op: &commandpb.Command_SetLevel{SetLevel: &commandpb.SetLevel{Level: level}}})
	s.must(err)
	for _, g := range s.groups {
		_, err := g.Propose(s.t.Context(), cluster.Proposal{Op: commit.NewOp(), Command: b})
		s.must(err)
	}
}

// CountChanges returns how many changes a proposal holds, not counting marks of \Recent. It
// returns 0 for a malformed one.
func CountChanges(p cluster.Proposal) (n int) {
	c, err := command.Decode(p.Command)
	if err != nil {
		return 0
	}
	for _, one := range append(c.GetBatch().GetCommands(), c) {
		if one.GetBatch() == nil && one.GetTouchRecent() == nil {
			n++
		}
	}
	return n
}
