package upkeep

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
)

// Keyring entries that record, for each key, the earliest deletion time of data that
// the key may still open. Each line holds a key epoch, a space and a Unix time in
// seconds.
const (
	logKeysFact  = "log-keys-since"
	fileKeysFact = "file-keys-since"
)

func factTime(ring *keyring.Ring, name string) (time.Time, bool) {
	b, ok := ring.Get(name)
	if !ok {
		return time.Time{}, false
	}
	s, err := strconv.ParseInt(string(b), 10, 64)
	return time.Unix(s, 0), err == nil
}

func putTime(ring *keyring.Ring, name string, t time.Time) error {
	return ring.Put(name, strconv.AppendInt(nil, t.Unix(), 10))
}

// keysSince reads one of these entries. Keys that it does not list predate the entry.
func keysSince(ring *keyring.Ring, fact string) map[keyring.Epoch]time.Time {
	out := map[keyring.Epoch]time.Time{}
	b, _ := ring.Get(fact)
	for line := range strings.Lines(string(b)) {
		var e keyring.Epoch
		var s int64
		if _, err := fmt.Sscanf(line, "%d %d", &e, &s); err == nil {
			out[e] = time.Unix(s, 0)
		}
	}
	return out
}

// noteKey adds a new key to an entry and removes destroyed keys. An older key that is
// not listed yet gets the new key's time.
func noteKey(ring *keyring.Ring, fact string, e keyring.Epoch, since time.Time, held []keyring.Epoch) error {
	all := keysSince(ring, fact)
	var b []byte
	for _, h := range held {
		at, ok := all[h]
		if !ok || h == e {
			at = since
		}
		b = fmt.Appendf(b, "%d %d\n", h, at.Unix())
	}
	return ring.Put(fact, b)
}

// filesSince returns the earliest deletion time of data that the files may still
// contain, based on the last state rewrite and the last search index sweep.
func (r *Runner) filesSince() time.Time {
	at, ok := factTime(r.Ring, filesFact)
	if !ok {
		at = r.Commit.Now()
	}
	if s := r.searchSince(); s.Before(at) {
		at = s
	}
	return at
}

// findCompared is Indexer.Compared by the Runner's clock, which all other parts use.
func (r *Runner) findCompared() (time.Time, bool) {
	at, ok := r.Indexer.Compared()
	return r.Commit.Now().Add(-time.Since(at)), ok
}

func (r *Runner) searchSince() time.Time {
	if at, ok := r.findCompared(); ok {
		return at
	}
	if at, ok := factTime(r.Ring, searchFact); ok {
		return at
	}
	return r.Commit.Now() // a node that has just begun
}

// The parts of a node's disk that may contain deleted data.
const (
	partRows     = "rows"
	partBodies   = "bodies"
	partJournal  = "journal"
	partLogs     = "logs"
	partState    = "state"
	partSearch   = "search"
	partFileKeys = "freed_blocks"
	partBucket   = "bucket"
)

// DeadPart is a part of a node's disk that may still hold deleted data.
type DeadPart struct {
	Part string
	// OldestSeconds is an upper bound for the age of that data, and LimitSeconds its limit.
	OldestSeconds, LimitSeconds int64
}

// ListDead returns, for each part of the disk, the earliest deletion time of data that may
// remain there. With look, it also checks the key of every file, looks up every
// body in the state and lists the bucket, instead of trusting the recorded times alone.
func (r *Runner) ListDead(ctx context.Context, look bool) ([]DeadPart, error) {
	now := r.Commit.Now()
	within := r.EraseWithin()
	rows, err := r.findRowsSince(look)
	if err != nil {
		return nil, err
	}
	bodies, err := r.Bodies.OldestDead(ctx, look)
	if err != nil {
		return nil, err
	}
	// The entry is missing until the node has run for one period.
	journal, _ := factTime(r.Ring, journalFact)
	// Data in freed pages and markers stays readable while its key exists.
	logs := oldestKey(keysSince(r.Ring, logKeysFact), r.Ring.LogKeyEpochs())
	fileKeys := keysSince(r.Ring, fileKeysFact)
	state, search, err := r.findFilesSince(fileKeys, look)
	if err != nil {
		return nil, err
	}
	freedBlocks := oldestKey(fileKeys, r.Ring.FileKeyEpochs())
	bucket, err := r.findBucketSince(ctx, look)
	if err != nil {
		return nil, err
	}

	describe := func(part string, since time.Time) DeadPart {
		p := DeadPart{Part: part, LimitSeconds: int64(within / time.Second)}
		if !since.IsZero() {
			p.OldestSeconds = max(int64(now.Sub(since)/time.Second), 0)
		}
		return p
	}
	return []DeadPart{
		describe(partRows, rows),
		describe(partBodies, bodies),
		describe(partJournal, journal),
		describe(partLogs, logs),
		describe(partState, state),
		describe(partSearch, search),
		describe(partFileKeys, freedBlocks),
		describe(partBucket, bucket),
	}, nil
}

