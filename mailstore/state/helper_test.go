package state

import (
	"context"
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
)

// rig is a mail machine with a counter of entries.
type rig struct {
	tb    testing.TB
	db    *machine.DB
	m     *Mail
	index uint64
	now   uint64
	ops   uint64
}

func testOptions(tb testing.TB) machine.Options {
	if _, bench := tb.(*testing.B); bench {
		return machine.Options{}
	}
	return machine.Options{CacheBytes: 8 << 20, MemTableBytes: 4 << 20}
}

// newRig opens group 1 in fs. When the test ends the consistency check runs
// and everything is closed.
func newRig(tb testing.TB, fs vfs.FS) *rig { return newRigIn(tb, fs, "state") }

func newRigIn(tb testing.TB, fs vfs.FS, dir string) *rig {
	tb.Helper()
	db, err := machine.Open(fs, dir, testOptions(tb))
	testkit.NoError(tb, err)
	m, err := Open(db, 1)
	testkit.NoError(tb, err)
	r := &rig{tb: tb, db: db, m: m, now: max(statetest.StartTime, m.Time())}
	r.index, _ = m.Applied()
	tb.Cleanup(r.close)
	return r
}

func (r *rig) close() {
	if r.db == nil {
		return
	}
	r.check()
	if err := r.m.Close(); err != nil {
		r.tb.Error(err)
	}
	if err := r.db.Close(); err != nil {
		r.tb.Error(err)
	}
	r.db = nil
}

func (r *rig) check() {
	r.tb.Helper()
	ps, err := r.m.Check(context.Background())
	if err != nil {
		r.tb.Errorf("check: %v", err)
	}
	for _, p := range ps {
		r.tb.Errorf("check: %s", p)
	}
}

// entry makes the next entry, with an operation id of its own.
func (r *rig) entry(c *pb.Command) cluster.Entry {
	r.tb.Helper()
	r.index++
	r.ops++
	r.now += 10
	return cluster.Entry{
		Index: r.index, Term: 3, Kind: cluster.KindCommand, Time: r.now, First: r.now,
		Op: statetest.OpID(r.ops), Command: statetest.Encode(r.tb, c),
	}
}

func (r *rig) apply(es ...cluster.Entry) []cluster.Result {
	r.tb.Helper()
	res, err := r.m.Apply(es)
	if err != nil {
		r.tb.Fatalf("apply: %v", err)
	}
	return res
}

func (r *rig) result(v cluster.Result) *pb.Result {
	r.tb.Helper()
	if v.Skipped {
		r.tb.Fatal("entry was skipped")
	}
	res, err := command.DecodeResult(v.Value)
	testkit.NoError(r.tb, err)
	return res
}

func (r *rig) do(c *pb.Command) *pb.Result {
	r.tb.Helper()
	return r.result(r.apply(r.entry(c))[0])
}

func (r *rig) applyOK(c *pb.Command) *pb.Result {
	r.tb.Helper()
	return r.wants(pb.Code_OK, c)
}

func (r *rig) wants(want pb.Code, c *pb.Command) *pb.Result {
	r.tb.Helper()
	res := r.do(c)
	if res.Code != want {
		r.tb.Fatalf("%T answered %s, want %s", c.Op, res.Code, want)
	}
	return res
}

// read runs fn with a reader.
func (r *rig) read(fn func(*Reader)) {
	r.tb.Helper()
	rd := r.m.Read()
	fn(rd)
	testkit.NoError(r.tb, rd.Close())
}

func (r *rig) box(a mailstore.AccountID, id mailstore.MailboxID) (row MailboxRow) {
	r.tb.Helper()
	r.read(func(rd *Reader) {
		var found bool
		var err error
		if row, found, err = rd.Mailbox(a, id); err != nil || !found {
			r.tb.Fatalf("mailbox %d: found %v, %v", id, found, err)
		}
	})
	return row
}

func (r *rig) acct(a mailstore.AccountID) (row AccountRow) {
	r.tb.Helper()
	r.read(func(rd *Reader) {
		var found bool
		var err error
		if row, found, err = rd.Account(a); err != nil || !found {
			r.tb.Fatalf("account: found %v, %v", found, err)
		}
	})
	return row
}

