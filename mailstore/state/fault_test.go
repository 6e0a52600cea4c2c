package state

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

// Readers see whole commands while others are applied: the counts of the
// mailbox are those of its rows, and moved messages are in one place.
func TestReadersUnderApply(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(alice, "a"))
	for i := range 50 {
		r.applyOK(deliver(alice, "", placed(uint64(i+1), 10)))
	}
	var es []cluster.Entry
	from, to := Inbox, mailstore.MailboxID(2)
	for i := range 120 {
		es = append(es, r.entry(copyTo(alice, from, uids(1, maxUID), to, true)))
		es = append(es, r.entry(store(alice, to, uids(1, maxUID), pb.StoreFlags_SET, mailstore.Flags(i%2))))
		from, to = to, from
	}
	var wg sync.WaitGroup
	var done atomic.Bool
	for range 2 {
		wg.Go(func() {
			for last := uint64(0); !done.Load(); {
				rd := r.m.Read()
				if rd.Index() < last {
					t.Errorf("the index went back from %d to %d", last, rd.Index())
				}
				last = rd.Index()
				total := 0
				for _, id := range []mailstore.MailboxID{1, 2} {
					b, _, err := rd.Mailbox(alice, id)
					if err != nil {
						t.Error(err)
					}
					unseen, n := uint32(0), uint32(0)
					if err := rd.Messages(alice, id, []mailstore.Range{{First: 1, Last: maxUID}}, func(m *MessageRow) error {
						n++
						if m.Flags&mailstore.FlagSeen == 0 {
							unseen++
						}
						return nil
					}); err != nil {
						t.Error(err)
					}
					if n != b.Exists || unseen != b.Unseen {
						t.Errorf("mailbox %d: %d and %d unseen, rows give %d and %d", id, b.Exists, b.Unseen, n, unseen)
					}
					total += int(n)
				}
				if total != 50 {
					t.Errorf("%d messages in both mailboxes", total)
				}
				if err := rd.Close(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	for _, e := range es {
		r.apply(e)
	}
	done.Store(true)
	wg.Wait()
	got, want, at, err := r.m.Recompute(t.Context(), nil)
	statetest.Equal(t, "recomputed", []any{got, at, err}, []any{want, r.index, nil})
}
