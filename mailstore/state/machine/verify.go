package machine

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
)

// doubtFile is an empty file. It marks a database that may have lost rows and has not
// been verified since. Pebble's Open rewrites the files that showed the possible loss.
const doubtFile = "UNVERIFIED"

// noteDoubt reports whether the database in dir may have lost rows, and records that
// durably. It must run before any file is changed.
func noteDoubt(fs vfs.FS, dir string) (bool, error) {
	names, err := fs.List(dir)
	if err != nil {
		return false, fmt.Errorf("list files: %w", err)
	}
	if !slices.Contains(names, doubtFile) && filesComplete(fs, dir, names) {
		return false, nil
	}
	f, err := fs.Create(fs.PathJoin(dir, doubtFile), vfs.WriteCategoryUnspecified)
	if err != nil {
		return false, fmt.Errorf("mark the database as unverified: %w", err)
	}
	if err := errors.Join(f.Close(), disk.SyncDir(fs, dir)); err != nil {
		return false, fmt.Errorf("mark the database as unverified: %w", err)
	}
	return true, nil
}

// filesComplete reports whether the manifest is readable to its end and every log that
// it has not flushed exists. Pebble checks neither: it would apply newer logs on top of
// the gap. A truncated log leaves a gap too, so all logs but the newest need a length
// record. An error counts as false, and Pebble's Open then reports it.
func filesComplete(fs vfs.FS, dir string, names []string) bool {
	desc, err := pebble.Peek(dir, fs)
	if err != nil {
		return false
	}
	if !desc.Exists {
		return true
	}
	if lengths, ok := fs.(lengthFS); ok && !areLogsRecorded(lengths, names) {
		return false
	}
	f, err := fs.Open(desc.ManifestFilename)
	if err != nil {
		return false
	}
	oldest, err := oldestLog(f)
	closeErr := f.Close()
	if err != nil || closeErr != nil {
		return false
	}
	return slices.Contains(names, fmt.Sprintf("%06d.log", oldest))
}

// areLogsRecorded reports whether every log with a length record exists, and every log but the
// newest has such a record.
func areLogsRecorded(lengths lengthFS, names []string) bool {
	recorded := map[string]bool{}
	for _, name := range names {
		of, ok := lengths.LengthRecord(name)
		if !ok || !isLog(of) {
			continue
		}
		if !slices.Contains(names, of) {
			return false
		}
		recorded[of] = true
	}
	for _, name := range names {
		newer := func(n string) bool { return isNewerLog(n, name) }
		if isLog(name) && !recorded[name] && slices.ContainsFunc(names, newer) {
			return false
		}
	}
	return true
}

// oldestLog returns the number of the oldest log that a manifest has not flushed.
// Pebble does not export its decoder. A record begins with two optional fields, each
// after its tag: the comparer's name and that number.
func oldestLog(manifest io.Reader) (oldest uint64, err error) {
	const tagComparer, tagLog = 1, 2
	records := record.NewReader(manifest, 0)
	for {
		r, err := records.Next()
		if err == io.EOF {
			return oldest, nil
		}
		if err != nil {
			return 0, err
		}
		b, err := io.ReadAll(r)
		if err != nil {
			return 0, err
		}
		d := Decoder{Rest: b}
		tag := d.Byte()
		if tag == tagComparer {
			d.Bytes()
			tag = d.Byte()
		}
		if tag == tagLog {
			oldest = d.Uint()
		}
	}
}

// verifyAtOpen verifies a database that is small or in doubt. Of any other it opens
// every table, because Pebble does not report a damaged file header as corruption.
func (db *DB) verifyAtOpen(doubt bool) error {
	large := Pebble(db).Metrics().Total().TablesSize > db.opts.VerifyUpTo
	if large {
		// Until the first flush the manifest names a log that Pebble never creates, and
		// the next start would be in doubt.
		if err := Pebble(db).Flush(); err != nil {
			return fmt.Errorf("flush state: %w", err)
		}
	}
	if large && !doubt {
		if _, err := Pebble(db).SSTables(pebble.WithProperties()); err != nil {
			return fmt.Errorf("open tables: %w", err)
		}
		return nil
	}
	if err := db.Verify(context.Background(), nil); err != nil {
		return err
	}
	if !doubt {
		return nil
	}
	if err := db.fs.Remove(db.fs.PathJoin(db.dir, doubtFile)); err != nil {
		return fmt.Errorf("mark the database as verified: %w", err)
	}
	return nil
}

// Verified reports whether Verify has succeeded, in Open or later.
func (db *DB) Verified() bool { return db.isVerified.Load() }

// Verify compares the rows of every group with the group's recorded digest. If rest is
// not nil, it reads one group at a time and calls rest periodically.
func (db *DB) Verify(ctx context.Context, rest func()) error {
	groups, err := db.listGroups()
	if err != nil {
		return err
	}
	var work errgroup.Group
	if rest != nil {
		work.SetLimit(1)
	}
	for _, g := range groups {
		work.Go(func() error {
			m := &Machine{Keys: newKeys(g), db: db}
			got, want, index, err := m.Recompute(ctx, rest)
			if err != nil {
				return err
			}
			if got != want {
				return fmt.Errorf("%w: the rows of group %s do not match the digest recorded at index %d",
					errDamaged, g, index)
			}
			return nil
		})
	}
	if err := work.Wait(); err != nil {
		return err
	}
	db.isVerified.Store(true)
	return nil
}

// listGroups returns the groups that have rows in the database.
func (db *DB) listGroups() ([]cluster.GroupID, error) {
	it, err := Pebble(db).NewIter(&pebble.IterOptions{
		LowerBound: []byte{spaceReplicated},
		UpperBound: []byte{spaceReplicated + 1},
	})
	if err != nil {
		return nil, fmt.Errorf("scan state: %w", err)
	}
	var groups []cluster.GroupID
	for ok := it.First(); ok && len(it.Key()) >= PrefixLen; {
		g := cluster.GroupID(binary.BigEndian.Uint32(it.Key()[1:]))
		groups = append(groups, g)
		ok = it.SeekGE(Upper(groupPrefix(g)))
	}
	return groups, CloseIter(it, nil)
}
