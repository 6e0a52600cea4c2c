package state

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
)

// Whatever a power loss leaves is the exact state after some entry, not before
// the last one that was synced, and replaying the rest gives the same digest.
func TestPowerLoss(t *testing.T) {
	for seed := range uint64(12) {
		rng := rand.New(rand.NewPCG(seed, 7))
		fs := vfs.NewCrashableMem()
		r := newRig(t, fs)
		digests := map[uint64]cluster.Digest{}
		var log []cluster.Entry
		synced := uint64(0)
		note := func(c *pb.Command) {
			e := r.entry(c)
			r.apply(e)
			log = append(log, e)
			digests[e.Index], _ = r.m.Digest()
		}
		note(openAccount(alice, "Archive"))
		crashAt := 20 + rng.IntN(300)
		for i := range crashAt {
			switch rng.IntN(6) {
			case 0:
				note(store(alice, Inbox, uids(1, uint32(i+1)), pb.StoreFlags_ADD, mailstore.Flags(rng.IntN(32))))
			case 1:
				note(expunge(alice, Inbox, uids(uint32(rng.IntN(i+1)+1), uint32(i+2)), false))
			case 2:
				note(copyTo(alice, Inbox, uids(1, uint32(i+1)), 2, rng.IntN(2) == 0))
			default:
				p := placed(uint64(i+1), 10, fmt.Sprint(i), fmt.Sprint(rng.IntN(i+1)))
				p.Content.Summary = bytes.Repeat([]byte{byte(i)}, rng.IntN(3000))
				note(deliver(alice, "", p))
			}
			if rng.IntN(25) == 0 {
				at, _, err := r.m.Sync()
				testkit.NoError(t, err)
				statetest.Equal(t, "synced", at, r.index)
				synced = at
			}
			if rng.IntN(60) == 0 {
				testkit.NoError(t, machine.Pebble(r.db).Flush())
			}
		}
		lost := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng})
		after := newRig(t, lost)
		at, _ := after.m.Applied()
		if at < synced {
			t.Fatalf("seed %d: synced to %d, after the loss %d", seed, synced, at)
		}
		got, _ := after.m.Digest()
		if at > 0 && got != digests[at] {
			t.Fatalf("seed %d: at %d the digest is %s, was %s", seed, at, got, digests[at])
		}
		after.check()
		// The index that a machine reports as durable on opening survives the next power
		// loss.
		again := newRig(t, lost.CrashClone(vfs.CrashCloneCfg{}))
		if i, _ := again.m.Applied(); i < after.m.Durable() || after.m.Durable() != at {
			t.Fatalf("seed %d: opened at %d, called %d durable, %d was", seed, at, after.m.Durable(), i)
		}
		again.close()
		after.apply(log...)
		a, ai := after.m.Digest()
		b, bi := r.m.Digest()
		statetest.Equal(t, "after the replay", []any{a, ai}, []any{b, bi})
		after.close()
		r.close()
	}
}

func TestVanishedMerges(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(alice))
	for i := range 30 {
		r.applyOK(deliver(alice, "", placed(uint64(i+1), 10)))
	}
	rows := func() (n int) {
		r.read(func(rd *Reader) {
			testkit.NoError(t, rd.Scan(rd.AccountKey(nil, tabVanished, alice), func(_, _ []byte) error { n++; return nil }))
		})
		return n
	}
	for i := range uint32(10) {
		r.applyOK(expunge(alice, Inbox, uids(2*i+1, 2*i+1), true))
	}
	statetest.Equal(t, "young rows", rows(), 10)
	r.now += (vanishedAge + 60) * 1000
	since := r.acct(alice).ModSeq
	for i := range uint32(9) {
		r.applyOK(expunge(alice, Inbox, uids(2*i+2, 2*i+2), true))
	}
	statetest.Equal(t, "old ones merged", rows(), 10)
	r.read(func(rd *Reader) {
		v, err := rd.Vanished(alice, Inbox, 0, Latest)
		statetest.Equal(t, "all", []any{v, err}, []any{[]mailstore.Range{{First: 1, Last: 19}}, nil})
		v, err = rd.Vanished(alice, Inbox, since, Latest)
		statetest.Equal(t, "late ones", []any{len(v), err}, []any{9, nil})
	})
	// A merged row that is full is left alone.
	full := vanishedRow{time: 1}
	for i := range mailstore.UID(30_000) {
		full.ranges = append(full.ranges, mailstore.Range{First: 100_000 + i*1000, Last: 100_000 + i*1000})
	}
	r.inApply(func(tx *machine.Tx) {
		b, err := r.m.loadMailbox(tx, alice, Inbox)
		statetest.NoError(t, err)
		key := mailboxModSeqKey(&r.m.Keys, nil, tabVanished, alice, Inbox, 1)
		at, err := tx.Put(key, machine.Absent, full.encode(nil))
		statetest.NoError(t, err)
		if more, err := r.m.mergeVanished(tx, b); err != nil || !more {
			t.Errorf("a full row: %v %v", more, err)
		}
		statetest.NoError(t, tx.Delete(key, at))
	})
	if b := r.box(alice, Inbox); b.full <= 1 {
		t.Errorf("merging begins at %d", b.full)
	}
}

