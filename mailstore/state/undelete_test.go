package state

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
)

func keepFor(a mailstore.AccountID, seconds uint32) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetUndelete{SetUndelete: &pb.SetUndelete{Account: uint64(a), Seconds: seconds}}}
}

func undeleteTo(a mailstore.AccountID, name *pb.Name, limit int, deletions ...uint64) *pb.Command {
	return &pb.Command{Op: &pb.Command_Undelete{Undelete: &pb.Undelete{
		Account: uint64(a), Deletions: deletions, Create: []*pb.CreateMailbox{{Name: name}}, Limit: uint32(limit),
	}}}
}

func purgeUpTo(limit int) *pb.Command {
	return &pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: uint32(limit)}}}
}

func dropMailbox(a mailstore.AccountID, box mailstore.MailboxID) *pb.Command {
	return &pb.Command{Op: &pb.Command_DeleteMailbox{DeleteMailbox: &pb.DeleteMailbox{Account: uint64(a), Mailbox: uint32(box)}}}
}

// deletingCommand draws a command for account 1 that often deletes mail.
func (g *gen) deletingCommand() *pb.Command {
	box := mailstore.MailboxID(g.int("mailbox", 1, 4))
	switch g.int("deleting", 0, 11) {
	case 0, 1, 2:
		return deliver(1, rapid.SampledFrom(genNames).Draw(g.T, "to"), g.placed())
	case 3, 4:
		return expunge(1, box, g.ranges(), true)
	case 5, 6:
		return copyTo(1, box, uids(1, 40), g.box(), false)
	case 7:
		return dropMailbox(1, mailstore.MailboxID(g.int("mailbox", 2, 8)))
	case 8:
		return purgeUpTo(g.int("limit", 1, 4))
	case 9, 10:
		var deletions []uint64
		for first, i := g.int("deletion", 1, 100), 0; i < 20; i++ {
			deletions = append(deletions, uint64(first+i))
		}
		return undeleteTo(1, g.name(), g.int("limit", 1, 4), deletions...)
	}
	return &pb.Command{Op: &pb.Command_CreateMailbox{CreateMailbox: &pb.CreateMailbox{Account: 1, Name: g.name()}}}
}

// Replicas agree, and the rows fit together after every command, with quotas, expiry, purges
// and closing at any point.
func TestUndeleteReplicas(t *testing.T) {
	for seed := range uint64(8) {
		n := uint64(0)
		commands := rapid.Custom(func(rt *rapid.T) *pb.Command {
			g := &gen{T: rt, n: n}
			defer func() { n = g.n }()
			switch g.int("rare", 0, 40) {
			case 10, 11:
				return keepFor(1, rapid.SampledFrom([]uint32{60, 5, 0, command.MaxUndeleteSeconds}).Draw(rt, "seconds"))
			case 12:
				return &pb.Command{Op: &pb.Command_PurgeDeleted{PurgeDeleted: &pb.PurgeDeleted{Account: 1, Limit: 2}}}
			case 13, 14:
				return &pb.Command{Op: &pb.Command_UpdateAccount{UpdateAccount: &pb.UpdateAccount{Account: 1, QuotaBytes: new(uint64(g.int("bytes", 0, 60)))}}}
			case 16, 17:
				return setPreserved(1, true, 0)
			case 15:
				return &pb.Command{Op: &pb.Command_Jump{Jump: &pb.Jump{Modseqs: 3, Uids: 1}}}
			}
			return g.deletingCommand()
		})
		script := map[int]*pb.Command{
			0: openAccount(1, "a", "b", "c"), 1: keepFor(1, command.MaxUndeleteSeconds),
			170: {Op: &pb.Command_CloseAccount{CloseAccount: &pb.CloseAccount{Account: 1}}},
		}
		dbs, step := []*machine.DB{openDB(t), openDB(t)}, -1
		statetest.Replicas(t, seed, func(i int) (*Mail, error) { return Open(dbs[i], 1) }, func(rng *rand.Rand) *pb.Command {
			if step++; script[step] != nil {
				return script[step]
			} else if step > 170 {
				return purgeUpTo(5)
			}
			return commands.Example(rng.IntN(1 << 30))
		})
	}
}

