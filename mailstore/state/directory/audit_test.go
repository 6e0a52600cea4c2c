package directory

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
)

func audited(what string, c *pb.Command) *pb.Command {
	return &pb.Command{Op: &pb.Command_Audit{Audit: &pb.Audit{Node: statetest.ID(1), Sealed: []byte(what), Command: c}}}
}

func putGroup(g uint32) *pb.Command {
	return &pb.Command{Op: &pb.Command_PutGroup{PutGroup: &pb.PutGroup{Group: g}}}
}

func (r *rig) auditLog() (h AuditHead, log []string, faults []AuditFault) {
	r.t.Helper()
	rd := r.d.Read()
	h, err := rd.AuditHead()
	if err == nil {
		faults, err = rd.VerifyAudit(func(row *AuditRow) error {
			log = append(log, fmt.Sprintf("%d %s", row.Seq, row.Sealed))
			return nil
		})
	}
	testkit.NoError(r.t, errors.Join(err, rd.Close()))
	return h, log, faults
}

// A record exists if and only if its command took effect.
func TestAuditWithCommand(t *testing.T) {
	r := newRig(t)
	statetest.Equal(t, "number", r.do(pb.Code_OK, audited("alone", nil)).Version, uint64(1))
	r.do(pb.Code_OK, audited("group", putGroup(7)))
	r.do(pb.Code_NO_SUCH, audited("refused", &pb.Command{Op: &pb.Command_RemoveDomain{RemoveDomain: &pb.RemoveDomain{Hash: statetest.ID(9)}}}))
	r.do(pb.Code_OK, audited("last", nil))
	h, log, faults := r.auditLog()
	statetest.Equal(t, "log", log, []string{"1 alone", "2 group", "3 last"})
	statetest.Equal(t, "faults", len(faults), 0)
	statetest.Equal(t, "end", []uint64{h.Seq, h.Records}, []uint64{3, 3})
	rd := r.d.Read()
	groups, err := rd.Groups()
	testkit.NoError(t, errors.Join(err, rd.Close()))
	statetest.Equal(t, "groups", groups, []cluster.GroupID{7})
}

// Old records are dropped, and the rest verify from the checkpoint.
func TestAuditRetention(t *testing.T) {
	r := newRig(t)
	for i := range 10 {
		r.do(pb.Code_OK, audited(fmt.Sprint(i), nil))
	}
	before, _, _ := r.auditLog()
	r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_KeepAudit{KeepAudit: &pb.KeepAudit{Days: 30}}})
	r.now += 31 * auditDay
	r.do(pb.Code_OK, audited("a", nil))
	h, log, faults := r.auditLog()
	statetest.Equal(t, "log", log, []string{"5 4", "6 5", "7 6", "8 7", "9 8", "10 9", "11 a"})
	statetest.Equal(t, "faults", len(faults), 0)
	statetest.Equal(t, "checkpoint", h.Base, uint64(4))
	statetest.Equal(t, "more", r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 5}}}).More, true)
	statetest.Equal(t, "more", r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 5}}}).More, false)
	h, log, faults = r.auditLog()
	statetest.Equal(t, "log", log, []string{"11 a"})
	statetest.Equal(t, "faults", len(faults), 0)
	statetest.Equal(t, "checkpoint", []any{h.Base, h.BaseHash, h.Early}, []any{uint64(10), before.Hash, uint64(0)})
	r.now += 31 * auditDay
	r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 5}}})
	_, log, _ = r.auditLog()
	statetest.Equal(t, "the newest stays", log, []string{"11 a"})

	full := AuditHead{Seq: 300_000, Records: MaxAuditRecords}
	drop, _ := full.mustDropOldest(&AuditRow{Seq: 1, Time: 5}, 6)
	statetest.Equal(t, "dropped for want of room", drop, false)
	full.Records++
	drop, early := full.mustDropOldest(&AuditRow{Seq: 1, Time: 5}, 6)
	statetest.Equal(t, "dropped for want of room", []bool{drop, early}, []bool{true, true})
}

// After a recovery or restore the numbers go on far ahead, behind a mark.
func TestAuditJump(t *testing.T) {
	r := newRig(t)
	r.do(pb.Code_OK, audited("a", nil))
	r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_Jump{Jump: &pb.Jump{Uids: 1000, Modseqs: 5}}})
	r.do(pb.Code_OK, audited("b", nil))
	_, log, faults := r.auditLog()
	statetest.Equal(t, "log", log, []string{"1 a", "1002 ", "1003 b"})
	statetest.Equal(t, "faults", len(faults), 0)
}

