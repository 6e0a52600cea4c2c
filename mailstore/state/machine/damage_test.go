package machine

import (
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/mailstore/state/statetest"
)

// reopen opens the encrypted database in under and returns the digest of group 1.
func reopen(t *testing.T, under vfs.FS, verifyUpTo int64) (d cluster.Digest, err error) {
	db, err := Open(cryptfs.New(under, oneKey{}), "state", Options{
		CacheBytes: 1 << 20, MemTableBytes: 256 << 10, VerifyUpTo: verifyUpTo, Fatal: func(err error) { t.Errorf("Fatal: %v", err) },
	})
	if err != nil {
		return d, err
	}
	m, err := openToy(db, 1)
	if err != nil {
		return d, errors.Join(err, db.Close())
	}
	d, _, _, err = m.Recompute(t.Context(), nil)
	return d, errors.Join(err, m.Close(), db.Close())
}

// closedState returns a function that copies a database with rows in a table and
// in the log, the names of its files, and its digest.
func closedState(t *testing.T) (clone func() *vfs.MemFS, names []string, d cluster.Digest) {
	mem := vfs.NewCrashableMem()
	r := newRig(t, cryptfs.New(mem, oneKey{}))
	fill(r, 20)
	statetest.NoError(t, Pebble(r.db).Flush())
	r.applyOK(put(1000))
	d, _ = r.m.Digest()
	r.close()
	dir, err := mem.OpenDir("state")
	statetest.NoError(t, err)
	statetest.NoError(t, errors.Join(dir.Sync(), dir.Close())) // or removed files return in the copy
	names, err = mem.List("state")
	statetest.NoError(t, err)
	return func() *vfs.MemFS {
		return mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
	}, names, d
}

func editFile(t *testing.T, fs vfs.FS, name string, edit func([]byte) []byte) {
	f, err := fs.Open("state/" + name)
	statetest.NoError(t, err)
	b, err := io.ReadAll(f)
	statetest.NoError(t, errors.Join(err, f.Close()))
	f, err = fs.Create("state/"+name, vfs.WriteCategoryUnspecified)
	statetest.NoError(t, err)
	_, err = f.Write(edit(b))
	statetest.NoError(t, errors.Join(err, f.Close()))
}

// A truncated or missing file either costs no row or is reported as damage, even
// without the digest check, and again at the next start.
func TestDamagedFiles(t *testing.T) {
	clone, names, want := closedState(t)
	const remove = -1
	for _, name := range names {
		cuts := []int{remove, 1, 22, 100, 1 << 30}
		if strings.HasPrefix(name, "OPTIONS-") {
			editFile(t, cryptfs.New(clone(), oneKey{}), name, func(b []byte) []byte {
				cuts = append(cuts, len(b)-strings.Index(string(b), "BytewiseComparator"))
				return b
			})
		}
		for _, cut := range cuts {
			fs := clone()
			if cut == remove {
				statetest.NoError(t, fs.Remove("state/"+name))
			} else {
				editFile(t, fs, name, func(b []byte) []byte { return b[:max(0, len(b)-cut)] })
			}
			for range 2 {
				if got, err := reopen(t, fs, 0); !IsDamage(err) && (err != nil || got != want) {
					t.Errorf("%s cut by %d: digest %s, want %s; error %v", name, cut, got, want, err)
				}
			}
		}
	}
}

// The digest check finds damage that length records do not show.
func TestVerifyAtOpen(t *testing.T) {
	clone, names, want := closedState(t)
	old, cut, flipped := clone(), clone(), clone()
	for _, name := range names {
		switch {
		case strings.HasSuffix(name, ".len"):
			statetest.NoError(t, errors.Join(old.Remove("state/"+name), cut.Remove("state/"+name)))
		case strings.HasPrefix(name, "MANIFEST-"):
			editFile(t, cut, name, func(b []byte) []byte { return b[:len(b)-22] })
		case strings.HasSuffix(name, ".sst"):
			editFile(t, flipped, name, func(b []byte) []byte { b[200] ^= 1; return b })
		}
	}
	if got, err := reopen(t, old, 1<<30); err != nil || got != want {
		t.Errorf("without length records: digest %s, want %s; error %v", got, want, err)
	}
	for what, fs := range map[string]vfs.FS{"truncated manifest": cut, "flipped bit in a table": flipped} {
		if _, err := reopen(t, fs, 1<<30); !IsDamage(err) {
			t.Errorf("%s: got %v, want damage", what, err)
		}
	}
}

// A crash (100 % of unsynced data stays) or a power loss before any write, from
// the creation of the database on, leaves a database that opens and verifies.
func TestCrashIsNotDamage(t *testing.T) {
	mem := vfs.NewCrashableMem()
	rng := rand.New(rand.NewPCG(2, 3))
	var mu sync.Mutex
	var disks []*vfs.MemFS
	fs := cryptfs.New(errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileClose {
			mu.Lock()
			defer mu.Unlock()
			for _, percent := range []int{0, 50, 100} {
				disks = append(disks, mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rng}))
			}
		}
		return nil
	})), oneKey{})
	r := newRig(t, fs)
	fill(r, 3)
	_, _, err := r.m.Sync()
	statetest.NoError(t, err)
	r.close()
	again := newRig(t, fs)
	again.ops = r.ops
	again.applyOK(put(1000))
	statetest.NoError(t, again.db.Compact(t.Context()))
	again.close()
	if len(disks) < 300 {
		t.Fatalf("only %d crashes", len(disks))
	}
	for i, disk := range disks {
		files := disk.String()
		if _, err := reopen(t, disk, 1<<30); err != nil {
			t.Fatalf("crash %d of %d: %v\n%s", i, len(disks), err, files)
		}
	}
}
