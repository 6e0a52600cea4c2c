package commit_test

import (
	"errors"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

func TestCommandAboveGroupLevelIsNotProposed(t *testing.T) {
	s := storetest.New(t)
	tooNew := []byte{8, command.Level + 1}
	for _, g := range []cluster.GroupID{cluster.Directory, s.Mail()[0]} {
		before, _ := s.Solo(g).Counts()
		_, err := commit.ProposeBytes(s.Commit, t.Context(), g, commit.NewOp(), tooNew, nil)
		after, _ := s.Solo(g).Counts()
		if !errors.Is(err, commit.ErrUnsupported) || after != before {
			t.Errorf("group %v: error %v and %d proposals", g, err, after-before)
		}
	}
}