// findFilesSince returns the earliest deletion time of data that may remain in the files of the
// state and in those of the search index. With look, it checks the key of every file.
func (r *Runner) findFilesSince(keys map[keyring.Epoch]time.Time, look bool) (state, search time.Time, err error) {
	state, _ = factTime(r.Ring, filesFact)
	search = r.searchSince()
	if !look {
		return state, search, nil
	}
	state, err = inspectFiles(r.Dirs.State, keys, state)
	if err != nil {
		return time.Time{}, time.Time{}, err
	}
	search, err = inspectFiles(r.Dirs.Search, keys, search)
	if err != nil {
		return time.Time{}, time.Time{}, err
	}
	return state, search, nil
}

// findBucketSince returns when the last complete sweep began. It returns zero if there is no
// bucket, or if look shows that no object waits for its deletion.
func (r *Runner) findBucketSince(ctx context.Context, look bool) (time.Time, error) {
	swept, err := r.Offload.FindOldestDead()
	if err != nil || swept.IsZero() {
		return time.Time{}, err
	}
	if look {
		waiting, err := r.Offload.HasGarbage(ctx)
		if err != nil {
			r.Log.Warn("could not list the bucket; the check reports the time of the last sweep", "err", err)
		} else if !waiting {
			return time.Time{}, nil
		}
	}
	return r.Commit.Now().Add(swept.Sub(r.Node.ClusterTime())), nil
}

// findRowsSince returns when the state last had no row that should be gone, or zero if look
// shows that it has none now.
func (r *Runner) findRowsSince(look bool) (time.Time, error) {
	since, _ := factTime(r.Ring, rowsFact)
	if !look {
		return since, nil
	}
	what, err := r.findDeadRows()
	if err != nil {
		return time.Time{}, err
	}
	if what == "" {
		return time.Time{}, nil
	}
	return since, nil
}

// oldestKey returns the earliest deletion time of data that a held key may open.
func oldestKey(since map[keyring.Epoch]time.Time, held []keyring.Epoch) (oldest time.Time) {
	for _, e := range held {
		if at, ok := since[e]; ok && (oldest.IsZero() || at.Before(oldest)) {
			oldest = at
		}
	}
	return oldest
}

// inspectFiles returns noted, or an earlier time if the keys of the files in a directory show one.
// A file under a key older than the last two
// has missed a rewrite.
func inspectFiles(dir string, since map[keyring.Epoch]time.Time, noted time.Time) (time.Time, error) {
	epochs, err := cryptfs.EpochsInUse(vfs.Default, dir)
	if err != nil {
		return noted, err
	}
	newest := keyring.Epoch(0)
	for e := range since {
		newest = max(newest, e)
	}
	for e := range epochs {
		missedRewrite := keyring.Epoch(e)+1 < newest
		at, ok := since[keyring.Epoch(e)]
		if ok && missedRewrite && at.Before(noted) {
			noted = at
		}
	}
	return noted, nil
}

// KeysChanged returns the Unix time by which both the log key and the file key had
// last been rotated, or 0 if that is not recorded.
func KeysChanged(ring *keyring.Ring) int64 {
	logs, hasLogs := factTime(ring, journalFact)
	files, hasFiles := factTime(ring, filesFact)
	if !hasLogs || !hasFiles {
		return 0
	}
	return min(logs.Unix(), files.Unix())
}
