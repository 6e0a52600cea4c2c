package machine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
)

// pebbleFormat is pinned: a newer Pebble must not make a data directory that a node cannot open
// after a rollback. Consecutive versions must work together (P8).
const pebbleFormat = pebble.FormatTableFormatV6

// DefaultMemTableBytes is the default of Options.MemTableBytes.
const DefaultMemTableBytes = 16 << 20

// Options configure a DB. The zero value works.
type Options struct {
	CacheBytes    int64 // The size of the block cache. Default: 64 MiB.
	MemTableBytes int   // The size of one memtable. Default: 16 MiB.
	Logger        *slog.Logger
	// VerifyUpTo, if positive, makes Open call Verify unless the tables have more bytes
	// and no file is in doubt. Open then returns any damage that it finds (see IsDamage)
	// instead of calling Fatal.
	VerifyUpTo int64
	// Fatal is called, at most once, when the database can not be trusted to
	// write any more: the process should end (a failed fsync is never retried
	// on the same file). It may be called from any goroutine.
	Fatal func(error)
}

// DB is the one Pebble database of a node, which holds the machines of all its
// groups.
type DB struct {
	rows       rowReader // see Pebble
	fs         vfs.FS
	dir        string
	stage      string // where states to be installed are staged
	opts       Options
	log        *slog.Logger
	fatal      sync.Once
	isVerified atomic.Bool // see Verified
	watchers   watcherSet

	mu        sync.Mutex
	machines  map[cluster.GroupID]*Machine
	verifying bool  // Open has not finished verifying
	damage    error // found while verifying
}

// Open opens or makes the database in dir. Anything staged and not installed
// is removed.
func Open(fs vfs.FS, dir string, opts Options) (*DB, error) {
	if opts.CacheBytes == 0 {
		opts.CacheBytes = 64 << 20
	}
	if opts.MemTableBytes == 0 {
		opts.MemTableBytes = DefaultMemTableBytes
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	db := &DB{
		fs:        fs,
		dir:       dir,
		stage:     fs.PathJoin(dir, "stage"),
		opts:      opts,
		log:       opts.Logger,
		machines:  make(map[cluster.GroupID]*Machine),
		verifying: opts.VerifyUpTo > 0,
	}
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("make %s: %w", fs.PathBase(dir), err)
	}
	if err := removeStage(fs, db.stage); err != nil {
		return nil, err
	}
	doubt, err := noteDoubt(fs, dir)
	if err != nil {
		return nil, err
	}
	guarded, err := guardFiles(fs, dir)
	if err != nil {
		return nil, err
	}
	cache := pebble.NewCache(opts.CacheBytes)
	defer cache.Unref()
	db.rows, err = pebble.Open(dir, buildPebbleOptions(db, guarded, cache))
	if err != nil {
		return nil, openError(err)
	}
	if opts.VerifyUpTo > 0 {
		if err := db.finishVerify(db.verifyAtOpen(doubt)); err != nil {
			return nil, errors.Join(err, db.Close())
		}
	}
	return db, nil
}

// buildPebbleOptions returns the configuration of Pebble.
func buildPebbleOptions(db *DB, fs vfs.FS, cache *pebble.Cache) *pebble.Options {
	po := &pebble.Options{
		FS:                          fs,
		Cache:                       cache,
		FormatMajorVersion:          pebbleFormat,
		MemTableSize:                uint64(db.opts.MemTableBytes),
		L0CompactionThreshold:       4,
		MemTableStopWritesThreshold: maxMemTables,
		L0StopWritesThreshold:       40,
		LBaseMaxBytes:               64 << 20,
		MaxOpenFiles:                2000,
		BytesPerSync:                1 << 20,
		WALBytesPerSync:             0,
		Cleaner:                     eraser{},
		// Start a new manifest as soon as the old one is larger than a fresh one would be,
		// so that Compact leaves none under an old file key.
		MaxManifestFileSize: 1,
		Logger:              pebbleLog{db},
		EventListener: &pebble.EventListener{
			BackgroundError: db.backgroundError,
			DiskSlow: func(i pebble.DiskSlowInfo) {
				db.log.Warn("state: slow disk", "op", i.OpType.String(), "took", i.Duration)
			},
			WriteStallBegin: func(i pebble.WriteStallBeginInfo) {
				db.log.Warn("state: writes stall", "reason", i.Reason)
			},
			DataCorruption: func(i pebble.DataCorruptionInfo) {
				db.Fail(fmt.Errorf("damaged state table: %w", i.Details))
			},
		},
	}
	// The default scheduler wakes ten times a second to see whether more compactions may
	// run at once. That limit is constant here, so this one differs only by that timer.
	po.Experimental.CompactionScheduler = pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
	for i := range po.Levels {
		po.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		po.Levels[i].BlockSize = tableBlock
	}
	return po
}

