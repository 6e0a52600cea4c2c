package search

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

// slowWorld is a world in which it takes time to open the account and to read a message.
type slowWorld struct {
	*world
	delay     time.Duration
	offloaded bool
}

func (w *slowWorld) Account(context.Context, mailstore.AccountID) (MailAccount, error) {
	time.Sleep(w.delay)
	return w, nil
}

func (w *slowWorld) Text(ctx context.Context, id mailstore.ContentID, dst []byte, limit int) ([]byte, int, error) {
	time.Sleep(w.delay)
	return w.world.Text(ctx, id, dst, limit)
}

func (w *slowWorld) Prefetch(context.Context, []mailstore.ContentID) {}

func (w *slowWorld) IsOffloaded(mailstore.ContentID) (bool, error) { return w.offloaded, nil }

func newSlowWorld(t *testing.T, id mailstore.AccountID, messages int, delay time.Duration) *slowWorld {
	w := &slowWorld{world: newWorld(t, id), delay: delay}
	for n := range messages {
		w.put(n, nil, []string{"TEXT"})
	}
	return w
}

// The indexer reports its work without holding a lock. Waiting for the bucket is no work.
func TestYield(t *testing.T) {
	const delay = 10 * workSlice
	for offloaded, perMessage := range map[bool]time.Duration{false: delay, true: workSlice} {
		synctest.Test(t, func(t *testing.T) {
			w := newSlowWorld(t, 1, 20, delay)
			w.offloaded = offloaded
			x := openIndex(t, vfs.NewMem())
			defer x.Close()
			in := newIndexer(x, w)
			var total time.Duration
			in.o.Yield = func(ctx context.Context, worked time.Duration) {
				total += worked
				// This takes every lock of the account.
				testkit.NoError(t, x.Renew(ctx, func(string) (bool, error) { return true, nil }))
				time.Sleep(workSlice)
			}
			testkit.NoError(t, in.Round(t.Context()))
			if want := 2*delay + 20*perMessage; total != want {
				t.Errorf("offloaded %t: reported %v of work, want %v", offloaded, total, want)
			}
		})
	}
}

func TestOverdueSweepDoesNotYield(t *testing.T) {
	for age, want := range map[time.Duration]bool{90 * time.Minute: true, 3 * time.Hour: false} {
		synctest.Test(t, func(t *testing.T) {
			w := newSlowWorld(t, 1, 5, workSlice)
			x := openIndex(t, vfs.NewMem())
			defer x.Close()
			in := newIndexer(x, w)
			in.SetSweep(time.Hour)
			testkit.NoError(t, in.Round(t.Context()))
			w.expunge(contentID(1))
			in.Changed(1)
			testkit.NoError(t, in.Round(t.Context()))
			time.Sleep(age)
			yielded := false
			in.o.Yield = func(context.Context, time.Duration) { yielded = true }
			testkit.NoError(t, in.Round(t.Context()))
			if yielded != want || x.Stats().Rewritten != 1 {
				t.Errorf("compared %v ago: yielded %t, %+v", age, yielded, x.Stats())
			}
		})
	}
}

// worlds is a Mail of the accounts 1, 2 and so on.
type worlds []*slowWorld

func (all worlds) Account(_ context.Context, id mailstore.AccountID) (MailAccount, error) {
	return all[id-1], nil
}

// Large accounts take turns, and another account's erasure waits for one turn at most.
func TestTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		small := newSlowWorld(t, 1, 5, 0)
		all := worlds{small, newSlowWorld(t, 2, 100, maxTurn/10), newSlowWorld(t, 3, 100, maxTurn/10)}
		x := openIndex(t, vfs.NewMem())
		defer x.Close()
		in := newIndexer(x, all, 1)
		testkit.NoError(t, in.Round(t.Context()))
		testkit.NoError(t, x.Want(2))
		testkit.NoError(t, x.Want(3))
		testkit.NoError(t, in.Round(t.Context()))

		small.expunge(contentID(1))
		small.put(5, nil, []string{"TEXT"})
		in.markDirty(1, true)
		testkit.NoError(t, in.Round(t.Context()))
		if _, known := askIndex(t, x, small.world, "TEXT", true, contentID(1)).Verdict(contentID(1)); known {
			t.Error("erasure waits for the large accounts")
		}
		testkit.NoError(t, in.Round(t.Context()))
		testkit.NoError(t, in.Round(t.Context()))
		reads := []int{small.reads, all[1].reads, all[2].reads}
		if want := []int{6, 22, 22}; !slices.Equal(reads, want) {
			t.Errorf("after two turns each, the accounts had %v reads, want %v", reads, want)
		}
		for len(in.queue) > 0 {
			testkit.NoError(t, in.Round(t.Context()))
		}
		for _, w := range all[1:] {
			if n := compareAll(t, x, w.world, "TEXT", true); n != 100 || w.reads != 100 {
				t.Errorf("%d are known after %d reads", n, w.reads)
			}
		}
	})
}

// Messages that fail slowly do not take every turn from those behind them, and are tried again later.
func TestUnreadableDoNotBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSlowWorld(t, 1, 30, maxTurn/10)
		for n := range 25 {
			w.letters[contentID(n)].late = true
		}
		x := openIndex(t, vfs.NewMem())
		defer x.Close()
		in := newIndexer(x, w)
		runRounds := func() (known int) {
			for range 4 {
				testkit.NoError(t, in.Round(t.Context()))
			}
			return compareAll(t, x, w.world, "TEXT", true)
		}
		if n := runRounds(); n != 5 {
			t.Errorf("%d are known", n)
		}
		for _, l := range w.letters {
			l.late = false
		}
		time.Sleep(in.o.Retry)
		if n := runRounds(); n != 30 {
			t.Errorf("later, %d are known", n)
		}
	})
}