func TestJump(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(alice, "a"))
	r.applyOK(deliver(alice, "", placed(1, 10)))
	before, acc := r.box(alice, Inbox), r.acct(alice)
	r.applyOK(&pb.Command{Op: &pb.Command_Jump{Jump: &pb.Jump{Uids: 1 << 20, Modseqs: 1 << 32}}})
	b := r.box(alice, Inbox)
	if b.UIDNext != before.UIDNext+1<<20 || b.HighestModSeq <= before.HighestModSeq+1<<32 || b.UIDValidity != before.UIDValidity {
		t.Errorf("jumped from %+v to %+v", before.Mailbox, b.Mailbox)
	}
	res := r.applyOK(&pb.Command{Op: &pb.Command_CreateMailbox{CreateMailbox: &pb.CreateMailbox{Account: uint64(alice), Name: statetest.Name("x")}}})
	if res.UidValidity < acc.NextValidity+1<<20/validityShare || res.Mailbox < acc.NextMailbox+1<<20 {
		t.Errorf("a new mailbox has id %d and UIDVALIDITY %d", res.Mailbox, res.UidValidity)
	}
	for range 16 {
		r.applyOK(&pb.Command{Op: &pb.Command_Jump{Jump: &pb.Jump{Uids: 1 << 28}}})
	}
	statetest.Equal(t, "a delivery to a full INBOX", r.applyOK(deliver(alice, "", placed(2, 10))).Stored[0].Code, pb.Code_LIMIT)
	r.wants(pb.Code_LIMIT, appendTo(alice, Inbox, placed(2, 10)))
}

func TestHandoffHoldsItsBody(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	var dead []mailstore.BodyID
	r.m.OnDead = func(_ cluster.GroupID, ids []mailstore.BodyID) { dead = append(dead, ids...) }
	r.applyOK(openAccount(alice))
	r.applyOK(deliver(alice, "", placed(1, 10)))
	h := &pb.OpenHandoff{Id: statetest.ID(5), Body: bodyID(1), BodySize: 6, Items: []*pb.OpenHandoff_Item{{Group: 2, Op: statetest.ID(6), Command: []byte("command")}}}
	open := &pb.Command{Op: &pb.Command_OpenHandoff{OpenHandoff: h}}
	r.applyOK(open)
	r.wants(pb.Code_EXISTS, open)
	r.applyOK(expunge(alice, Inbox, uids(1, 1), true))
	statetest.Equal(t, "dead while handed off", len(dead), 0)
	r.read(func(rd *Reader) {
		got, found, err := rd.Handoff([16]byte(statetest.ID(5)))
		statetest.Equal(t, "handoff", []any{got.Items, found, err}, []any{[]HandoffItem{{2, cluster.OpID(statetest.ID(6)), []byte("command")}}, true, nil})
		n := 0
		if err := rd.Handoffs(func(*HandoffRow) error { n++; return nil }); err != nil || n != 1 {
			t.Errorf("handoffs: %d %v", n, err)
		}
	})
	lost := &pb.Command{Op: &pb.Command_BodyLost{BodyLost: &pb.BodyLost{Body: bodyID(1)}}}
	r.applyOK(lost)
	for b, err := range r.m.BodiesAfter(cluster.BodyID{}) {
		t.Errorf("a lost body is live: %s %v", b.ID, err)
	}
	shut := &pb.Command{Op: &pb.Command_CloseHandoff{CloseHandoff: &pb.CloseHandoff{Id: statetest.ID(5)}}}
	r.applyOK(shut)
	r.wants(pb.Code_NO_SUCH, shut)
	r.wants(pb.Code_NO_SUCH, lost)
	statetest.Equal(t, "dead", len(dead), 1)
}

