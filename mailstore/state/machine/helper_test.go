package machine

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

const tabToy = seenFirst

// deleteRow is the value that makes a toy delete the row.
const deleteRow = "delete"

// toy is the smallest executor: PutClusterRecord writes one row.
type toy struct{ Machine }

func openToy(db *DB, g cluster.GroupID) (*toy, error) {
	m := &toy{}
	return m, m.Init(db, g, m, []byte{tabToy})
}

func (m *toy) Execute(t *Tx, _ *cluster.Entry, c *pb.Command) (*pb.Result, error) {
	key := m.IDKey(nil, tabToy, []byte(c.GetPutClusterRecord().GetName()))
	old, _, err := t.Fetch(key, nil)
	if err == nil && string(c.GetPutClusterRecord().GetValue()) == deleteRow {
		err = t.Delete(key, old)
	} else if err == nil {
		_, err = t.Put(key, old, c.GetPutClusterRecord().GetValue())
	}
	return Code(pb.Code_OK), err
}

func (*toy) Flush(*Tx) error   { return nil }
func (*toy) Committing(uint64) {}
func (*toy) Committed()        {}
func (*toy) Reset()            {}

// put returns the command that writes row n.
func put(n int) *pb.Command { return putValue(n, fmt.Appendf(nil, "%300d", n)) }

func putValue(n int, value []byte) *pb.Command {
	return &pb.Command{Op: &pb.Command_PutClusterRecord{PutClusterRecord: &pb.PutClusterRecord{Name: fmt.Sprint("row", n), Value: value}}}
}

// fill writes the rows 1 to n.
func fill(r *rig, n int) {
	for i := range n {
		r.applyOK(put(i + 1))
	}
}

// rig is a toy machine with a counter of entries.
type rig struct {
	tb    testing.TB
	db    *DB
	m     *toy
	index uint64
	now   uint64
	ops   uint64
}

var testOptions = Options{CacheBytes: 8 << 20, MemTableBytes: 4 << 20}

// newRig opens group 1 in fs. When the test ends the consistency check runs
// and everything is closed.
func newRig(tb testing.TB, fs vfs.FS) *rig {
	tb.Helper()
	db, err := Open(fs, "state", testOptions)
	testkit.NoError(tb, err)
	m, err := openToy(db, 1)
	testkit.NoError(tb, err)
	r := &rig{tb: tb, db: db, m: m, now: max(statetest.StartTime, m.Time())}
	r.index, _ = m.Applied()
	tb.Cleanup(r.close)
	return r
}

func (r *rig) close() {
	if r.db == nil {
		return
	}
	r.check()
	if err := r.m.Close(); err != nil {
		r.tb.Error(err)
	}
	if err := r.db.Close(); err != nil {
		r.tb.Error(err)
	}
	r.db = nil
}

func (r *rig) check() {
	r.tb.Helper()
	ps, err := r.m.Checker(context.Background(), new(r.m.Snapshot())).Run()
	if err != nil {
		r.tb.Errorf("check: %v", err)
	}
	for _, p := range ps {
		r.tb.Errorf("check: %s", p)
	}
}

// entry makes the next entry, with an operation id of its own.
func (r *rig) entry(c *pb.Command) cluster.Entry {
	r.tb.Helper()
	r.index++
	r.ops++
	r.now += 10
	return cluster.Entry{
		Index: r.index, Term: 3, Kind: cluster.KindCommand, Time: r.now, First: r.now,
		Op: statetest.OpID(r.ops), Command: statetest.Encode(r.tb, c),
	}
}

func (r *rig) apply(es ...cluster.Entry) []cluster.Result {
	r.tb.Helper()
	res, err := r.m.Apply(es)
	if err != nil {
		r.tb.Fatalf("apply: %v", err)
	}
	return res
}

func (r *rig) result(v cluster.Result) *pb.Result {
	r.tb.Helper()
	if v.Skipped {
		r.tb.Fatal("entry was skipped")
	}
	res, err := command.DecodeResult(v.Value)
	testkit.NoError(r.tb, err)
	return res
}

// applyOK executes a command that has to succeed.
func (r *rig) applyOK(c *pb.Command) {
	r.tb.Helper()
	if res := r.result(r.apply(r.entry(c))[0]); res.Code != pb.Code_OK {
		r.tb.Fatalf("%T answered %s", c.Op, res.Code)
	}
}

// rows counts the rows of a table.
func (r *rig) rows(table byte) (n int) {
	s := r.m.Snapshot()
	testkit.NoError(r.tb, errors.Join(s.Scan(s.TableKey(nil, table), func(_, _ []byte) error { n++; return nil }), s.Close()))
	return n
}
