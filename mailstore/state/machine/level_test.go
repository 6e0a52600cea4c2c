package machine

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

func TestReadLevel(t *testing.T) {
	fs := vfs.NewMem()
	statetest.Equal(t, "without a directory", testkit.Must(ReadLevel(fs, "state", 1)), 0)
	testkit.NoError(t, fs.MkdirAll("state", 0o700))
	statetest.Equal(t, "without a database", testkit.Must(ReadLevel(fs, "state", 1)), 0)

	r := newRig(t, fs)
	r.applyOK(&pb.Command{Op: &pb.Command_SetLevel{SetLevel: &pb.SetLevel{Level: 2}}})
	r.close()
	before := fs.String()
	statetest.Equal(t, "level", testkit.Must(ReadLevel(fs, "state", 1)), 2)
	statetest.Equal(t, "level of another group", testkit.Must(ReadLevel(fs, "state", 2)), 0)
	statetest.Equal(t, "files", fs.String(), before)
}
