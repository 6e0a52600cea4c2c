package server

import (
	"log/slog"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/mailstore/state/machine"
)

// The check after the start ends the process as damaged if a row is not in the digest.
func TestVerifyLater(t *testing.T) {
	var fatal error
	db, err := machine.Open(vfs.NewMem(), "state", machine.Options{Fatal: func(err error) { fatal = err }})
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Pebble().Set([]byte{1, 0, 0, 0, 1, 2}, []byte("a stray row of group 1"), pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	(&Node{ctx: t.Context(), db: db, log: slog.New(slog.DiscardHandler)}).verifyLater()
	if !machine.IsDamage(fatal) {
		t.Errorf("Fatal got %v, want damage", fatal)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
}
