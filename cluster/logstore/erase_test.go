package logstore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/testkit"
)

// TestNoPlaintext: the file shows nothing of an entry, a vote or a server name.
// It fails with the seeded bug unsealed_log.
func TestNoPlaintext(t *testing.T) {
	dir := t.TempDir()
	s := mustOpen(t, testOptions(t, dir))
	canary := "canary-7f3a9c-words-of-a-letter"
	testkit.NoError(t, storeSynced(s, []*raft.Log{
		{Index: 1, Term: 1, Type: raft.LogCommand, Data: []byte(canary), Extensions: []byte(canary)},
		{Index: 2, Term: 1, Type: raft.LogConfiguration, Data: []byte(canary)},
	}))
	testkit.NoError(t, s.SetUint64([]byte("LastVoteTerm"), 2))
	testkit.NoError(t, s.Set([]byte("LastVoteCand"), []byte(canary)))
	b, err := os.ReadFile(filepath.Join(dir, FileName))
	testkit.NoError(t, err)
	if strings.Contains(string(b), canary[:12]) {
		t.Fatal("the log file shows plaintext")
	}
}

// TestCompactErases: after a compaction the record of a deleted entry is not in
// the file any more, not even sealed.
func TestCompactErases(t *testing.T) {
	dir := t.TempDir()
	s := mustOpen(t, testOptions(t, dir))
	testkit.NoError(t, storeSynced(s, entries(1, 2000, 1, strings.Repeat("x", 200))))
	testkit.NoError(t, s.Compact()) // moves the entries from the journal to the file
	var rec raft.Log
	testkit.NoError(t, s.db.GetLog(7, &rec))
	probe := bytes.Clone(rec.Data[len(rec.Data)-60:])
	file := func() []byte {
		b, err := os.ReadFile(filepath.Join(dir, FileName))
		testkit.NoError(t, err)
		return b
	}
	if !bytes.Contains(file(), probe) {
		t.Fatal("the probe is not in the file at all")
	}
	testkit.NoError(t, s.DeleteRange(1, 1990))
	before, err := s.Size()
	testkit.NoError(t, err)
	made := s.Made()
	for !time.Now().After(made.Add(2 * time.Millisecond)) {
	}
	testkit.NoError(t, s.Compact())
	if !s.Made().After(made) {
		t.Fatal("the new file has the old one's time")
	}
	after, err := s.Size()
	testkit.NoError(t, err)
	if bytes.Contains(file(), probe) {
		t.Fatal("the deleted record is still in the file")
	}
	if after >= before/4 {
		t.Fatalf("%d bytes before, %d after", before, after)
	}
	testkit.NoError(t, storeSynced(s, entries(2001, 1, 1, "y")))
}

func TestHold(t *testing.T) {
	s := mustOpen(t, testOptions(t, t.TempDir()))
	testkit.NoError(t, storeSynced(s, entries(1, 100, 1, "x")))
	release := s.Pin(40, 1)
	testkit.NoError(t, s.DeleteRange(1, 80))
	if first, _ := s.FirstIndex(); first != 40 {
		t.Fatalf("first %d while 40 is held", first)
	}
	release()
	testkit.NoError(t, s.DeleteRange(40, 80))
	if first, _ := s.FirstIndex(); first != 81 {
		t.Fatalf("first %d after the release", first)
	}
}

// TestPinnedBase: a pinned marker has a stand-in beside a newer marker, as long as the log continues
// from it.
func TestPinnedBase(t *testing.T) {
	s := mustOpen(t, testOptions(t, t.TempDir()))
	testkit.NoError(t, storeSynced(s, entries(1, 20, 3, "x")))
	testkit.NoError(t, s.DeleteRange(1, 10))
	s.SetBase(15, 3)
	release := s.Pin(10, 3)
	defer s.Pin(9, 3)()
	var l raft.Log
	if err := s.GetLogOrBase(10, &l); err != nil || l.Term != 3 || l.Index != 10 {
		t.Fatalf("%+v, %v", l, err)
	}
	if err := s.GetLogOrBase(9, &l); !errors.Is(err, raft.ErrLogNotFound) {
		t.Fatalf("before a gap: %v", err)
	}
	release()
	if err := s.GetLogOrBase(10, &l); !errors.Is(err, raft.ErrLogNotFound) {
		t.Fatalf("after the release: %v", err)
	}
}

// TestBase: index and term of the marker stay readable after its entry is gone.
func TestBase(t *testing.T) {
	s := mustOpen(t, testOptions(t, t.TempDir()))
	testkit.NoError(t, storeSynced(s, entries(1, 20, 3, "x")))
	s.SetBase(10, 3)
	var l raft.Log
	if err := s.GetLogOrBase(10, &l); err != nil || len(l.Data) == 0 {
		t.Fatalf("the entry itself goes first: %+v, %v", l, err)
	}
	testkit.NoError(t, s.DeleteRange(1, 10))
	if err := s.GetLogOrBase(10, &l); err != nil || l.Term != 3 || l.Index != 10 {
		t.Fatalf("%+v, %v", l, err)
	}
	if err := s.GetLogOrBase(9, &l); !errors.Is(err, raft.ErrLogNotFound) {
		t.Fatalf("below the marker: %v", err)
	}
	testkit.NoError(t, s.Empty())
	if err := s.GetLogOrBase(10, &l); err != nil || l.Term != 3 {
		t.Fatalf("in an empty log: %+v, %v", l, err)
	}
}

func TestKeyEpochs(t *testing.T) {
	dir := t.TempDir()
	keys := &testKeys{epoch: 1, gone: map[uint32]bool{}}
	o := baseOptions(dir)
	restart := restartJournal(t, &o)
	o.Keys, o.CacheBytes = keys, 1
	s := mustOpen(t, o)
	testkit.NoError(t, storeSynced(s, entries(1, 1, 1, "old")))
	keys.epoch = 2
	testkit.NoError(t, storeSynced(s, entries(2, 2, 1, "new")))
	var l raft.Log
	for i := uint64(1); i <= 3; i++ {
		testkit.NoError(t, s.GetLog(i, &l))
	}
	oldest := func() uint32 {
		e, err := s.OldestEpoch()
		testkit.NoError(t, err)
		return e
	}
	if e := oldest(); e != 1 {
		t.Fatalf("oldest epoch %d", e)
	}
	// Without its key an entry can't be read, and that is fatal.
	keys.gone[1] = true
	s.Sealer().Forget(1)
	if err := s.GetLog(1, &l); err == nil {
		t.Fatal("an entry was opened without its key")
	}
	keys.gone[1] = false
	testkit.NoError(t, s.Close())
	restart()
	s = mustOpen(t, o)
	// Without the entry, and rewritten, nothing needs the old key.
	testkit.NoError(t, s.DeleteRange(1, 1))
	testkit.NoError(t, s.Compact())
	if e := oldest(); e != 2 {
		t.Fatalf("oldest epoch %d after the compaction", e)
	}
	keys.gone[1] = true
	testkit.NoError(t, s.Close())
	s = mustOpen(t, o)
	testkit.NoError(t, s.GetLog(2, &l))
}
