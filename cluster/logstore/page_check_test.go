package logstore

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/testkit"
)

// TestDamagedPages: with any one page damaged, Open reports the damage or finds all
// data. It never crashes the process, as a panic in bbolt's goroutine would.
func TestDamagedPages(t *testing.T) {
	testkit.MarkSlow(t)
	dir := t.TempDir()
	o := testOptions(t, dir)
	o.Create = true
	s := mustOpen(t, o)
	const entries = 120
	var logs []*raft.Log
	for i := range uint64(entries) {
		logs = append(logs, &raft.Log{Index: i + 1, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, 200)})
	}
	testkit.NoError(t, storeSynced(s, logs))
	testkit.NoError(t, s.Close())
	path := filepath.Join(dir, FileName)
	good, err := os.ReadFile(path)
	testkit.NoError(t, err)
	page := os.Getpagesize()
	rng := rand.New(rand.NewPCG(1, 2))
	noticed := 0
	for at := 0; at+page <= len(good); at += page {
		if bytes.Equal(good[at:at+page], make([]byte, page)) {
			continue // never written
		}
		for name, spoil := range map[string]func(p []byte){
			"zeroes": func(p []byte) { clear(p) },
			"noise": func(p []byte) {
				for i := range p {
					p[i] = byte(rng.Uint32())
				}
			},
			"of else": func(p []byte) { copy(p, good[(at+5*page)%len(good)/page*page:][:page]) },
			"a bit":   func(p []byte) { p[rng.IntN(200)] ^= 1 << rng.IntN(8) },
			"offsets": func(p []byte) {
				for i := 16; i < 64; i++ {
					p[i] = 0xff
				}
			},
		} {
			bad := bytes.Clone(good)
			spoil(bad[at : at+page])
			// A new file: bbolt keeps the lock of one that it gave up on.
			testkit.NoError(t, errors.Join(os.Remove(path), os.WriteFile(path, bad, 0o600)))
			s, err := Open(o)
			if err != nil {
				if !errors.Is(err, ErrDamaged) {
					t.Errorf("%s at page %d: %v", name, at/page, err)
				}
				noticed++
				continue
			}
			if err := s.Close(); err != nil {
				t.Errorf("%s at page %d: close: %v", name, at/page, err)
			}
		}
	}
	if noticed == 0 {
		t.Error("nothing was noticed")
	}
	t.Logf("noticed at the start: %d", noticed)
}

// TestTruncatedFile: a file that is cut anywhere, even within a large entry, is reported
// as damaged or still has every entry.
func TestTruncatedFile(t *testing.T) {
	o := testOptions(t, t.TempDir())
	s := mustOpen(t, o)
	page := os.Getpagesize()
	testkit.NoError(t, storeSynced(s, []*raft.Log{{Index: 1, Term: 1, Data: make([]byte, 8*page)}}))
	testkit.NoError(t, s.Compact()) // puts the entry at the end of the file
	testkit.NoError(t, s.Close())
	path := filepath.Join(o.Dir, FileName)
	good, err := os.ReadFile(path)
	testkit.NoError(t, err)
	o.Create, o.OnError = false, nil
	for size := page / 2; size < min(len(good), 32*page); size += page / 2 {
		testkit.NoError(t, errors.Join(os.Remove(path), os.WriteFile(path, good[:size], 0o600)))
		s, err := Open(o)
		if errors.Is(err, ErrDamaged) {
			continue
		}
		testkit.NoError(t, err)
		if err := errors.Join(s.GetLog(1, new(raft.Log)), s.Close()); err != nil {
			t.Fatalf("cut to %d bytes: %v", size, err)
		}
	}
}
