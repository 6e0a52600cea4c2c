package machine

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/mailstore/state/statetest"
)

// sameAsDatabase compares the rows that a snapshot returns with its rows in Pebble.
func sameAsDatabase(s *Snapshot, rows int) error {
	for n := range rows {
		var got, want string
		key := s.IDKey(nil, tabToy, fmt.Append(nil, "row", n))
		_, err1 := s.Get(key, func(v []byte) error { got = string(v); return nil })
		_, err2 := readRow(s.efos, key, func(v []byte) error { want = string(v); return nil })
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		if got != want {
			return fmt.Errorf("row %d is %.20q, but the snapshot has %.20q", n, got, want)
		}
	}
	return nil
}

func TestRecentRowsKeepSnapshots(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.m.Cache(tabToy)
	var snapshots []Snapshot
	for _, v := range [][]byte{[]byte("one"), []byte("two"), make([]byte, maxRecent), []byte("three")} {
		r.applyOK(putValue(0, v))
		snapshots = append(snapshots, r.m.Snapshot())
		for i := range snapshots {
			statetest.NoError(t, sameAsDatabase(&snapshots[i], 1))
		}
	}
	for i := range snapshots {
		statetest.NoError(t, snapshots[i].Close())
	}
}

func TestRecentRowsDuringApply(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.m.Cache(tabToy)
	var readers sync.WaitGroup
	defer readers.Wait()
	for range 2 {
		readers.Go(func() {
			for range 500 {
				s := r.m.Snapshot()
				if err := errors.Join(sameAsDatabase(&s, 3), s.Close()); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for i := range 1000 {
		r.applyOK(putValue(i%3, fmt.Append(nil, i)))
	}
}

func TestInstallDropsRecentRows(t *testing.T) {
	src, dst := newRig(t, vfs.NewMem()), newRig(t, vfs.NewMem())
	dst.m.Cache(tabToy)
	dst.applyOK(putValue(1, []byte("replaced")))
	fill(src, 3)
	v, err := src.m.View()
	statetest.NoError(t, err)
	st, err := dst.m.Stage(v.Index())
	statetest.NoError(t, err)
	statetest.Stream(t, v, st)
	statetest.NoError(t, errors.Join(st.Verify(v.Digest()), st.Install()))
	s := dst.m.Snapshot()
	statetest.NoError(t, errors.Join(sameAsDatabase(&s, 4), s.Close(), v.Close()))
}

func TestDeleteDropsRecentRow(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.m.Cache(tabToy)
	r.applyOK(putValue(0, []byte("deleted")))
	r.applyOK(putValue(0, []byte(deleteRow)))
	s := r.m.Snapshot()
	statetest.NoError(t, errors.Join(sameAsDatabase(&s, 1), s.Close()))
	statetest.Equal(t, "rows", r.rows(tabToy), 0)
}
