package body

import (
	"errors"
	"io"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
)

// The only copy of recent mail must not stay set aside until its segment is full.
func TestRescueFromActiveSegment(t *testing.T) {
	mem := vfs.NewMem()
	state := newState()
	opts := testOpts(t)
	opts.Live = state
	s := mustOpen(t, mem, opts)
	defer mustClose(t, s)
	reconcile(t, s, state)
	data, _ := randBody(seeded(66), 1000)
	ref := mustPut(t, s, 1, data)
	state.apply([]cluster.BodyRef{ref}, nil)
	path, at := only(t, s, 1).segs[1].path, int64(segHeaderLen+recHeaderLen+77)
	flip(t, mem, path, at)
	if err := s.Verify(t.Context(), 1, ref.ID); err == nil {
		t.Fatal("the damage was not found")
	}
	flip(t, mem, path, at) // the disk gives it again
	reclaim(t, s)
	awaitIndexes(t, s)
	reclaim(t, s)
	if err := readBody(s, 1, ref.ID); err != nil {
		t.Error(err)
	}
}

// A short file is a fault of this disk. A reader must not take it for the end of the body.
func TestShortFileIsNotEOF(t *testing.T) {
	s := mustOpen(t, vfs.NewMem(), testOpts(t))
	defer mustClose(t, s)
	h := &Handle{s: s, size: 10, file: InMemory([]byte("short"))}
	if _, err := h.ReadAt(make([]byte, 10), 0); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("got %v", err)
	}
}
