package logstore

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
)

// stallable is a disk whose syncs wait for a value on the channel, if it is set.
type stallable struct{ word chan error }

func (s *stallable) MaybeError(op errorfs.Op) error {
	if op.Kind == errorfs.OpFileSyncData {
		return <-s.word
	}
	return nil
}

func (s *stallable) String() string { return "stallable" }

// allow lets one sync end.
func (s *stallable) allow(err error) { s.word <- err }

func openStallable(t *testing.T) (*Store, *stallable) {
	t.Helper()
	d := &stallable{word: make(chan error)}
	o := baseOptions(t.TempDir())
	o.CacheBytes = 1
	failed := false
	opened := make(chan struct{})
	go func() { // allow the syncs needed for opening
		for {
			select {
			case d.word <- nil:
			case <-opened:
				return
			}
		}
	}()
	o.Journal = openJournal(t, errorfs.Wrap(vfs.NewMem(), d), journal.Options{Fatal: func(error) { failed = true }})
	s, err := Open(o)
	testkit.NoError(t, err)
	testkit.NoError(t, s.StoreLogs(entries(1, 1, 1, "x")))
	testkit.NoError(t, s.WaitDurable(1))
	opened <- struct{}{}
	t.Cleanup(func() {
		close(d.word)
		if err := s.Close(); err != nil && !failed {
			t.Error(err)
		}
		testkit.NoError(t, o.Journal.Close())
	})
	return s, d
}

// goes runs f and returns a channel with its result.
func goes(f func() error) <-chan error {
	ch := make(chan error, 1)
	go func() { ch <- f() }()
	return ch
}

func waits(t *testing.T, what string, ch <-chan error) {
	t.Helper()
	select {
	case err := <-ch:
		t.Errorf("%s did not wait: %v", what, err)
	case <-time.After(20 * time.Millisecond):
	}
}

// TestAhead: StoreLogs returns before commands are synced, and every operation that
// needs them durable waits.
func TestAhead(t *testing.T) {
	s, d := openStallable(t)
	testkit.NoError(t, s.StoreLogs(entries(2, 2, 1, "x")))
	var l raft.Log
	testkit.NoError(t, s.GetLog(3, &l))
	if last, _ := s.LastIndex(); string(l.Data) != "x 3" || last != 3 || s.Durable() != 1 {
		t.Errorf("entry 3 is %q, the log ends at %d, durable is %d", l.Data, last, s.Durable())
	}
	testkit.NoError(t, s.WaitDurable(1))
	if s.Busy() == 0 {
		t.Error("the disk owes nothing")
	}
	two := goes(func() error { return s.WaitDurable(2) })
	waits(t, "WaitDurable", two)
	// A flush takes only entries that are durable in the journal, because their bodies
	// precede them there.
	testkit.NoError(t, s.Compact())
	if last, err := s.db.LastIndex(); err != nil || last != 1 {
		t.Errorf("the file has %d entries, %v", last, err)
	}
	d.allow(nil)
	testkit.NoError(t, <-two)
	if s.Durable() != 3 || s.Busy() != 0 {
		t.Errorf("durable is %d, busy %v", s.Durable(), s.Busy())
	}

	// Raft acts on these as soon as it counts them.
	conf := entries(4, 2, 1, "x")
	conf[1].Type = raft.LogConfiguration
	stored := goes(func() error { return s.StoreLogs(conf) })
	waits(t, "a configuration", stored)
	d.allow(nil)
	testkit.NoError(t, <-stored)

	// Deleting an unsynced suffix waits for its sync.
	testkit.NoError(t, s.StoreLogs(entries(6, 1, 1, "x")))
	cut := goes(func() error { return s.DeleteRange(6, 6) })
	waits(t, "DeleteRange", cut)
	d.allow(nil)
	testkit.NoError(t, <-cut)
	if s.Durable() != 5 {
		t.Errorf("durable is %d", s.Durable())
	}
}

// TestAheadFails: a sync that fails after StoreLogs has returned stops the store.
func TestAheadFails(t *testing.T) {
	s, d := openStallable(t)
	reports := 0
	s.o.OnError = func(error) { reports++ }
	testkit.NoError(t, s.StoreLogs(entries(2, 1, 1, "x")))
	d.allow(errorfs.ErrInjected)
	if err := s.WaitDurable(2); err == nil {
		t.Error("durable on a disk that failed")
	}
	if s.Durable() != 1 {
		t.Errorf("durable is %d", s.Durable())
	}
	if err := s.StoreLogs(entries(3, 1, 1, "x")); err == nil {
		t.Error("stored after a failure")
	}
	if reports != 1 {
		t.Errorf("reported %d times", reports)
	}
}
