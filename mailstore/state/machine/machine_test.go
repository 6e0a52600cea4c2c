package machine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/encoding/protowire"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

// A later version's command stops the machine; nothing of its batch is kept.
func TestLaterVersionStops(t *testing.T) {
	good := func(r *rig) cluster.Entry { return r.entry(put(50)) }
	raw := func(b []byte) func(r *rig) cluster.Entry {
		return func(r *rig) cluster.Entry { e := good(r); e.Command = b; return e }
	}
	level := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), command.Level+1)
	unknown := protowire.AppendBytes(protowire.AppendTag([]byte{8, 1}, 999, protowire.BytesType), []byte("x"))
	rise := []byte{8, 1}
	rise = protowire.AppendBytes(protowire.AppendTag(rise, 40, protowire.BytesType), []byte{8, command.Level + 1})
	for name, bad := range map[string]func(*rig) cluster.Entry{
		"level": raw(level), "operation": raw(unknown), "set level": raw(rise),
		"kind": func(r *rig) cluster.Entry { e := good(r); e.Kind = 99; return e },
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			r := newRig(t, fs)
			r.applyOK(put(0))
			before, at := r.m.Digest()
			if _, err := r.m.Apply([]cluster.Entry{good(r), bad(r)}); !errors.Is(err, command.ErrLevel) {
				t.Fatalf("got %v", err)
			}
			if _, err := r.m.Apply([]cluster.Entry{good(r)}); !errors.Is(err, command.ErrLevel) {
				t.Fatalf("the machine went on: %v", err)
			}
			after, atAfter := r.m.Digest()
			statetest.Equal(t, "state", []any{after, atAfter}, []any{before, at})
		})
	}
	t.Run("malformed", func(t *testing.T) {
		r := newRig(t, vfs.NewMem())
		for _, b := range [][]byte{{0xff}, {}, {8, 1}} {
			e := r.entry(put(0))
			e.Command = b
			statetest.Equal(t, "code", r.result(r.apply(e)[0]).Code, pb.Code_INVALID)
		}
	})
}

func TestCheckEntry(t *testing.T) {
	one, two := newRig(t, vfs.NewMem()), newRig(t, vfs.NewMem())
	var es []cluster.Entry
	es = append(es, one.entry(put(0)), one.entry(put(1)))
	one.index++
	check := one.index
	es = append(es, cluster.Entry{Index: check, Term: 3, Kind: cluster.KindCheck, Time: one.now + 5000})
	es = append(es, one.entry(put(2)))
	all := one.apply(es...)
	var single [][]byte
	for _, e := range es {
		single = append(single, two.apply(e)[0].Value)
	}
	statetest.Equal(t, "digest at the check", all[2].Value, single[2])
	if now, _ := one.m.Digest(); bytes.Equal(now[:], all[2].Value) {
		t.Error("the digest did not change after the check")
	}
	statetest.Equal(t, "time", one.m.Time(), one.now+5000-10)
}

// An operation is forgotten only when it is old by time and by count, and then
// never executed again.
func TestForgetOperations(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(put(0))
	first := r.entry(put(1))
	r.apply(first)
	// Pretend that many commands came between.
	r.m.clock.commands += opCommands
	r.applyOK(put(2))
	again := func() pb.Code {
		r.index++
		e := first
		e.Index, e.Time = r.index, r.now
		return r.result(r.apply(e)[0]).Code
	}
	statetest.Equal(t, "old by count only", again(), pb.Code_OK)
	r.now += opWindow + 1000
	r.applyOK(put(3))
	statetest.Equal(t, "old by both", again(), pb.Code_EXPIRED)
	statetest.Equal(t, "exists", r.rows(tabToy), 4)
	// First at zero is a proposer that knows no time: fine until something
	// was forgotten, refused from then on.
	e := r.entry(put(4))
	e.First = 0
	statetest.Equal(t, "first zero", r.result(r.apply(e)[0]).Code, pb.Code_EXPIRED)
	// Pass over the gap that the pretence left.
	s, p, oldest := r.m.Snapshot(), r.m.TableKey(nil, tabOpAge), uint64(0)
	statetest.NoError(t, errors.Join(s.Scan(p, func(k, _ []byte) error {
		if oldest == 0 {
			oldest = binary.BigEndian.Uint64(k)
		}
		return nil
	}), s.Close()))
	r.m.clock.firstOp = oldest
	r.m.clock.commands += opCommands
	r.now += opWindow + 1000
	for i := range 20 {
		r.applyOK(put(10 + i))
	}
	statetest.Equal(t, "remembered", r.rows(tabOp), 20)
}

func TestSetLevel(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(&pb.Command{Op: &pb.Command_SetLevel{SetLevel: &pb.SetLevel{Level: 1}}})
	statetest.Equal(t, "level", r.m.Level(), 1)
}

func TestReopenAndDrop(t *testing.T) {
	fs := vfs.NewMem()
	r := newRig(t, fs)
	fill(r, 20)
	want, at := r.m.Digest()
	time := r.m.Time()
	r.close()
	r = newRig(t, fs)
	got, gotAt := r.m.Digest()
	statetest.Equal(t, "reopened", []any{got, gotAt, r.m.Time(), r.m.Durable()}, []any{want, at, time, at})
	if _, err := openToy(r.db, 1); err == nil {
		t.Error("a group was opened twice")
	}
	if err := r.db.Drop(1); err == nil {
		t.Error("an open group was dropped")
	}
	testkit.NoError(t, r.m.Close())
	if _, err := r.m.Apply(nil); err == nil {
		t.Error("a closed machine applied")
	}
	testkit.NoError(t, r.db.Drop(1))
	var err error
	r.m, err = openToy(r.db, 1)
	testkit.NoError(t, err)
	empty, i := r.m.Digest()
	statetest.Equal(t, "dropped", []any{empty, i}, []any{cluster.Digest{}, 0})
	r.index = 0
	fill(r, 3)
}
