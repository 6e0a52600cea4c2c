package body

import (
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
)

// holeFS does not give one place of the segments.
type holeFS struct {
	vfs.FS
	at int64 // 0: it gives all
}

func (h *holeFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := h.FS.Open(name, opts...)
	if err == nil && strings.HasSuffix(name, segSuffix) {
		f = holeFile{f, h}
	}
	return f, err
}

type holeFile struct {
	vfs.File
	h *holeFS
}

func (f holeFile) ReadAt(p []byte, off int64) (int, error) {
	if at := f.h.at; at > off && at < off+int64(len(p)) {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(p, off)
}

// TestHoleAtStart: a bad sector in the active segment does not prevent startup. Its
// bodies are missing until the sector becomes readable.
func TestHoleAtStart(t *testing.T) {
	for _, record := range []int64{3, 9} { // 9 is of the last batch
		mem := vfs.NewCrashableMem()
		state := newState()
		opts := testOpts(t)
		opts.Live = state
		s := mustOpen(t, mem, opts)
		rng := seeded(61)
		var refs []cluster.BodyRef
		for range 10 {
			data, _ := randBody(rng, 5000)
			refs = append(refs, mustPut(t, s, 1, data))
		}
		state.apply(refs, nil)
		state.sync()
		emptyJournal(t, s)
		fs := &holeFS{mem.CrashClone(vfs.CrashCloneCfg{}), segHeaderLen + record*(recHeaderLen+5000) + 4500}
		mustClose(t, s)

		s, err := openStore(fs, opts)
		if err != nil {
			t.Errorf("record %d: %v", record, err)
			continue
		}
		reconcile(t, s, state)
		for i, r := range refs {
			// The header of the next record is in the same sector.
			if here := s.Has(1, r.ID); here != (int64(i)-record != 0 && int64(i)-record != 1) {
				t.Errorf("record %d: body %d is here: %v", record, i, here)
			}
		}
		reclaim(t, s)
		fs.at = 0
		reclaim(t, s)
		for i, r := range refs {
			if err := readBody(s, 1, r.ID); err != nil {
				t.Errorf("record %d: body %d: %v", record, i, err)
			}
		}
		if !s.Complete(1) {
			t.Errorf("record %d: not complete", record)
		}
		mustClose(t, s)
	}
}
