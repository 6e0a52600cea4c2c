package upkeep

import (
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
	"altmail.se/altmail/mailstore/states"
)

// TestDeadRows plays a leader that stops before each step of an expiry or erasure. It then puts
// each row of the erased account back.
func TestDeadRows(t *testing.T) {
	db, err := machine.Open(vfs.NewMem(), "state", machine.Options{})
	statetest.NoError(t, err)
	t.Cleanup(func() { statetest.NoError(t, db.Close()) })
	s, machines, index := states.New(new(directory.Machine)), map[cluster.GroupID]cluster.Machine{}, map[cluster.GroupID]uint64{}
	now := time.UnixMilli(statetest.StartTime)
	apply := func(g cluster.GroupID, commands ...*pb.Command) {
		t.Helper()
		for _, c := range commands {
			index[g]++
			at := uint64(now.UnixMilli())
			out, err := machines[g].Apply([]cluster.Entry{{
				Index: index[g], Term: 1, Kind: cluster.KindCommand, Time: at, First: at, Op: statetest.OpID(index[g]), Command: statetest.Encode(t, c),
			}})
			statetest.NoError(t, err)
			if res, err := command.DecodeResult(out[0].Value); err != nil || res.Code != pb.Code_OK {
				t.Fatalf("%v: %v, %v", c, res, err)
			}
		}
	}
	for g := range cluster.GroupID(2) {
		machines[g], err = s.Open(db, g)
		statetest.NoError(t, err)
		t.Cleanup(func() { statetest.NoError(t, machines[g].Close()) })
	}
	toDirectory := func(c ...*pb.Command) { apply(cluster.Directory, c...) }
	toMail := func(c ...*pb.Command) { apply(1, c...) }
	expect := func(want string) {
		t.Helper()
		if got, err := findOverdueRows(s, now, 3*time.Hour); err != nil || !strings.Contains(got, want) || want == "" && got != "" {
			t.Fatalf("%q, %v; want %q", got, err, want)
		}
	}
	purge := &pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 100}}}
	hideAndTrace := func(uid uint32) {
		content := &pb.Content{Id: statetest.ID(byte(uid)), Body: append(statetest.ID(0), statetest.ID(byte(uid))...), BodySize: 1, WrappedKey: []byte("k"), Summary: []byte("s"), Size: 1, Threads: [][]byte{{}}}
		toMail(&pb.Command{Op: &pb.Command_Deliver{Deliver: &pb.Deliver{To: []*pb.Deliver_To{{Account: 7, Message: &pb.Placed{Content: content}, Trace: []byte("event")}}}}},
			&pb.Command{Op: &pb.Command_Expunge{Expunge: &pb.Expunge{Account: 7, Mailbox: 1, Uids: []*pb.UIDRange{{First: uid, Last: uid}}, Any: true}}})
	}
	toDirectory(&pb.Command{Op: &pb.Command_AddAccount{AddAccount: &pb.AddAccount{
		Id: 7, Group: 1, WrappedKeys: []byte("keys"), Address: statetest.Name("anna"),
		Credential: &pb.Credential{Id: statetest.ID(1), Verifier: []byte("v")}, Record: &pb.PutRecord{Name: "terms", Value: []byte("sealed")},
	}}})
	toMail(&pb.Command{Op: &pb.Command_OpenAccount{OpenAccount: &pb.OpenAccount{Account: 7, Mailboxes: []*pb.CreateMailbox{{Name: statetest.Name("INBOX")}}}}},
		&pb.Command{Op: &pb.Command_SetUndelete{SetUndelete: &pb.SetUndelete{Account: 7, Seconds: 3600}}})
	hideAndTrace(1)
	expect("")
	now = now.Add(5 * time.Hour)
	expect("hidden mail")
	toMail(purge)
	expect("trace")
	toMail(&pb.Command{Op: &pb.Command_ExpireTrace{ExpireTrace: &pb.ExpireTrace{Keep: 3 * 3600, Limit: 100}}})
	expect("")

	hideAndTrace(2)
	before := readRows(t, db)
	toDirectory(&pb.Command{Op: &pb.Command_ChangeAccount{ChangeAccount: &pb.ChangeAccount{Id: 7, Erase: true, Reservation: 1 << 30}}})
	expect("keys or credentials")
	toDirectory(&pb.Command{Op: &pb.Command_ShredAccount{ShredAccount: &pb.ShredAccount{Id: 7}}})
	expect("the mail of the erased account")
	toMail(&pb.Command{Op: &pb.Command_CloseAccount{CloseAccount: &pb.CloseAccount{Account: 7}}})
	expect("erased accounts")
	toMail(purge)
	expect("")
	if problems, err := checkRows(t.Context(), s); err != nil || len(problems) > 0 {
		t.Fatal(problems, err)
	}

	after, tables := readRows(t, db), map[byte]bool{}
	for key, value := range before {
		if _, stays := after[key]; stays {
			continue
		}
		table := key[machine.PrefixLen]
		tables[table] = true
		statetest.NoError(t, machine.Pebble(db).Set([]byte(key), value, nil))
		// The digest (rule 2) would not notice a row that the code forgets to remove.
		problems, err := checkRows(t.Context(), s)
		if all := strings.Join(problems, "\n"); err == nil && strings.Count(all, "rule 2:") == len(problems) {
			t.Errorf("a row that is left in table %#x goes unnoticed: %s", table, all)
		}
		statetest.NoError(t, machine.Pebble(db).Delete([]byte(key), nil))
	}
	// Hidden mail, the trace and records; see docs/formats/mailstore.md.
	for _, table := range []byte{0x31, 0x32, 0x33, 0x34, 0x35, 0x38, 0x4e} {
		if !tables[table] {
			t.Errorf("the erasure removed no row of table %#x", table)
		}
	}
}

func readRows(t *testing.T, db *machine.DB) map[string][]byte {
	it, err := machine.Pebble(db).NewIter(nil)
	statetest.NoError(t, err)
	rows := map[string][]byte{}
	for it.First(); it.Valid(); it.Next() {
		rows[string(it.Key())] = append([]byte{}, it.Value()...)
	}
	statetest.NoError(t, it.Close())
	return rows
}
