package machine

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

const (
	// opWindow and opCommands bound the memory of operation ids: one is
	// forgotten only when both have passed (R13).
	opWindow   = 24 * 60 * 60 * 1000 // ms
	opCommands = 100_000
	opExpire   = 4 // forgotten per command, at most
)

var errStopped = errors.New("the state machine is stopped")

// Executor is the part of a machine that knows commands.
type Executor interface {
	// Execute changes rows through t. An error stops the machine; client mistakes are
	// result codes. A refused command changes nothing.
	Execute(t *Tx, e *cluster.Entry, c *pb.Command) (*pb.Result, error)
	// Flush writes the cached decoded rows.
	Flush(t *Tx) error
	// Committing is called just before the rows of an Apply become visible,
	// Committed once they are.
	Committing(index uint64)
	Committed()
	// Reset forgets everything cached, because an install has replaced the rows.
	Reset()
}

// Machine is what the machines of all groups share: the applied index, the
// memory of operations, the clock, the digest.
type Machine struct {
	Keys
	db     *DB
	group  cluster.GroupID
	exec   Executor
	tables [256]bool // the tables that may hold rows

	// Owned by the goroutine that applies.
	t        Tx
	clock    clockRow
	clockSum Sum
	head     uint64 // time of the oldest remembered operation, or 0 if it is not known

	// excising keeps snapshots from opening and closing while an install replaces the rows. Pebble
	// 2.1.7 panics if an excise meets one that is half closed; see also its issue 5390.
	excising sync.RWMutex

	recent recent
	stats  counters

	mu      sync.Mutex // guards what follows; never held while waiting
	at      appliedRow
	durable uint64
	time    uint64
	level   uint32
	stopped error
	stage   *stage
}

// Init opens the machine of group g, whose executor keeps rows in the given tables.
func (m *Machine) Init(db *DB, g cluster.GroupID, exec Executor, tables []byte) error {
	m.Keys = newKeys(g)
	m.db = db
	m.group = g
	m.exec = exec
	for _, t := range append([]byte{tabApplied, tabClock, tabOp, tabOpAge}, tables...) {
		m.tables[t] = true
	}
	m.t.Keys = m.Keys
	m.t.recent = &m.recent
	if err := db.registerMachine(m); err != nil {
		return err
	}
	if err := m.loadCachedRows(); err != nil {
		m.t.seen.close()
		db.unregisterMachine(m)
		return fmt.Errorf("open group %s: %w", g, err)
	}
	// Open flushed and synced all recovered data before it returned.
	m.durable = m.at.index
	return nil
}

// loadCachedRows reads the rows a machine keeps in memory, and makes the watchers read theirs.
func (m *Machine) loadCachedRows() error {
	m.db.watchers.reportTables(&m.t.tracked)
	var at appliedRow
	if _, err := m.db.Get(m.TableKey(nil, tabApplied), at.decode); err != nil {
		return err
	}
	clock := clockRow{level: 1}
	clockSum := Absent
	key := m.TableKey(nil, tabClock)
	_, err := m.db.Get(key, func(v []byte) error {
		clockSum = m.t.Hash(key, v)
		return clock.decode(v)
	})
	if err != nil {
		return err
	}
	if clock.level > command.Level {
		return fmt.Errorf("%w: the group is at level %d, this build has %d",
			command.ErrLevel, clock.level, command.Level)
	}
	m.t.seen.close()
	s, err := trackKeys(Pebble(m.db), m.Keys, func(err error) {
		m.db.log.Warn("state: keys not known", "group", uint32(m.group), "err", err)
	})
	if err != nil {
		return fmt.Errorf("size of tables: %w", err)
	}
	m.t.seen = s
	m.clock = clock
	m.clockSum = clockSum
	m.head = 0
	m.t.sum = at.sum
	m.mu.Lock()
	m.at = at
	m.time = clock.time
	m.level = clock.level
	m.mu.Unlock()
	return nil
}

// readRow is Tx.Get against a reader.
func readRow(r rowReader, key []byte, fn func(v []byte) error) (bool, error) {
	v, closer, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("read state: %w", err)
	}
	if fn != nil {
		err = fn(v)
	}
	closeErr := closer.Close()
	if err != nil {
		return true, err
	}
	if closeErr != nil {
		return true, fmt.Errorf("read state: %w", closeErr)
	}
	return true, nil
}

// Group returns the machine's group.
func (m *Machine) Group() cluster.GroupID { return m.group }

// EntryTime returns the state time of the entry being executed, in milliseconds. Only
// an executor may call it.
func (m *Machine) EntryTime() uint64 { return m.clock.time }

