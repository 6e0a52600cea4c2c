package machine

import (
	"errors"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/state/statetest"
)

// TestInstallWhileSnapshotsClose covers a race in Pebble 2.1.7, which ended the process. Another
// group's install causes such a flush.
func TestInstallWhileSnapshotsClose(t *testing.T) {
	testkit.MarkSlow(t)
	src, dst := newRig(t, vfs.NewMem()), newRig(t, vfs.NewMem())
	for range 80 {
		src.applyOK(put(1))
		dst.applyOK(put(1))
		v, err := src.m.View()
		statetest.NoError(t, err)
		st, err := dst.m.Stage(v.Index())
		statetest.NoError(t, err)
		statetest.Stream(t, v, st)
		statetest.NoError(t, errors.Join(st.Verify(v.Digest()), v.Close()))
		statetest.NoError(t, installAmongReaders(t, dst, st))
	}
}

func installAmongReaders(t *testing.T, r *rig, st cluster.Stage) error {
	var readers sync.WaitGroup
	defer readers.Wait()
	installed := make(chan struct{})
	defer close(installed)
	for range 100 {
		readers.Go(func() { openSnapshotsUntil(t, r, installed) })
	}
	return errors.Join(Pebble(r.db).Flush(), st.Install())
}

func openSnapshotsUntil(t *testing.T, r *rig, end <-chan struct{}) {
	for {
		select {
		case <-end:
			return
		default:
		}
		s := r.m.Snapshot()
		err := s.Close()
		if err != nil {
			t.Error(err)
		}
	}
}