// maxMemTables is the number of full memtables at which writes wait. Applies come in bursts; the
// extra ones absorb writes during a flush.
const maxMemTables = 4

// tableBlock is the unit of reading and compression. With Pebble's default of 4 KiB,
// listing a mailbox pays the overhead of many blocks.
const tableBlock = 16 << 10

// Close closes the database. Machines, readers and views must be closed.
func (db *DB) Close() error {
	if err := Pebble(db).Close(); err != nil {
		return fmt.Errorf("close state database: %w", err)
	}
	return nil
}

// Compact rewrites every table, so that deleted rows leave the disk and no file needs
// an older file key (P6, R17). It may take long; it stops when ctx ends.
func (db *DB) Compact(ctx context.Context) error {
	names, err := db.fs.List(db.dir)
	if err != nil {
		return fmt.Errorf("compact state: %w", err)
	}
	old := make(map[string]bool, len(names))
	for _, name := range names {
		old[name] = true
	}
	// A write-ahead log is removed once its content is flushed.
	if err := Pebble(db).Flush(); err != nil {
		return fmt.Errorf("flush state: %w", err)
	}
	if err := Pebble(db).Compact(ctx, []byte{spaceReplicated}, []byte{spaceReplicated + 1}, true); err != nil {
		return fmt.Errorf("compact state: %w", err)
	}
	if err := db.rewriteTables(ctx, old); err != nil {
		return fmt.Errorf("compact state: %w", err)
	}
	return db.renewOptions()
}

// rewriteBytes limits the tables that rewriteTables passes to one compaction, which
// needs that much free space.
const rewriteBytes = 128 << 20

// rewriteTables rewrites the tables whose files are in old. Pebble's Compact only moves
// or skips a table that nothing above it overlaps, such as the rows of dormant accounts.
// So each gets a tombstone first. It deletes range keys, which the state never has, and
// leaves all rows alone.
func (db *DB) rewriteTables(ctx context.Context, old map[string]bool) error {
	marked := map[pebble.TableNum]bool{}
	for {
		tables, err := listTablesIn(db, old)
		if err != nil {
			return err
		}
		if len(tables) == 0 {
			return nil
		}
		end, err := markTables(db, tables, marked)
		if err != nil {
			return err
		}
		if err := Pebble(db).Compact(ctx, tables[0].Smallest.UserKey, end, true); err != nil {
			return err
		}
	}
}

// listTablesIn returns the tables that lie in the named files, sorted by their smallest key.
func listTablesIn(db *DB, files map[string]bool) ([]pebble.SSTableInfo, error) {
	levels, err := Pebble(db).SSTables()
	if err != nil {
		return nil, err
	}
	tables := slices.DeleteFunc(slices.Concat(levels...), func(t pebble.SSTableInfo) bool {
		return !files[t.BackingSSTNum.String()+".sst"]
	})
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int {
		return bytes.Compare(a.Smallest.UserKey, b.Smallest.UserKey)
	})
	return tables, nil
}

// markTables gives a tombstone to the first table, and to as many more as rewriteBytes allows. It
// returns the end of the last tombstone. A table that is in marked already has survived its
// compaction, which is an error.
func markTables(db *DB, tables []pebble.SSTableInfo, marked map[pebble.TableNum]bool) (end []byte, err error) {
	var size uint64
	for i, t := range tables {
		size += t.Size
		if i > 0 && size > rewriteBytes {
			break
		}
		if marked[t.FileNum] {
			return nil, fmt.Errorf("table %s was not rewritten", t.FileNum)
		}
		marked[t.FileNum] = true
		end = append(slices.Clone(t.Smallest.UserKey), 0)
		if err := Pebble(db).RangeKeyDelete(t.Smallest.UserKey, end, pebble.NoSync); err != nil {
			return nil, err
		}
	}
	return end, nil
}

// renewOptions rewrites Pebble's options file, so that it needs no old key. Pebble
// itself does so only when it opens the database.
func (db *DB) renewOptions() error {
	names, err := db.fs.List(db.dir)
	if err != nil {
		return fmt.Errorf("renew options: %w", err)
	}
	for _, name := range names {
		if !strings.HasPrefix(name, "OPTIONS-") {
			continue
		}
		// Pebble removes a leftover of this name.
		path := db.fs.PathJoin(db.dir, name)
		temp := db.fs.PathJoin(db.dir, "temporary.000000.dbtmp")
		err := vfs.Copy(db.fs, path, temp)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the file of the previous start, which Pebble deletes in the background
		}
		if err != nil {
			return fmt.Errorf("renew options: %w", err)
		}
		if err := db.fs.Rename(temp, path); err != nil {
			return fmt.Errorf("renew options: %w", err)
		}
	}
	if err := disk.SyncDir(db.fs, db.dir); err != nil {
		return fmt.Errorf("renew options: %w", err)
	}
	return nil
}