// Applied implements cluster.Machine.
func (m *Machine) Applied() (index, term uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.at.index, m.at.term
}

// Durable implements cluster.Machine.
func (m *Machine) Durable() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.durable
}

// Time implements cluster.Machine.
func (m *Machine) Time() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.time
}

// Level returns the group's feature level.
func (m *Machine) Level() uint32 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.level
}

// Digest implements cluster.Machine.
func (m *Machine) Digest() (cluster.Digest, uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.at.sum.digest(), m.at.index
}

// Sync implements cluster.Machine. It syncs the write-ahead log, which makes all
// previously applied entries durable.
func (m *Machine) Sync() (index, term uint64, err error) {
	m.mu.Lock()
	at := m.at
	m.mu.Unlock()
	if err := Pebble(m.db).LogData(nil, pebble.Sync); err != nil {
		return 0, 0, fmt.Errorf("sync state: %w", err)
	}
	m.mu.Lock()
	m.durable = max(m.durable, at.index)
	m.mu.Unlock()
	return at.index, at.term, nil
}

// Close implements cluster.Machine.
func (m *Machine) Close() error {
	m.mu.Lock()
	m.stopped = errStopped
	st := m.stage
	m.stage = nil
	m.mu.Unlock()
	m.t.seen.close()
	m.db.unregisterMachine(m)
	if st != nil {
		return st.Abort()
	}
	return nil
}

// Stats counts what a machine did since it was opened.
type Stats struct {
	Batches  uint64 // calls of Apply that advanced the applied index
	Entries  uint64 // entries executed, of any kind
	Skipped  uint64 // entries at or below the applied index
	Commands uint64 // commands executed
	Refused  uint64 // of these, answered with a code other than OK
	Repeated uint64 // commands answered from the memory of operations
	Expired  uint64 // commands too old to be executed
}

type counters struct {
	batches, entries, skipped, commands, refused, repeated, expired atomic.Uint64
}

// Stats returns the counters. They are read one by one.
func (m *Machine) Stats() Stats {
	s := &m.stats
	return Stats{
		Batches:  s.batches.Load(),
		Entries:  s.entries.Load(),
		Skipped:  s.skipped.Load(),
		Commands: s.commands.Load(),
		Refused:  s.refused.Load(),
		Repeated: s.repeated.Load(),
		Expired:  s.expired.Load(),
	}
}

// Apply implements cluster.Machine.
func (m *Machine) Apply(entries []cluster.Entry) ([]cluster.Result, error) {
	m.mu.Lock()
	at := m.at
	stopped := m.stopped
	m.mu.Unlock()
	if stopped != nil {
		return nil, stopped
	}

	before := at.index
	results, err := m.applyBatch(&at, entries)
	if err != nil {
		// The caches may reflect part of the failed batch and must not be used again.
		return nil, m.halt(fmt.Errorf("group %s stopped after index %d: %w", m.group, m.appliedIndex(), err))
	}

	m.mu.Lock()
	m.at = at
	m.time = m.clock.time
	m.level = m.clock.level
	m.mu.Unlock()
	if at.index > before {
		m.stats.batches.Add(1)
	}
	m.exec.Committed()
	return results, nil
}

// applyBatch executes entries in a new batch, commits the batch and advances at.
func (m *Machine) applyBatch(at *appliedRow, entries []cluster.Entry) ([]cluster.Result, error) {
	t := &m.t
	t.seen.renewFilter()
	t.batch = Pebble(m.db).NewIndexedBatch()
	t.before = at.index
	t.Sync = false
	t.changed = t.changed[:0]

	results, err := m.executeAndCommit(t, at, entries)
	closeErr := t.batch.Close()
	t.batch = nil
	if err != nil {
		return nil, err
	}
	if closeErr != nil {
		return nil, fmt.Errorf("close the batch: %w", closeErr)
	}
	return results, nil
}

// executeAndCommit executes entries. If any of them was new, it makes the batch visible,
// together with the new applied index.
func (m *Machine) executeAndCommit(t *Tx, at *appliedRow, entries []cluster.Entry) ([]cluster.Result, error) {
	results, err := m.executeEntries(t, at, entries)
	if err != nil {
		return nil, err
	}
	if at.index <= t.before {
		return results, nil
	}

	at.sum = t.sum
	t.Key = m.TableKey(t.Key[:0], tabApplied)
	t.Value = at.encode(t.Value[:0])
	if err := t.batch.Set(t.Key, t.Value, nil); err != nil {
		return nil, fmt.Errorf("write the applied index: %w", err)
	}
	m.exec.Committing(at.index)
	how := pebble.NoSync
	if t.Sync {
		how = pebble.Sync
	}
	if err := t.batch.Commit(how); err != nil {
		return nil, fmt.Errorf("commit the batch: %w", err)
	}
	m.db.watchers.reportRows(t.changed)
	return results, nil
}

