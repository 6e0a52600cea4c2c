package machine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/mailstore/state/statetest"
)

// heldTables blocks compactions until release is closed, and flushes too once flushes
// is set. Otherwise the files of a copy would depend on how far a compaction has got.
type heldTables struct {
	vfs.FS
	flushes atomic.Bool
	release chan struct{}
}

func (fs *heldTables) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == "pebble-compaction" || fs.flushes.Load() && strings.HasSuffix(name, ".sst") {
		<-fs.release
	}
	return fs.FS.Create(name, category)
}

// killedState returns copies of a database whose process was killed after several flushes
// and an install, with rows in three logs, and the names of its files.
func killedState(t *testing.T) (clone func() *vfs.MemFS, names []string) {
	mem := vfs.NewCrashableMem()
	held := &heldTables{FS: mem, release: make(chan struct{})}
	defer close(held.release)
	r := newRig(t, cryptfs.New(held, oneKey{}))
	src := newRig(t, vfs.NewMem())
	fill(src, 20)
	v, err := src.m.View()
	statetest.NoError(t, err)
	st, err := r.m.Stage(v.Index())
	statetest.NoError(t, err)
	statetest.Stream(t, v, st)
	statetest.NoError(t, errors.Join(st.Verify(v.Digest()), st.Install(), v.Close()))
	r.index, r.ops = src.index, src.ops
	for i := range 5 {
		r.applyOK(put(100 + i))
		switch {
		case i < 2:
			statetest.NoError(t, Pebble(r.db).Flush())
		case i < 4:
			held.flushes.Store(true)
			_, err = Pebble(r.db).AsyncFlush()
			statetest.NoError(t, err)
		}
	}
	_, _, err = r.m.Sync()
	statetest.NoError(t, err)
	Pebble(r.db).TestOnlyWaitForCleaning()
	statetest.NoError(t, disk.SyncDir(mem, "state"))
	all := vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))}
	killed := mem.CrashClone(all)
	names, err = killed.List("state")
	statetest.NoError(t, err)
	slices.Sort(names)
	return func() *vfs.MemFS { return killed.CrashClone(all) }, names
}

// openLarge opens a database as if it were too large to be verified at every start.
func openLarge(under vfs.FS) (*DB, error) {
	return Open(cryptfs.New(under, oneKey{}), "state", Options{CacheBytes: 1 << 20, MemTableBytes: 256 << 10, VerifyUpTo: 1})
}

// A start after a kill reads no rows.
func TestLargeStateIsVerifiedLater(t *testing.T) {
	clone, _ := killedState(t)
	fs := clone()
	for range 3 {
		db, err := openLarge(fs)
		statetest.NoError(t, err)
		statetest.Equal(t, "verified by Open", db.Verified(), false)
		statetest.NoError(t, db.Verify(t.Context(), func() {}))
		statetest.Equal(t, "verified", db.Verified(), true)
		statetest.NoError(t, db.Close())
	}
}

// Without the digest check at the start, no damage to a file yields wrong rows: either
// Open reports it, or the read that meets it does. That holds without length records,
// and at the next start, when Pebble has rewritten the damaged file.
func TestLargeStateNeverHasWrongRows(t *testing.T) {
	clone, names := killedState(t)
	byDigest := 0
	start := func(what string, fs vfs.FS) {
		db, err := openLarge(fs)
		if err != nil {
			if strings.Contains(err.Error(), "do not match the digest") {
				byDigest++
			}
			return
		}
		if err := db.Verify(t.Context(), nil); err != nil && !pebble.IsCorruptionError(err) {
			t.Errorf("%s: only the later check found: %v", what, err)
		}
		statetest.NoError(t, db.Close())
	}
	try := func(what string, damage func(fs *vfs.MemFS)) {
		fs := clone()
		damage(fs)
		start(what, fs)
		start(what+", second start", fs)
	}
	for _, name := range names {
		info, err := clone().Stat("state/" + name)
		statetest.NoError(t, err)
		size := int(info.Size())
		if size == 0 || strings.HasPrefix(name, "OPTIONS-") || strings.HasSuffix(name, ".len") {
			continue
		}
		try(name+" removed", func(fs *vfs.MemFS) { statetest.NoError(t, fs.Remove("state/"+name)) })
		for at := 0; at < size; at += size/8 + 1 {
			try(fmt.Sprint(name, " flipped at ", at), func(fs *vfs.MemFS) {
				editFile(t, fs, name, func(b []byte) []byte { b[at] ^= 4; return b })
			})
		}
		if isLog(name) {
			// The runbook tells the operator of a single node to remove the length records.
			try(name+" emptied", func(fs *vfs.MemFS) {
				editFile(t, fs, name, func(b []byte) []byte { return b[:cryptfs.HeaderSize] })
				statetest.NoError(t, fs.Remove("state/synced."+name+".len"))
			})
		}
		if !strings.HasPrefix(name, "MANIFEST-") {
			continue
		}
		var plain []byte
		editFile(t, cryptfs.New(clone(), oneKey{}), name, func(b []byte) []byte { plain = b; return b })
		// A cut between two records leaves a valid manifest. A record's header has 7 bytes.
		for at := 0; at < len(plain); at += 7 + int(binary.LittleEndian.Uint16(plain[at+4:])) {
			try(fmt.Sprint(name, " cut at ", at), func(fs *vfs.MemFS) {
				editFile(t, fs, name, func(b []byte) []byte { return b[:cryptfs.HeaderSize+at] })
				statetest.NoError(t, fs.Remove("state/synced."+name+".len"))
			})
		}
	}
	if byDigest == 0 {
		t.Error("no damage needed the digest")
	}
}

// A damaged header would otherwise fail every start without counting as damage.
func TestLargeStateOpensEveryTable(t *testing.T) {
	clone, names, _ := closedState(t)
	fs := clone()
	table := names[slices.IndexFunc(names, func(n string) bool { return strings.HasSuffix(n, ".sst") })]
	editFile(t, fs, table, func(b []byte) []byte { b[10] ^= 1; return b })
	if _, err := openLarge(fs); !IsDamage(err) {
		t.Errorf("got %v, want damage", err)
	}
}
