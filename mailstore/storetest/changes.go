package storetest

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/commit"
)

// RemoveAddress takes an address from an account, and does not hold it.
func (s *Stack) RemoveAddress(id mailstore.AccountID, address string) error {
	return s.Commit.ChangeAccount(s.t.Context(), id, func(c *commit.AccountChange) error {
		c.Remove = address
		return nil
	})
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
