package state

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
)

// Covers the cases that TestTwin omits: gradual purges while other mailboxes and
// accounts are in use, and commands that nodes propose themselves.
func TestMailReplicas(t *testing.T) {
	for seed := range uint64(5) {
		n := uint64(0)
		commands := rapid.Custom(func(rt *rapid.T) *pb.Command {
			g := &gen{T: rt, n: n}
			defer func() { n = g.n }()
			id, body := statetest.ID(byte(g.int("id", 1, 4))), bodyID(uint64(g.int("body", 1, 20)))
			switch g.int("own", 0, 23) {
			case 0, 1, 2, 3:
				return &pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: uint32(g.int("limit", 1, 6))}}}
			case 4:
				return &pb.Command{Op: &pb.Command_OpenHandoff{OpenHandoff: &pb.OpenHandoff{
					Id: id, Body: body, BodySize: 5, Items: []*pb.OpenHandoff_Item{{Group: 2, Op: id, Command: []byte("x")}},
				}}}
			case 5:
				return &pb.Command{Op: &pb.Command_CloseHandoff{CloseHandoff: &pb.CloseHandoff{Id: id}}}
			case 6:
				return &pb.Command{Op: &pb.Command_BodyLost{BodyLost: &pb.BodyLost{Body: body}}}
			case 7:
				return &pb.Command{Op: &pb.Command_Jump{Jump: &pb.Jump{Modseqs: uint64(g.int("modseqs", 0, 50)), Uids: uint32(g.int("uids", 0, 5))}}}
			case 8:
				return &pb.Command{Op: &pb.Command_ResealMail{ResealMail: &pb.ResealMail{Account: uint64(g.account()), Items: []*pb.ResealMail_Item{{
					Content: contentID(uint64(g.int("content", 1, int(n)+1))), OldKey: placed(1, 1).Content.WrappedKey, WrappedKey: id, Summary: id,
				}}}}}
			}
			return g.command()
		})
		dbs := []*machine.DB{openDB(t), openDB(t)}
		statetest.Replicas(t, seed, func(i int) (*Mail, error) { return Open(dbs[i], 1) }, func(rng *rand.Rand) *pb.Command { return commands.Example(rng.IntN(1 << 30)) })
	}
}

// openDB opens an empty database and closes it when the test ends.
func openDB(t *testing.T) *machine.DB {
	db, err := machine.Open(vfs.NewMem(), "state", testOptions(t))
	statetest.NoError(t, err)
	t.Cleanup(func() { statetest.NoError(t, db.Close()) })
	return db
}
