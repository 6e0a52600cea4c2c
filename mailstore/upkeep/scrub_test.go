package upkeep

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/state/machine"
)

// The check after the start ends the process as damaged if a row is not in the digest.
func TestVerifyLater(t *testing.T) {
	var fatal error
	db, err := machine.Open(vfs.NewMem(), "state", machine.Options{Fatal: func(err error) { fatal = err }})
	testkit.NoError(t, err)
	testkit.NoError(t, machine.Pebble(db).Set([]byte{1, 0, 0, 0, 1, 2}, []byte("a stray row of group 1"), pebble.NoSync))
	err = (&Runner{DB: db}).VerifyState(t.Context())
	if err == nil || !machine.IsDamage(fatal) {
		t.Errorf("Fatal got %v, want damage", fatal)
	}
	testkit.NoError(t, db.Close())
}

// A failed read is not damage, and a restart would only meet it again.
func TestVerifyLaterSurvivesFailedRead(t *testing.T) {
	var failing atomic.Bool
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if failing.Load() && op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, ".sst") {
			return errorfs.ErrInjected
		}
		return nil
	}))
	db, err := machine.Open(fs, "state", machine.Options{Fatal: func(err error) { t.Errorf("Fatal: %v", err) }})
	testkit.NoError(t, err)
	testkit.NoError(t, errors.Join(machine.Pebble(db).Set([]byte{1, 0, 0, 0, 1, 2}, nil, pebble.NoSync), machine.Pebble(db).Flush()))
	failing.Store(true)
	err = (&Runner{DB: db}).VerifyState(t.Context())
	if !errors.Is(err, errorfs.ErrInjected) {
		t.Errorf("got %v", err)
	}
	testkit.NoError(t, db.Close())
}

// The weekly scrub continues after a stop and after a crash, and passes a group that fails.
func TestResumeScrub(t *testing.T) {
	ring := newRing(t)
	defer ring.Close()
	synctest.Test(t, func(t *testing.T) {
		for _, run := range []struct {
			at, event string // group.segment
			want      string
		}{
			{"1.2", "stop", "0.1 0.2 1.1 "},
			{"2.1", "stop", "1.2 "},
			{"", "", "2.1 2.2 "},
			{"1.2", "crash", "0.1 0.2 1.1 "},
			{"1.2", "fail", "2.1 2.2 "},
			{"", "", "0.1 0.2 1.1 1.2 2.1 2.2 "},
		} {
			ctx, cancel := context.WithCancel(t.Context())
			r, got := &Runner{Ring: ring}, ""
			var onDisk []byte
			err := r.resumeScrub(ctx, []cluster.GroupID{0, 1, 2}, func(ctx context.Context, g cluster.GroupID, after uint32, finished func(uint32)) error {
				for segment := after + 1; segment <= 2; segment++ {
					at := fmt.Sprintf("%d.%d", g, segment)
					if at == run.at {
						if onDisk, _ = ring.Get(positionFact); run.event != "fail" {
							cancel()
						}
						return errors.New(run.event)
					}
					if got += at + " "; run.event == "crash" {
						cluster.Sleep(ctx, savePositionEvery)
					}
					finished(segment)
				}
				return nil
			})
			if cancel(); got != run.want || (err == nil) != (run.event == "") {
				t.Fatalf("%+v: verified %q: %v", run, got, err)
			}
			if run.event == "crash" {
				testkit.NoError(t, ring.Put(positionFact, onDisk))
			}
		}
	})
}