// Whatever is done to the rows on the disk of a node, the record is named.
func TestAuditFaults(t *testing.T) {
	r := newRig(t)
	for i := range 6 {
		r.do(pb.Code_OK, audited(fmt.Sprint(i), nil))
	}
	key := func(n uint64) []byte { return r.d.NumberKey(nil, tabAudit, n) }
	flip := func(n uint64, at func(v []byte) int) func(b *pebble.Batch, v []byte) error {
		return func(b *pebble.Batch, v []byte) error {
			v[at(v)] ^= 1
			return b.Set(key(n), v, nil)
		}
	}
	const hashAt = 1 + 6 + 16
	for name, c := range map[string]struct {
		seq  uint64
		do   func(b *pebble.Batch, v []byte) error
		want []uint64
	}{
		"a flipped record":        {3, flip(3, func(v []byte) int { return len(v) - 1 }), []uint64{3}},
		"a flipped node":          {3, flip(3, func([]byte) int { return 8 }), []uint64{3}},
		"a flipped hash":          {3, flip(3, func([]byte) int { return hashAt }), []uint64{3, 4}},
		"another version":         {3, flip(3, func([]byte) int { return 0 }), []uint64{3}},
		"a missing record":        {3, func(b *pebble.Batch, _ []byte) error { return b.Delete(key(3), nil) }, []uint64{3}},
		"the oldest is missing":   {1, func(b *pebble.Batch, _ []byte) error { return b.Delete(key(1), nil) }, []uint64{1}},
		"the newest is missing":   {6, func(b *pebble.Batch, _ []byte) error { return b.Delete(key(6), nil) }, []uint64{6}},
		"the newest is flipped":   {6, flip(6, func(v []byte) int { return len(v) - 1 }), []uint64{6}},
		"the newest's hash":       {6, flip(6, func([]byte) int { return hashAt }), []uint64{6, 6}},
		"a record beyond the end": {6, func(b *pebble.Batch, v []byte) error { return b.Set(key(7), v, nil) }, []uint64{7, 7}},
		"a record written once more": {3, func(b *pebble.Batch, v []byte) error {
			row := AuditRow{Seq: 3}
			if err := row.decode(bytes.Clone(v)); err != nil {
				return err
			}
			row.Sealed = []byte("nothing to see")
			before := AuditRow{Seq: 2}
			if _, err := r.db.Get(key(2), before.decode); err != nil {
				return err
			}
			row.Hash = row.Follow(before.Hash)
			return b.Set(key(3), row.encode(nil), nil)
		}, []uint64{4}},
	} {
		t.Run(name, func(t *testing.T) {
			var was []byte
			if _, err := r.db.Get(key(c.seq), func(v []byte) error { was = bytes.Clone(v); return nil }); err != nil {
				t.Fatal(err)
			}
			b := machine.Pebble(r.db).NewBatch()
			testkit.NoError(t, errors.Join(c.do(b, bytes.Clone(was)), b.Commit(pebble.NoSync)))
			_, _, faults := r.auditLog()
			var got []uint64
			for _, f := range faults {
				got = append(got, f.Seq)
			}
			statetest.Equal(t, "named", got, c.want)
			testkit.NoError(t, errors.Join(machine.Pebble(r.db).Set(key(c.seq), was, pebble.NoSync), machine.Pebble(r.db).Delete(key(7), pebble.NoSync)))
		})
	}
}

// The chain goes on where a snapshot was installed.
func TestAuditInstalled(t *testing.T) {
	r := newRig(t)
	r.do(pb.Code_OK, audited("a", nil))
	r.do(pb.Code_OK, audited("b", nil))
	db, err := machine.Open(vfs.NewMem(), "state", testOptions)
	testkit.NoError(t, err)
	d, err := Open(db)
	testkit.NoError(t, err)
	v, err := r.d.View()
	testkit.NoError(t, err)
	end, err := AuditHeadIn(v.(machine.RowView))
	statetest.Equal(t, "end in the view", []any{end.Seq, err}, []any{uint64(2), nil})
	st, err := d.Stage(v.Index())
	testkit.NoError(t, err)
	statetest.Stream(t, v, st)
	testkit.NoError(t, errors.Join(st.Verify(v.Digest()), st.Install(), v.Close()))
	c := &rig{t: t, db: db, d: d, index: r.index, now: r.now}
	for _, x := range []*rig{r, c} {
		x.do(pb.Code_OK, audited("c", nil))
	}
	one, _, _ := r.auditLog()
	two, log, faults := c.auditLog()
	statetest.Equal(t, "end", two, one)
	statetest.Equal(t, "log", log, []string{"1 a", "2 b", "3 c"})
	statetest.Equal(t, "faults", len(faults), 0)
	testkit.NoError(t, errors.Join(d.Close(), db.Close()))
}
