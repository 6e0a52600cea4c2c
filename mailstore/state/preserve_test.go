package state

import (
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

func setPreserved(a mailstore.AccountID, preserved bool, version uint64) *pb.Command {
	c := &pb.SetPreserved{Account: uint64(a), Preserved: preserved, Version: version}
	return &pb.Command{Op: &pb.Command_SetPreserved{SetPreserved: c}}
}

func discard(a mailstore.AccountID, p *pb.Placed) *pb.Command {
	c := deliver(a, "", p)
	c.GetDeliver().To[0].Filtered = &pb.Filtered{}
	return c
}

func (r *rig) readPreservation(a mailstore.AccountID) (row PreservationRow) {
	r.read(func(rd *Reader) {
		var err error
		row, err = rd.Preservation(a)
		testkit.NoError(r.tb, err)
	})
	return row
}

// purgeAll purges in small pieces until nothing is left.
func (r *rig) purgeAll() {
	for more := true; more; {
		more = r.applyOK(purgeUpTo(2)).More
	}
}

// listHidden returns the contents of an account's recoverable messages.
func (r *rig) listHidden(a mailstore.AccountID) (contents []string) {
	r.read(func(rd *Reader) {
		testkit.NoError(r.tb, rd.Deletions(a, func(d *DeletionRow) error {
			return rd.DeletedMessages(a, d.ModSeq, 1, func(m *MessageRow) error {
				contents = append(contents, string(m.Content[:]))
				return nil
			})
		}))
	})
	return contents
}

// listPreserved returns the contents of an account's preserved messages.
func (r *rig) listPreserved(a mailstore.AccountID) (contents []string) {
	r.read(func(rd *Reader) {
		var from mailstore.MailboxID
		for {
			f, found, err := rd.FirstPreservedFolder(a, from)
			testkit.NoError(r.tb, err)
			if !found {
				return
			}
			if f.ID != Unstored && len(f.Sealed) == 0 {
				r.tb.Errorf("the preserved folder %d has no name", f.ID)
			}
			testkit.NoError(r.tb, rd.PreservedMessages(a, f.ID, 1, func(m *MessageRow) error {
				contents = append(contents, string(m.Content[:]))
				return nil
			}))
			from = f.ID + 1
		}
	})
	return contents
}

// destroyingCommand draws a command for account 1 that often destroys mail for good.
func (g *gen) destroyingCommand() *pb.Command {
	switch g.int("destroying", 0, 15) {
	case 10:
		return keepFor(1, rapid.SampledFrom([]uint32{0, 1, 3600}).Draw(g.T, "seconds"))
	case 11:
		return &pb.Command{Op: &pb.Command_PurgeDeleted{PurgeDeleted: &pb.PurgeDeleted{Account: 1, Limit: 2}}}
	case 12:
		c := &pb.UpdateAccount{Account: 1, QuotaBytes: new(uint64(g.int("bytes", 0, 60)))}
		return &pb.Command{Op: &pb.Command_UpdateAccount{UpdateAccount: c}}
	case 13:
		return discard(1, g.placed())
	case 14:
		c := appendTo(1, Inbox, g.placed())
		c.GetAppend().Replace = uint32(g.int("replaced", 1, 5))
		return c
	}
	return g.deletingCommand()
}

// A preserved account loses no message, and answers each command as an account that is not preserved.
// After the end, both hold the same.
func TestPreservationKeepsAllAndShowsNothing(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		kept := newRig(t, vfs.NewMem())
		defer kept.close()
		plain := newRig(t, vfs.NewMem())
		defer plain.close()
		runBoth := func(c *pb.Command) *pb.Result {
			got := kept.do(c)
			want := plain.do(c)
			if !proto.Equal(got, want) {
				rt.Fatalf("%v: the preserved account answers %v, the other %v", c, got, want)
			}
			return got
		}
		runBoth(openAccount(1, "a", "b", "c"))
		kept.applyOK(setPreserved(1, true, 0))
		plain.applyOK(setPreserved(1, false, 0))

		g := &gen{T: rt}
		var want []string
		for range g.int("steps", 20, 60) {
			c := g.destroyingCommand()
			content := c.GetDeliver().GetTo()
			appended := c.GetAppend().GetMessages()
			if len(content) > 0 && slices.Contains(want, string(content[0].Message.Content.Id)) {
				continue // a proposer never repeats the id of a content that was deleted
			}
			if len(appended) > 0 && slices.Contains(want, string(appended[0].Content.Id)) {
				continue
			}
			res := runBoth(c)
			if len(content) > 0 {
				want = append(want, string(content[0].Message.Content.Id))
			}
			if len(appended) > 0 && res.Code == pb.Code_OK {
				want = append(want, string(appended[0].Content.Id))
			}
		}
		kept.purgeAll()
		plain.purgeAll()
		kept.check()

		isSame := kept.acct(1).UsedBytes == plain.acct(1).UsedBytes && slices.Equal(kept.listHidden(1), plain.listHidden(1))
		if !isSame {
			rt.Fatal("the preservation shows in the quota or in the recoverable mail")
		}
		got := slices.Concat(kept.listContents(1), kept.listHidden(1), kept.listPreserved(1))
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(slices.Compact(got), want) {
			rt.Fatal("the account does not have exactly the messages that it got")
		}

		kept.applyOK(setPreserved(1, false, kept.readPreservation(1).Version))
		kept.purgeAll()
		if row := kept.readPreservation(1); row != (PreservationRow{}) || len(kept.listPreserved(1)) > 0 {
			rt.Fatalf("the preservation has ended, and leaves %+v", row)
		}
	})
}