// A mailbox or account that is closed is gone for readers at once and from the
// disk once purged, in as many steps as that takes.
func TestPurgeInSteps(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(alice, "a"))
	r.applyOK(openAccount(bob, "a"))
	for i := range 20 {
		r.applyOK(deliver(alice, []string{"INBOX", "a"}[i%2], placed(uint64(i+1), 10, fmt.Sprint(i%3))))
	}
	r.applyOK(copyTo(alice, 2, uids(1, 5), Inbox, false))
	r.applyOK(expunge(alice, 2, uids(3, 4), true))
	r.applyOK(&pb.Command{Op: &pb.Command_DeleteMailbox{DeleteMailbox: &pb.DeleteMailbox{Account: uint64(alice), Mailbox: 2}}})
	statetest.Equal(t, "used", r.acct(alice).UsedMessages, 15)
	r.check()
	steps := func() (n int) {
		for {
			n++
			res := r.applyOK(&pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 3}}})
			r.check()
			if !res.More {
				return n
			}
		}
	}
	if n := steps(); n < 3 {
		t.Errorf("a mailbox of 8 messages was purged in %d steps of 3", n)
	}
	r.applyOK(&pb.Command{Op: &pb.Command_DeleteMailbox{DeleteMailbox: &pb.DeleteMailbox{Account: uint64(bob), Mailbox: 2}}})
	r.applyOK(&pb.Command{Op: &pb.Command_CloseAccount{CloseAccount: &pb.CloseAccount{Account: uint64(alice)}}})
	r.applyOK(&pb.Command{Op: &pb.Command_CloseAccount{CloseAccount: &pb.CloseAccount{Account: uint64(bob)}}})
	steps()
	r.read(func(rd *Reader) {
		needs, err := rd.NeedsPurge()
		statetest.Equal(t, "needs purge", []any{needs, err}, []any{false, nil})
	})
	left := r.tableRows()
	maps.DeleteFunc(left, func(table byte, _ int) bool { return !slices.Contains(tables, table) })
	statetest.Equal(t, "rows left", left, map[byte]int{tabAccount: 2})
	r.wants(pb.Code_GONE, store(alice, Inbox, uids(1, 1), pb.StoreFlags_ADD, 1))
	statetest.Equal(t, "deliver", r.applyOK(deliver(alice, "", placed(99, 1))).Stored[0].Code, pb.Code_GONE)
	// Compaction removes deleted rows from the files.
	testkit.NoError(t, machine.Pebble(r.db).Flush())
	testkit.NoError(t, r.db.Compact(t.Context()))
}

// A node that has just started answers a Purge as the others do: what they
// remember of it is part of the state.
func TestPurgeAfterRestart(t *testing.T) {
	fs := vfs.NewMem()
	stays, starts := newRig(t, vfs.NewMem()), newRig(t, fs)
	both := func(c *pb.Command) {
		t.Helper()
		e := stays.entry(c)
		statetest.Equal(t, "result", starts.result(starts.apply(e)[0]), stays.result(stays.apply(e)[0]))
	}
	both(openAccount(alice, "a"))
	for i := range 5 {
		both(deliver(alice, "a", placed(uint64(i+1), 10)))
	}
	// Many commands came, all of them today.
	starts.index = stays.index
	stays.age()
	starts.age()
	both(&pb.Command{Op: &pb.Command_DeleteMailbox{DeleteMailbox: &pb.DeleteMailbox{Account: uint64(alice), Mailbox: 2}}})
	starts.close()
	starts = newRig(t, fs)
	both(&pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 6}}})
	got, _ := starts.m.Digest()
	want, _ := stays.m.Digest()
	statetest.Equal(t, "digest", got, want)
}

