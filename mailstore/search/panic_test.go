package search

import (
	"context"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

// poisoned is a world in which one message causes a panic.
type poisoned struct {
	*world
	poison mailstore.ContentID
	// late moves the panic from the extraction of the text to the writing of the segment.
	late  bool
	tries int
}

func (p *poisoned) Account(context.Context, mailstore.AccountID) (MailAccount, error) { return p, nil }

func (p *poisoned) Text(ctx context.Context, id mailstore.ContentID, dst []byte, limit int) ([]byte, int, error) {
	if id != p.poison {
		return p.world.Text(ctx, id, dst, limit)
	}
	p.tries++
	if p.late {
		return dst, -1, nil
	}
	panic("odd")
}

func TestPanicLeavesMessageToBeRead(t *testing.T) {
	for _, late := range []bool{false, true} {
		w := newWorld(t, 1)
		for n := range 5 {
			w.put(n+1, []string{"subject"}, []string{"needle"})
		}
		p := &poisoned{world: w, poison: contentID(3), late: late}
		x := openIndex(t, vfs.NewMem())
		in := newIndexer(x, p)
		for range 3 {
			testkit.NoError(t, x.Want(1))
			in.Changed(1)
			testkit.NoError(t, in.Round(t.Context()))
		}
		// compareAll fails if the index denies that a message has the needle.
		known, want := compareAll(t, x, w, "needle", true), 4
		if late {
			want = 0
		}
		if known != want || p.tries != 1 {
			t.Errorf("late %t: the index knows %d messages, want %d; the poison was tried %d times", late, known, want, p.tries)
		}
		_, compared := in.Compared()
		if !compared {
			t.Errorf("late %t: erasure waits for the account", late)
		}
	}
}