// Get is Tx.Get for the newest applied rows. Use a Snapshot for reads that must be consistent with
// each other.
func (db *DB) Get(key []byte, fn func(v []byte) error) (bool, error) {
	return readRow(db.rows, key, fn)
}

// MeasureDiskUsage returns the size of the database's files, in bytes.
func (db *DB) MeasureDiskUsage() uint64 { return Pebble(db).Metrics().DiskSpaceUsage() }

// MeasureCache returns the bytes of the cached blocks and the memtables together. Pebble takes the
// memtables out of Options.CacheBytes, but they may exceed a small cache. Besides the full ones, one
// is being written and one is kept for reuse. A flushed memtable that a reader still holds is not
// counted, because nothing but that reader bounds it.
func (db *DB) MeasureCache() (used, limit int64) {
	m := Pebble(db).Metrics()
	memTable := int64(db.opts.MemTableBytes)
	spare := min(int64(m.MemTable.ZombieSize), memTable)
	used = m.BlockCache.Size + int64(m.MemTable.Size) + spare
	return used, db.opts.CacheBytes + (maxMemTables+2)*memTable
}

// registerMachine registers the machine of a group: there is one at a time.
func (db *DB) registerMachine(m *Machine) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.machines[m.group] != nil {
		return fmt.Errorf("group %s is open already", m.group)
	}
	db.machines[m.group] = m
	return nil
}

func (db *DB) unregisterMachine(m *Machine) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.machines[m.group] == m {
		delete(db.machines, m.group)
	}
}

// Fail reports an error after which the database cannot be trusted (Options.Fatal).
func (db *DB) Fail(err error) {
	if db.deferDamage(err) {
		return
	}
	db.fatal.Do(func() {
		db.log.Error("state: the database failed", "err", err)
		if db.opts.Fatal != nil {
			db.opts.Fatal(err)
		}
	})
}

// backgroundError handles a failed flush or compaction. The cause may be a failed
// fsync, so the file cannot be trusted. Cancellation is harmless.
func (db *DB) backgroundError(err error) {
	if errors.Is(err, pebble.ErrCancelledCompaction) || errors.Is(err, context.Canceled) {
		return
	}
	db.Fail(fmt.Errorf("background write of the state: %w", err))
}

// eraser removes obsolete files immediately. Pebble's own cleaner keeps a few write-ahead logs for
// reuse, so expunged data would stay in them while the node is idle. Deleted mail must be erased in
// time (P6). Pebble keeps none if the cleaner needs file contents, which ArchiveCleaner declares.
// Clean and String come from DeleteCleaner, which is embedded less deeply.
type eraser struct {
	pebble.DeleteCleaner
	keepsNoLogs
}

type keepsNoLogs struct{ pebble.ArchiveCleaner }

// pebbleLog passes Pebble's own messages on. They carry file names and sizes,
// no keys.
type pebbleLog struct{ db *DB }

func (l pebbleLog) Infof(format string, args ...any) {
	l.db.log.Debug("pebble: " + fmt.Sprintf(format, args...))
}

func (l pebbleLog) Errorf(format string, args ...any) {
	l.db.log.Error("pebble: " + fmt.Sprintf(format, args...))
}

// Fatalf is where Pebble gives up, for example after a failed WAL sync. It
// must not return.
func (l pebbleLog) Fatalf(format string, args ...any) {
	err := fmt.Errorf("pebble: "+format, args...)
	l.db.Fail(err)
	panic(err)
}

// Drop durably removes this node's state of a group, so that the node can rejoin after
// losing the group's log. The group must not be open.
func (db *DB) Drop(g cluster.GroupID) error {
	db.mu.Lock()
	open := db.machines[g] != nil
	db.mu.Unlock()
	if open {
		return fmt.Errorf("group %s is open", g)
	}
	b := Pebble(db).NewBatch()
	prefix := groupPrefix(g)
	if err := b.DeleteRange(prefix, Upper(prefix), nil); err != nil {
		return fmt.Errorf("drop group %s: %w", g, err)
	}
	if err := b.Commit(pebble.Sync); err != nil {
		return fmt.Errorf("drop group %s: %w", g, err)
	}
	return nil
}

// EstimateSize returns about how many bytes a group's rows take in the database's tables.
func (db *DB) EstimateSize(g cluster.GroupID) (uint64, error) {
	prefix := groupPrefix(g)
	return Pebble(db).EstimateDiskUsage(prefix, Upper(prefix))
}