// list describes the messages of a mailbox, one string each.
func (r *rig) list(a mailstore.AccountID, id mailstore.MailboxID) (out []string) {
	r.tb.Helper()
	r.read(func(rd *Reader) {
		testkit.NoError(r.tb, rd.Messages(a, id, []mailstore.Range{{First: 1, Last: maxUID}}, func(m *MessageRow) error {
			out = append(out, fmt.Sprintf("%d f%02x k%v", m.UID, m.Flags, m.Keywords))
			return nil
		}))
	})
	return out
}

func kw(names ...string) (out []*pb.Keyword) {
	for _, n := range names {
		out = append(out, &pb.Keyword{Hash: statetest.Hash("kw" + n), Sealed: []byte(n)})
	}
	return out
}

func contentID(n uint64) []byte {
	var id [16]byte
	binary.BigEndian.PutUint64(id[:], n)
	return id[:]
}

func bodyID(n uint64) []byte {
	var id [32]byte
	binary.LittleEndian.PutUint64(id[:], n*0x9e3779b97f4a7c15)
	return id[:]
}

func placed(n uint64, size uint32, threads ...string) *pb.Placed {
	p := &pb.Placed{
		Content: &pb.Content{
			Id: contentID(n), Body: bodyID(n), BodySize: size/2 + 1, WrappedKey: []byte("a wrapped key of this message"),
			Summary: []byte("a sealed summary"), Size: size, Threads: [][]byte{{}}, Subject: statetest.Hash("subject"),
		},
		InternalDate: 1_700_000_000 + int64(n), Zone: 60,
	}
	for i, s := range threads {
		if i == 0 {
			p.Content.Threads[0] = nil
			if s != "" {
				p.Content.Threads[0] = statetest.Hash("t" + s)
			}
			continue
		}
		p.Content.Threads = append(p.Content.Threads, statetest.Hash("t"+s))
	}
	return p
}

func openAccount(a mailstore.AccountID, boxes ...string) *pb.Command {
	o := &pb.OpenAccount{Account: uint64(a)}
	for _, b := range append([]string{"INBOX"}, boxes...) {
		o.Mailboxes = append(o.Mailboxes, &pb.CreateMailbox{Name: statetest.Name(b), Subscribe: true})
	}
	return &pb.Command{Op: &pb.Command_OpenAccount{OpenAccount: o}}
}

func deliver(a mailstore.AccountID, box string, p *pb.Placed) *pb.Command {
	to := &pb.Deliver_To{Account: uint64(a), Message: p}
	if box != "" {
		to.Mailbox = statetest.Hash(box)
	}
	return &pb.Command{Op: &pb.Command_Deliver{Deliver: &pb.Deliver{To: []*pb.Deliver_To{to}}}}
}

func appendTo(a mailstore.AccountID, box mailstore.MailboxID, ps ...*pb.Placed) *pb.Command {
	return &pb.Command{Op: &pb.Command_Append{Append: &pb.Append{Account: uint64(a), Mailbox: uint32(box), Messages: ps}}}
}

func uids(r ...uint32) (out []*pb.UIDRange) {
	for i := 0; i < len(r); i += 2 {
		out = append(out, &pb.UIDRange{First: r[i], Last: r[i+1]})
	}
	return out
}

func store(a mailstore.AccountID, box mailstore.MailboxID, rs []*pb.UIDRange, mode pb.StoreFlags_Mode, f mailstore.Flags, ks ...*pb.Keyword) *pb.Command {
	return &pb.Command{Op: &pb.Command_StoreFlags{StoreFlags: &pb.StoreFlags{
		Account: uint64(a), Mailbox: uint32(box), Uids: rs, Mode: mode, Flags: uint32(f), Keywords: ks,
	}}}
}

func expunge(a mailstore.AccountID, box mailstore.MailboxID, rs []*pb.UIDRange, all bool) *pb.Command {
	return &pb.Command{Op: &pb.Command_Expunge{Expunge: &pb.Expunge{Account: uint64(a), Mailbox: uint32(box), Uids: rs, Any: all}}}
}

func copyTo(a mailstore.AccountID, box mailstore.MailboxID, rs []*pb.UIDRange, to mailstore.MailboxID, move bool) *pb.Command {
	return &pb.Command{Op: &pb.Command_Copy{Copy: &pb.Copy{Account: uint64(a), Mailbox: uint32(box), Uids: rs, Target: uint32(to), Move: move}}}
}