// An export purges until nothing more is reported, so that must include the deletions that have expired.
func TestPurgeReportsExpiredDeletions(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(1, "a"))
	r.applyOK(keepFor(1, 3600))
	r.applyOK(appendTo(1, Inbox, placed(1, 100)))
	r.applyOK(expunge(1, Inbox, uids(1, 1), true))
	r.applyOK(keepFor(1, 0))
	r.applyOK(dropMailbox(1, Inbox+1))
	if !r.applyOK(purgeUpTo(1)).More {
		t.Error("the deleted mailbox has used up the limit, and the expired deletion is not reported")
	}
}

func TestReplyDoesNotJoinPreservedThread(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(1))
	r.applyOK(setPreserved(1, true, 0))
	r.applyOK(appendTo(1, Inbox, placed(1, 100, "first")))
	r.applyOK(expunge(1, Inbox, uids(1, 1), true))
	r.applyOK(appendTo(1, Inbox, placed(2, 100, "second", "first")))
	r.read(func(rd *Reader) {
		reply, _, err := rd.Content(1, mailstore.ContentID(contentID(2)))
		if err != nil || reply.Thread != reply.ID {
			t.Errorf("the reply has the thread %x; error %v", reply.Thread, err)
		}
	})
}

func TestLateEndDoesNotEndConfirmedPreservation(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(1))
	r.applyOK(setPreserved(1, true, 0))
	late := setPreserved(1, false, r.readPreservation(1).Version)
	r.applyOK(setPreserved(1, true, 0))
	r.wants(pb.Code_CONFLICT, late)
	if !r.readPreservation(1).Active {
		t.Error("the preservation has ended")
	}
}

func TestRestoreDropsPreservedMessageWithoutBody(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(1))
	r.applyOK(keepFor(1, 3600))
	r.applyOK(setPreserved(1, true, 0))
	r.applyOK(discard(1, placed(1, 100)))
	r.applyOK(discard(1, placed(2, 100)))
	r.applyOK(appendTo(1, Inbox, placed(3, 100)))
	r.applyOK(expunge(1, Inbox, uids(1, 1), true))
	drop := &pb.DropContents{Account: 1, Contents: [][]byte{contentID(1), contentID(3)}}
	r.applyOK(&pb.Command{Op: &pb.Command_DropContents{DropContents: drop}})
	if got := r.listPreserved(1); !slices.Equal(got, []string{string(contentID(2))}) {
		t.Errorf("the preserved contents are %x", got)
	}
}

// The events of a preserved account outlast the trace, but not the account.
func TestExpiredEventsArePreserved(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(1))
	r.applyOK(openAccount(2))
	r.applyOK(setPreserved(1, true, 0))
	r.applyOK(discard(1, placed(1, 100)))
	add := &pb.AddTrace{}
	for account := range uint64(3) {
		event := &pb.AddTrace_Event{Account: account, Ring: uint32(mailstore.RingRefused), Sealed: []byte("event")}
		add.Events = append(add.Events, event)
	}
	r.applyOK(&pb.Command{Op: &pb.Command_AddTrace{AddTrace: add}})
	r.applyOK(&pb.Command{Op: &pb.Command_ExpireTrace{ExpireTrace: &pb.ExpireTrace{Limit: 10}}})
	expectEvents := func(a mailstore.AccountID, want int) {
		t.Helper()
		r.read(func(rd *Reader) {
			rows, err := rd.PreservedEvents(a, 0, 10)
			statetest.NoError(t, err)
			if len(rows) != want {
				t.Errorf("account %v has %d preserved events, want %d", a, len(rows), want)
			}
		})
	}
	expectEvents(1, 1)
	expectEvents(2, 0)

	r.applyOK(&pb.Command{Op: &pb.Command_CloseAccount{CloseAccount: &pb.CloseAccount{Account: 1}}})
	r.purgeAll()
	expectEvents(1, 0)
}
