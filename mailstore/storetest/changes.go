package storetest

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
)

// RemoveAddress takes an address from an account, and does not hold it. It proposes the command
// without a read index, so a hook of Group.OnRead can call it.
func (s *Stack) RemoveAddress(id mailstore.AccountID, address string) error {
	_, hash, err := s.Lookup.HashAddress(address)
	if err != nil {
		return err
	}
	change := &commandpb.ChangeAccount{Id: uint64(id), Remove: hash[:]}
	b, err := command.Encode(&commandpb.Command{Op: &commandpb.Command_ChangeAccount{ChangeAccount: change}})
	if err != nil {
		return err
	}
	out, err := s.groups[cluster.Directory].Propose(s.t.Context(), cluster.Proposal{
		Op:      commit.NewOp(),
		First:   s.dir.Time(),
		Command: b,
	})
	if err != nil {
		return err
	}
	res, err := command.DecodeResult(out.Value)
	if err != nil {
		return err
	}
	if res.Code == commandpb.Code_NO_SUCH {
		return commit.ErrNoSuch // command.Err takes this code for an expunged message
	}
	return command.Err(res.Code)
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
