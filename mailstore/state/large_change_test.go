package state

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

// The index follows changes that cover blocks in part, whether they share a batch or not.
func TestModSeqIndex(t *testing.T) {
	for _, together := range []bool{false, true} {
		r := newRig(t, vfs.NewMem())
		r.applyOK(openAccount(alice))
		var messages []*pb.Placed
		for n := range uint64(200) {
			messages = append(messages, placed(n+1, 100))
		}
		since := mailstore.ModSeq(r.applyOK(appendTo(alice, Inbox, messages...)).Modseq)
		var entries []cluster.Entry
		for _, c := range []*pb.Command{
			store(alice, Inbox, uids(60, 130, 191, 192), pb.StoreFlags_ADD, mailstore.FlagSeen),
			store(alice, Inbox, uids(63, 64), pb.StoreFlags_ADD, mailstore.FlagFlagged),
			expunge(alice, Inbox, uids(1, 61, 100, 128), true),
		} {
			if together {
				entries = append(entries, r.entry(c))
			} else {
				r.applyOK(c)
			}
		}
		r.apply(entries...)
		r.check()

		listChanged := func(since mailstore.ModSeq) (changed mailstore.UIDSet) {
			r.read(func(rd *Reader) {
				statetest.NoError(t, rd.Changed(alice, Inbox, since, Latest, func(m *MessageRow) error {
					changed = changed.Add(m.UID)
					return nil
				}))
			})
			return changed
		}
		statetest.Equal(t, "both stores", listChanged(since),
			mailstore.UIDSet{{First: 62, Last: 99}, {First: 129, Last: 130}, {First: 191, Last: 192}})
		statetest.Equal(t, "the second store", listChanged(since+1), mailstore.UIDSet{{First: 63, Last: 64}})
	}
}

// A command takes effect only if the operation that it follows has succeeded.
func TestAfter(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(alice))
	follow := func(before cluster.Entry) cluster.Entry {
		c := store(alice, Inbox, uids(1, 1), pb.StoreFlags_ADD, mailstore.FlagSeen)
		c.After = before.Op[:]
		return r.entry(c)
	}
	applyEntry := func(e cluster.Entry) pb.Code { return r.result(r.apply(e)[0]).Code }

	refused := r.entry(expunge(alice, 99, uids(1, 1), true))
	statetest.Equal(t, "the refused command", applyEntry(refused), pb.Code_NO_MAILBOX)
	statetest.Equal(t, "after a refusal", applyEntry(follow(refused)), pb.Code_STALE)
	unknown := cluster.Entry{Op: cluster.OpID{0xff}}
	statetest.Equal(t, "after an unknown operation", applyEntry(follow(unknown)), pb.Code_STALE)

	accepted := r.entry(deliver(alice, "INBOX", placed(1, 100)))
	statetest.Equal(t, "the delivery", applyEntry(accepted), pb.Code_OK)
	statetest.Equal(t, "after a success", applyEntry(follow(accepted)), pb.Code_OK)
}

// Messages of one command may share a content, and contents go with their last message.
func TestSharedContentsInOneCommand(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	dead := 0
	r.m.OnDead = func(_ cluster.GroupID, ids []mailstore.BodyID) { dead += len(ids) }
	r.applyOK(openAccount(alice))
	for n := range uint64(10) {
		r.applyOK(deliver(alice, "INBOX", placed(n+1, 100)))
	}
	r.applyOK(copyTo(alice, Inbox, uids(1, 5), Inbox, false))
	r.applyOK(copyTo(alice, Inbox, uids(1, 15), Inbox, false))
	r.check()
	r.applyOK(expunge(alice, Inbox, uids(2, 30), true))
	r.check()
	statetest.Equal(t, "dead bodies", dead, 9)
}
