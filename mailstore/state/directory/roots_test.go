package directory

import (
	"encoding/binary"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

// under is a value that names a root epoch.
func under(epoch uint32, text string) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{1}, epoch), text...)
}

// A root key changes: no step can be taken before the one it needs, each may be
// repeated, and a key that anything is sealed under is not given up.
func TestRoots(t *testing.T) {
	r := newRig(t)
	begin := func(epoch uint32, mark byte, current bool, instead uint32) *pb.Command {
		return &pb.Command{Op: &pb.Command_BeginRoot{BeginRoot: &pb.BeginRoot{Epoch: epoch, Mark: statetest.ID(mark), Current: current, Instead: instead}}}
	}
	use := func(epoch uint32) *pb.Command {
		return &pb.Command{Op: &pb.Command_UseRoot{UseRoot: &pb.UseRoot{Epoch: epoch}}}
	}
	drop := func(epoch uint32) *pb.Command {
		return &pb.Command{Op: &pb.Command_DropRoot{DropRoot: &pb.DropRoot{Epoch: epoch}}}
	}
	account := func(id uint64, epoch uint32) *pb.Command {
		return &pb.Command{Op: &pb.Command_AddAccount{AddAccount: &pb.AddAccount{
			Id: id, Group: 1, WrappedKeys: under(epoch, "keys"), Address: statetest.Name(string(rune('a' + id))), Credential: cred(1),
		}}}
	}
	record := func(name string, epoch uint32) *pb.Command {
		return &pb.Command{Op: &pb.Command_PutClusterRecord{PutClusterRecord: &pb.PutClusterRecord{Name: name, Value: under(epoch, name)}}}
	}
	accountRecord := func(version uint64) *pb.Command {
		return &pb.Command{Op: &pb.Command_PutRecord{PutRecord: &pb.PutRecord{Account: 1, Name: "mask", Value: under(1, "mask"), Version: version}}}
	}
	reseal := func(what pb.Reseal_What, key, old, sealed []byte) *pb.Command {
		return &pb.Command{Op: &pb.Command_Reseal{Reseal: &pb.Reseal{Items: []*pb.Reseal_Item{{What: what, Key: key, Old: old, Sealed: sealed}}}}}
	}
	states := func(want ...RootState) {
		t.Helper()
		rd := r.d.Read()
		defer rd.Close()
		rows, err := rd.Roots()
		testkit.NoError(t, err)
		var got []RootState
		for _, row := range rows {
			got = append(got, row.State)
		}
		statetest.Equal(t, "states", got, want)
	}

	r.do(pb.Code_CONFLICT, begin(2, 2, false, 0)) // the first is not recorded yet
	r.do(pb.Code_OK, begin(1, 1, true, 0))
	r.do(pb.Code_OK, begin(1, 1, true, 0))
	r.do(pb.Code_OK, account(1, 1))
	r.do(pb.Code_OK, record("ca", 1))
	r.do(pb.Code_OK, accountRecord(0)) // under the account's first key
	r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_PutDomain{PutDomain: &pb.PutDomain{Domain: &pb.Name{Hash: statetest.ID(9), Sealed: under(1, "d")}}}})
	r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_PutToken{PutToken: &pb.PutToken{Id: statetest.ID(8), Verifier: under(1, "t"), Expires: r.now * 2}}})

	r.do(pb.Code_NO_SUCH, use(2))
	r.do(pb.Code_OK, begin(2, 2, false, 0))
	r.do(pb.Code_OK, begin(2, 2, false, 0))
	r.do(pb.Code_EXISTS, begin(2, 3, false, 0))   // another node was faster
	r.do(pb.Code_CONFLICT, begin(3, 3, false, 0)) // one at a time
	r.do(pb.Code_OK, begin(3, 3, false, 2))       // nobody has the key of 2 any more
	r.do(pb.Code_CONFLICT, use(2))
	states(RootCurrent, RootDestroyed, RootSpreading)
	r.do(pb.Code_CONFLICT, drop(1))
	r.do(pb.Code_CONFLICT, drop(3))
	r.do(pb.Code_OK, use(3))
	r.do(pb.Code_OK, use(3))
	states(RootRetiring, RootDestroyed, RootCurrent)

	// Any remaining value, in any table, keeps the old key alive.
	id := binary.BigEndian.AppendUint64(nil, 1)
	before := accountRow(t, r.d, 1)
	for _, it := range []struct {
		what pb.Reseal_What
		key  []byte
		old  string
	}{{pb.Reseal_ACCOUNT, id, "keys"}, {pb.Reseal_DOMAIN, statetest.ID(9), "d"}, {pb.Reseal_TOKEN, statetest.ID(8), "t"}, {pb.Reseal_CLUSTER_RECORD, []byte("ca"), "ca"}} {
		r.do(pb.Code_CONFLICT, drop(1))
		statetest.Equal(t, "replaced", r.do(pb.Code_OK, reseal(it.what, it.key, under(1, "else"), under(3, "x"))).Version, 0)
		statetest.Equal(t, "replaced", r.do(pb.Code_OK, reseal(it.what, it.key, under(1, it.old), under(3, it.old))).Version, 1)
	}
	after := accountRow(t, r.d, 1)
	statetest.Equal(t, "wrapped keys", after.WrappedKeys, under(3, "keys"))
	statetest.Equal(t, "version", after.Version, before.Version)
	r.do(pb.Code_OK, account(2, 1)) // by a node that is behind
	r.do(pb.Code_CONFLICT, drop(1))
	r.do(pb.Code_OK, reseal(pb.Reseal_ACCOUNT, binary.BigEndian.AppendUint64(nil, 2), under(1, "keys"), under(3, "keys")))
	r.do(pb.Code_OK, drop(1))
	r.do(pb.Code_OK, drop(1))
	states(RootDestroyed, RootDestroyed, RootCurrent)

	// By one that is further behind: nobody could open it.
	r.do(pb.Code_CONFLICT, account(3, 1))
	r.do(pb.Code_CONFLICT, record("ca", 1))
	r.do(pb.Code_OK, accountRecord(1))
	r.do(pb.Code_OK, account(3, 3))
}

func accountRow(t *testing.T, d *Machine, id uint64) AccountRow {
	t.Helper()
	rd := d.Read()
	defer rd.Close()
	var out AccountRow
	testkit.NoError(t, rd.Accounts(func(a *AccountRow) error {
		if uint64(a.ID) == id {
			out = *a
		}
		return nil
	}))
	return out
}
