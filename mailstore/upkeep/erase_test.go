package upkeep

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

// TestRotate rotates keys repeatedly. Stored data stays readable across a restart, and
// exactly the unused keys are destroyed.
func TestRotate(t *testing.T) {
	dir := t.TempDir()
	ring := newRing(t)
	defer ring.Close()
	states := filepath.Join(dir, "state")
	open := func() (*machine.DB, *directory.Machine) {
		db, err := machine.Open(cryptfs.New(vfs.Default, ring.Files()), states, machine.Options{})
		testkit.NoError(t, err)
		d, err := directory.Open(db)
		testkit.NoError(t, err)
		return db, d
	}
	db, d := open()
	put := func(i uint64) {
		b, err := command.Encode(&pb.Command{Op: &pb.Command_PutGroup{PutGroup: &pb.PutGroup{Group: uint32(i)}}})
		testkit.NoError(t, err)
		if _, err := d.Apply([]cluster.Entry{{Index: i, Term: 1, Kind: cluster.KindCommand, Time: i, Op: cluster.OpID{byte(i)}, Command: b}}); err != nil {
			t.Fatal(err)
		}
	}
	oldest := keyring.Epoch(1)
	for i := uint64(1); i <= 6; i++ {
		put(i)
		testkit.NoError(t, rotateAll(t, ring, []rewritten{{states, db.Compact}}, func() (keyring.Epoch, error) { return oldest, nil }))
		used, err := cryptfs.EpochsInUse(vfs.Default, states)
		testkit.NoError(t, err)
		for e := range used {
			if !slices.Contains(ring.FileKeyEpochs(), keyring.Epoch(e)) {
				t.Fatalf("round %d: a file uses key %d, which is destroyed", i, e)
			}
		}
		if i == 3 {
			if got := ring.LogKeyEpochs(); !slices.Contains(got, 1) {
				t.Fatalf("log keys %v: the first is still needed", got)
			}
			oldest = 4
		}
	}
	if got := ring.LogKeyEpochs(); got[0] < 4 || len(got) > 4 {
		t.Errorf("log keys %v are left, those from 4 on are needed", got)
	}
	if got := ring.FileKeyEpochs(); len(got) != 2 {
		t.Errorf("file keys %v are left, want the last two", got)
	}
	failed := errors.New("no log")
	if err := rotateAll(t, ring, []rewritten{{states, db.Compact}}, func() (keyring.Epoch, error) { return 0, failed }); !errors.Is(err, failed) {
		t.Errorf("an error is lost: %v", err)
	}
	testkit.NoError(t, errors.Join(d.Close(), db.Close()))
	db, d = open()
	r := d.Read()
	groups, err := r.Groups()
	testkit.NoError(t, errors.Join(err, r.Close()))
	if len(groups) != 6 {
		t.Errorf("%d groups after a restart, not 6", len(groups))
	}
	for i := uint64(7); i <= 8; i++ {
		put(i)
		testkit.NoError(t, rotateAll(t, ring, []rewritten{{states, db.Compact}}, func() (keyring.Epoch, error) { return 6, nil }))
	}
	names, err := vfs.Default.List(states)
	testkit.NoError(t, err)
	tables := 0
	for _, n := range names {
		if !strings.HasSuffix(n, ".sst") {
			continue
		}
		tables++
		e, ok, err := cryptfs.Epoch(vfs.Default, filepath.Join(states, n))
		// One that was just replaced may not have been unlinked yet.
		newest, _ := ring.FileKey()
		if err != nil || !ok || keyring.Epoch(e)+1 < newest {
			t.Errorf("%s lies under key %d, the newest is %d: it was not rewritten (%v)", n, e, newest, err)
		}
	}
	if tables == 0 {
		t.Error("no table: the test proves nothing")
	}
	testkit.NoError(t, errors.Join(d.Close(), db.Close()))
}

// rotateAll is one round of both chores.
func rotateAll(t *testing.T, ring *keyring.Ring, files []rewritten, oldest func() (keyring.Epoch, error)) error {
	return errors.Join(rotateLog(ring, time.Now(), oldest), rotateFiles(t.Context(), ring, time.Now(), files))
}

// TestChoreClockWasAhead: a chore that was last done when the clock was a year ahead
// is done within its period all the same.
func TestChoreClockWasAhead(t *testing.T) {
	ring := newRing(t)
	defer ring.Close()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		r := &Runner{Ring: ring, Commit: commit.New(commit.Config{})}
		var wg sync.WaitGroup
		testkit.NoError(t, putTime(ring, journalFact, r.Commit.Now().AddDate(1, 0, 0)))
		done := 0
		wg.Go(func() {
			step := r.scheduleTask(journalFact, func() time.Duration { return time.Hour }, func(context.Context) error { done++; return nil })
			<-new(job.Runner).Start(ctx, job.Job{Step: step})
		})
		time.Sleep(90 * time.Minute)
		cancel()
		wg.Wait()
		if done != 1 {
			t.Errorf("done %d times in a period and a half", done)
		}
	})
}

// newRing makes a keyring of its own.
func newRing(t *testing.T) *keyring.Ring {
	t.Helper()
	ring, err := keyring.Create(filepath.Join(t.TempDir(), "keyring"), keyring.KeySource{1})
	testkit.NoError(t, err)
	return ring
}
