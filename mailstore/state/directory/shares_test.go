package directory

import (
	"fmt"
	"testing"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

func TestShares(t *testing.T) {
	r := newRig(t)
	for id := uint64(1); id <= 3; id++ {
		r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_AddAccount{AddAccount: &pb.AddAccount{
			Id: id, Group: 1, WrappedKeys: []byte("keys"), Address: statetest.Name(fmt.Sprint("address", id)), Credential: cred(1),
		}}})
	}
	put := func(owner, grantee uint64) *pb.Command {
		return &pb.Command{Op: &pb.Command_PutShare{PutShare: &pb.PutShare{Owner: owner, Grantee: grantee}}}
	}
	remove := func(owner, grantee, version uint64) *pb.Command {
		return &pb.Command{Op: &pb.Command_RemoveShare{RemoveShare: &pb.RemoveShare{Owner: owner, Grantee: grantee, Version: version}}}
	}
	wants := func(id mailstore.AccountID, with, of string) {
		t.Helper()
		rd := r.d.Read()
		defer func() {
			if err := rd.Close(); err != nil {
				t.Error(err)
			}
		}()
		a, err := rd.SharedWith(id)
		if err != nil {
			t.Error(err)
		}
		b, err := rd.SharesOf(id)
		if err != nil {
			t.Error(err)
		}
		var x, y []mailstore.AccountID
		for i := range a {
			x = append(x, a[i].Owner)
		}
		for i := range b {
			y = append(y, b[i].Grantee)
		}
		if fmt.Sprint(x) != with || fmt.Sprint(y) != of {
			t.Errorf("with %v it is %v, of it %v", id, x, y)
		}
	}
	v := r.do(pb.Code_OK, put(1, 2)).Version
	r.do(pb.Code_OK, put(1, 3))
	r.do(pb.Code_OK, put(2, 1))
	wants(1, "[2]", "[2 3]")
	wants(2, "[1]", "[1]")
	if again := r.do(pb.Code_OK, put(1, 2)).Version; again <= v {
		t.Errorf("version %d after %d", again, v)
	} else {
		r.do(pb.Code_CONFLICT, remove(1, 2, v))
		r.do(pb.Code_OK, remove(1, 2, again))
	}
	r.do(pb.Code_NO_SUCH, remove(1, 2, v))
	wants(2, "[]", "[1]")
	r.do(pb.Code_NO_ACCOUNT, put(1, 9))
	r.do(pb.Code_NO_ACCOUNT, put(9, 1))

	// What closes neither shares nor is shared with.
	r.do(pb.Code_OK, put(1, 2))
	r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_SetAccountStatus{SetAccountStatus: &pb.SetAccountStatus{Id: 1, Status: pb.AccountStatus_CLOSING}}})
	r.do(pb.Code_GONE, put(1, 2))
	r.do(pb.Code_GONE, put(2, 1))
	wants(1, "[2]", "[2 3]")
	r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_ShredAccount{ShredAccount: &pb.ShredAccount{Id: 1}}})
	wants(1, "[]", "[]")
	wants(2, "[]", "[]")
	wants(3, "[]", "[]")
}
