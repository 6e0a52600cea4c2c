package pull_test

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/members"
)

// TestAddedGroup: no snapshot has a directory that lists a group without that group's state.
func TestAddedGroup(t *testing.T) {
	k := newKit(t)
	testkit.NoError(t, members.New(k.Stack, k.Directory()).PutGroup(t.Context(), cluster.GroupID(len(k.Mail())+1)))
	if _, err := k.pull(repo.NewDir(vfs.NewMem(), "r")); err == nil || !strings.Contains(err.Error(), "group 4 is not on this node") {
		t.Errorf("pull: %v", err)
	}
}