func (m *Machine) appliedIndex() uint64 {
	i, _ := m.Applied()
	return i
}

// executeEntries executes entries into the batch and advances at.
func (m *Machine) executeEntries(t *Tx, at *appliedRow, entries []cluster.Entry) ([]cluster.Result, error) {
	results := make([]cluster.Result, len(entries))
	for i := range entries {
		e := &entries[i]
		if e.Index <= at.index {
			results[i].Skipped = true
			m.stats.skipped.Add(1)
			continue
		}
		m.clock.time = max(m.clock.time, e.Time)
		at.index = e.Index
		at.term = e.Term
		m.stats.entries.Add(1)
		switch e.Kind {
		case cluster.KindCommand:
			v, err := m.executeOnce(t, e)
			if err != nil {
				return nil, fmt.Errorf("index %d: %w", e.Index, err)
			}
			results[i].Value = v
		case cluster.KindEpoch, cluster.KindConfig:
		case cluster.KindCheck:
			if err := m.flushRows(t); err != nil {
				return nil, err
			}
			d := t.sum.digest()
			results[i].Value = d[:]
		default:
			return nil, fmt.Errorf("index %d: %w: entry kind %d", e.Index, command.ErrLevel, e.Kind)
		}
	}
	return results, m.flushRows(t)
}

// flushRows makes the batch hold every row as it is after the last entry.
func (m *Machine) flushRows(t *Tx) error {
	if err := m.exec.Flush(t); err != nil {
		return err
	}
	t.Key = m.TableKey(t.Key[:0], tabClock)
	t.Value = m.clock.encode(t.Value[:0])
	s, err := t.Put(t.Key, m.clockSum, t.Value)
	m.clockSum = s
	return err
}

// executeOnce executes a command and returns its encoded result. If the operation id is
// remembered, it only returns the earlier result.
func (m *Machine) executeOnce(t *Tx, e *cluster.Entry) ([]byte, error) {
	named := e.Op != cluster.OpID{}
	if named {
		var old []byte
		found, err := t.Get(m.IDKey(nil, tabOp, e.Op[:]), func(v []byte) error {
			var o opRow
			err := o.decode(v)
			old = append([]byte{}, o.result...)
			return err
		})
		if err != nil {
			return nil, err
		}
		if found {
			m.stats.repeated.Add(1)
			return old, nil
		}
		if m.isExpired(e.First) {
			m.stats.expired.Add(1)
			return command.EncodeResult(&pb.Result{Code: pb.Code_EXPIRED})
		}
	}
	res, err := m.decodeAndExecute(t, e)
	if err != nil {
		return nil, err
	}
	v, err := command.EncodeResult(res)
	if err != nil {
		return nil, err
	}
	m.clock.commands++
	m.stats.commands.Add(1)
	if res.Code != pb.Code_OK {
		m.stats.refused.Add(1)
	}
	// A stale command changed nothing. Its proposer decides again under the same id, so
	// exactly one of the decisions is applied.
	if named && res.Code != pb.Code_STALE {
		if err := m.recordOperation(t, e, v); err != nil {
			return nil, err
		}
	}
	if _, err := m.Forget(t, opExpire); err != nil {
		return nil, err
	}
	return v, nil
}

// decodeAndExecute checks a command and its level, and passes it to the executor.
func (m *Machine) decodeAndExecute(t *Tx, e *cluster.Entry) (*pb.Result, error) {
	c, err := command.Decode(e.Command)
	switch {
	case errors.Is(err, command.ErrMalformed):
		return Code(pb.Code_INVALID), nil
	case err != nil:
		return nil, err
	}
	if l := c.GetSetLevel().GetLevel(); l > command.Level {
		return nil, fmt.Errorf("%w: the group rises to level %d, this build has %d", command.ErrLevel, l, command.Level)
	}
	if command.Validate(c) != nil {
		return Code(pb.Code_INVALID), nil
	}
	if c.Level > m.clock.level {
		return Code(pb.Code_LEVEL), nil
	}
	isDue, err := m.isDue(t, c)
	if err != nil {
		return nil, err
	}
	if !isDue {
		return Code(pb.Code_STALE), nil
	}
	if o := c.GetSetLevel(); o != nil {
		m.clock.level = max(m.clock.level, o.Level)
		return Code(pb.Code_OK), nil
	}
	return m.exec.Execute(t, e, c)
}

// Code returns a result that has only a code.
func Code(c pb.Code) *pb.Result { return &pb.Result{Code: c} }
