package skipped

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/server/settings"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

func TestBrakeDefersNotedAndSetKinds(t *testing.T) {
	dir := t.TempDir()
	err := Note(dir, "1-57-9f86d081", []string{"deliver:11", "purge"})
	testkit.NoError(t, err)
	text, err := os.ReadFile(filepath.Join(dir, "skipped", "1-57-9f86d081"))
	if err != nil || string(text) != "deliver:11\npurge\n" {
		t.Errorf("the note is %q, %v", text, err)
	}
	cfg := config.Default()
	cfg.Store.DeferredCommands = []string{"expunge:5"}
	brake, err := Open(dir, settings.New(cfg))
	testkit.NoError(t, err)
	deliverTo := func(first, second uint64) *pb.Command {
		return &pb.Command{Op: &pb.Command_Deliver{Deliver: &pb.Deliver{To: []*pb.Deliver_To{{Account: first}, {Account: second}}}}}
	}
	expungeInBatch := func(account uint64) *pb.Command {
		inner := &pb.Command{Op: &pb.Command_Expunge{Expunge: &pb.Expunge{Account: account}}}
		return &pb.Command{Op: &pb.Command_Batch{Batch: &pb.Batch{Commands: []*pb.Command{inner}}}}
	}
	for c, want := range map[*pb.Command]error{
		deliverTo(5, 0x11):   cluster.ErrUnavailable,
		deliverTo(5, 18):     nil,
		expungeInBatch(5):    cluster.ErrUnavailable,
		expungeInBatch(0x11): nil,
		{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 1}}}: cluster.ErrUnavailable,
	} {
		encoded, err := proto.Marshal(c)
		testkit.NoError(t, err)
		err = brake.AdmitCommand(encoded)
		if !errors.Is(err, want) {
			t.Errorf("%v: got %v, want %v", c, err, want)
		}
	}
}