// restoreAll undeletes everything into INBOX.
func (r *rig) restoreAll(a mailstore.AccountID) (restored uint32) {
	var deletions []uint64
	r.read(func(rd *Reader) {
		statetest.NoError(r.tb.(*testing.T), rd.Deletions(a, func(d *DeletionRow) error { deletions = append(deletions, uint64(d.ModSeq)); return nil }))
	})
	for more := true; more; {
		res := r.applyOK(undeleteTo(a, statetest.Name("INBOX"), 3, deletions...))
		restored, more = restored+res.Restored, res.More
	}
	return restored
}

// listContents returns the distinct contents in an account's mailboxes, sorted.
func (r *rig) listContents(a mailstore.AccountID) (out []string) {
	r.read(func(rd *Reader) {
		boxes, err := rd.Mailboxes(a)
		statetest.NoError(r.tb.(*testing.T), err)
		for _, b := range boxes {
			statetest.NoError(r.tb.(*testing.T), rd.Messages(a, b.ID, []mailstore.Range{{First: 1, Last: maxUID}}, func(m *MessageRow) error {
				out = append(out, string(m.Content[:]))
				return nil
			}))
		}
	})
	slices.Sort(out)
	return slices.Compact(out)
}

// Without a quota, no sequence of commands loses a message within the undelete time.
func TestUndeleteLosesNothing(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		r, g := newRig(t, vfs.NewMem()), &gen{T: rt}
		defer r.close()
		r.applyOK(openAccount(1, "a", "b", "c"))
		r.applyOK(keepFor(1, 3600))
		var want []string
		for range g.int("steps", 20, 60) {
			c := g.deletingCommand()
			if r.do(c); c.GetDeliver() != nil {
				want = append(want, string(c.GetDeliver().To[0].Message.Content.Id))
			}
		}
		r.restoreAll(1)
		if slices.Sort(want); !slices.Equal(r.listContents(1), slices.Compact(want)) {
			rt.Fatal("the account does not have exactly the delivered messages")
		}
		if n := r.restoreAll(1); n != 0 {
			rt.Fatalf("%d messages came back twice", n)
		}
	})
}

// A thief uploads and deletes mail before and after deleting the real mail, and copies that into
// mailboxes that are deleted too. The hidden mail stays bounded, and the real mail comes back.
func TestHiddenMailIsBounded(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(1))
	r.applyOK(keepFor(1, 3600))
	setQuota := func(n uint64) {
		r.applyOK(&pb.Command{Op: &pb.Command_UpdateAccount{UpdateAccount: &pb.UpdateAccount{Account: 1, QuotaBytes: &n}}})
	}
	setQuota(1000)
	r.applyOK(appendTo(1, Inbox, placed(1, 200), placed(2, 200)))
	genuine, n := r.listContents(1), uint64(10)
	flood := func() {
		for range 50 {
			n++
			uid := r.applyOK(appendTo(1, Inbox, placed(n, 100))).Stored[0].Uid
			r.applyOK(expunge(1, Inbox, uids(uid, uid), true))
		}
	}
	flood()
	for range 3 * maxHiddenCopies {
		box := mailstore.MailboxID(r.applyOK(&pb.Command{Op: &pb.Command_CreateMailbox{CreateMailbox: &pb.CreateMailbox{Account: 1, Name: statetest.Name("x")}}}).Mailbox)
		r.applyOK(copyTo(1, Inbox, uids(1, 2), box, false))
		r.applyOK(dropMailbox(1, box))
		r.applyOK(purgeUpTo(100))
	}
	r.applyOK(expunge(1, Inbox, uids(1, 2), true))
	flood()
	r.read(func(rd *Reader) {
		if u, err := rd.Undelete(1); err != nil || u.contentBytes > 2000 || u.Messages > 20+2*maxHiddenCopies {
			t.Errorf("%+v, %v", u, err)
		}
	})
	setQuota(0)
	if r.restoreAll(1); !slices.Equal(r.listContents(1)[:2], genuine) {
		t.Error("the real mail was pushed out")
	}
}
