package members_test

import (
	"errors"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/members"
	"altmail.se/altmail/mailstore/storetest"
)

// TestBeginGroupDuringUpgrade: the command would stop the older nodes, so it is not proposed.
func TestBeginGroupDuringUpgrade(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{Level: command.LevelGrowth - 1})
	before, _ := s.Directory().Applied()
	err := members.New(s, s.Directory()).BeginGroup(t.Context(), 4, []cluster.NodeID{{1}})
	if after, _ := s.Directory().Applied(); after != before || !errors.Is(err, cluster.ErrRefused) || !strings.Contains(err.Error(), "every node is upgraded") {
		t.Errorf("%d entries: %v", after-before, err)
	}
}
