package lookup_test

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/states"
	"altmail.se/altmail/mailstore/storetest"
)

// TestIndexedBeforeState: a node that has not yet received the directory must not
// treat accounts as closed and remove their indexes.
func TestIndexedBeforeState(t *testing.T) {
	db, err := machine.Open(vfs.NewMem(), "state", machine.Options{})
	testkit.NoError(t, err)
	dir, err := directory.Open(db)
	testkit.NoError(t, err)
	d := lookup.New(lookup.Config{Directory: dir})
	if _, err := d.Indexed(nil).Account(t.Context(), 7); !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("%v", err)
	}
	if err := errors.Join(dir.Close(), db.Close()); err != nil {
		t.Error(err)
	}
}

// TestIndexedBeforeMail: the same holds if the directory has arrived, but not the account's mail group.
func TestIndexedBeforeMail(t *testing.T) {
	s := storetest.New(t)
	a := s.Account("anna@example.org", "secret")
	db, err := machine.Open(vfs.NewMem(), "state", machine.Options{})
	testkit.NoError(t, err)
	empty, err := state.Open(db, a.Group())
	testkit.NoError(t, err)
	behind := states.New(s.Directory())
	behind.Add(empty)
	d := lookup.New(lookup.Config{Ring: s.Ring, Directory: s.Directory(), States: behind})
	if _, err := d.Indexed(nil).Account(t.Context(), a.ID()); !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("got %v, want %v", err, cluster.ErrUnavailable)
	}
	if err := errors.Join(empty.Close(), db.Close()); err != nil {
		t.Error(err)
	}
}