// A Purge that has used up its limit leaves old operations to the next one: that
// it forgot one more would part a node from those with the build before.
func TestPurgeKeepsToItsLimit(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(alice, "a"))
	for i := range 12 {
		r.applyOK(deliver(alice, "a", placed(uint64(i+1), 10)))
	}
	r.applyOK(&pb.Command{Op: &pb.Command_DeleteMailbox{DeleteMailbox: &pb.DeleteMailbox{Account: uint64(alice), Mailbox: 2}}})
	r.age()
	r.now += 25 * 3600 * 1000          // ms
	before := r.tableRows()[tabOp] + 1 // with the Purge itself
	res := r.applyOK(&pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 13}}})
	statetest.Equal(t, "more", res.More, true)
	statetest.Equal(t, "forgotten", before-r.tableRows()[tabOp], 4) // as after any command
}

// Check detects a row that was changed outside the machine.
func TestCheckSeesDamage(t *testing.T) {
	key := func(k machine.Keys, tab byte) []byte { return k.TableKey(nil, tab) }
	for name, damage := range map[string]func(r *rig, b *pebble.Batch) error{
		"a row removed": func(r *rig, b *pebble.Batch) error {
			return b.Delete(messageKey(&r.m.Keys, nil, alice, Inbox, 1), nil)
		},
		"a row in no table": func(r *rig, b *pebble.Batch) error {
			return b.Set(append(key(r.m.Keys, 0x77), 1), nil, nil)
		},
		"a count": func(r *rig, b *pebble.Batch) error {
			row := r.box(alice, Inbox)
			row.Exists++
			return b.Set(mailboxKey(&r.m.Keys, nil, tabMailbox, alice, Inbox), row.encode(nil), nil)
		},
		"a body without reference": func(r *rig, b *pebble.Batch) error {
			return b.Set(r.m.IDKey(nil, tabBody, bodyID(77)), (&bodyRow{refs: 1}).encode(nil), nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, vfs.NewMem())
			r.applyOK(openAccount(alice))
			r.applyOK(deliver(alice, "", placed(1, 10)))
			b := machine.Pebble(r.db).NewBatch()
			testkit.NoError(t, damage(r, b))
			testkit.NoError(t, b.Commit(pebble.NoSync))
			ps, err := r.m.Check(t.Context())
			if err != nil || len(ps) == 0 {
				t.Errorf("found %v, %v", ps, err)
			}
			digest := false
			for _, p := range ps {
				digest = digest || p.Rule == 2
			}
			if !digest {
				t.Error("the digest did not see it")
			}
			// Do not let the check at the end fail.
			testkit.NoError(t, r.m.Close())
			testkit.NoError(t, r.db.Close())
			r.db = nil
		})
	}
}

// hooked is a mail machine that calls a function in place of every command.
type hooked struct {
	*Mail
	fn func(*machine.Tx)
}

func (h hooked) Execute(t *machine.Tx, _ *cluster.Entry, _ *pb.Command) (*pb.Result, error) {
	h.fn(t)
	return machine.Code(pb.Code_OK), nil
}

// inApply reopens the machine so that it calls fn within an Apply, and applies one entry.
func (r *rig) inApply(fn func(*machine.Tx)) {
	err := r.m.Close()
	r.m = &Mail{db: r.db}
	r.m.clearCaches()
	testkit.NoError(r.tb, errors.Join(err, r.m.Init(r.db, 1, hooked{r.m, fn}, tables)))
	r.applyOK(openAccount(alice))
}

// age executes as many commands as the machine remembers operations. They are empty and
// have no operation id.
func (r *rig) age() {
	es := make([]cluster.Entry, 100_000)
	for i := range es {
		r.index++
		es[i] = cluster.Entry{Index: r.index, Term: 3, Kind: cluster.KindCommand, Time: r.now}
	}
	r.apply(es...)
}

// tableRows counts the rows of each table.
func (r *rig) tableRows() map[byte]int {
	rows := map[byte]int{}
	r.read(func(rd *Reader) {
		testkit.NoError(r.tb, rd.Scan(rd.TableKey(nil, 0)[:machine.PrefixLen], func(k, _ []byte) error { rows[k[0]]++; return nil }))
	})
	return rows
}

// tabOp is the machine's table of remembered operations.
const tabOp = 0x0f
