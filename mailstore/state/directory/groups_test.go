package directory

import (
	"testing"

	"altmail.se/altmail/cluster"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

// TestFormingGroup: a group's first configuration is written once, names only members that stay,
// and keeps accounts out until the group is ready.
func TestFormingGroup(t *testing.T) {
	r := newRig(t)
	for i, name := range []string{"one", "two", "leaving"} {
		r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_PutNode{PutNode: &pb.PutNode{
			Id: statetest.ID(byte(i + 1)), Name: name, Address: "h:1", PublicKey: []byte(name), Leaving: i == 2, ExpectNew: true,
		}}})
	}
	begin := func(voter byte) *pb.Command {
		return &pb.Command{Op: &pb.Command_PutGroup{PutGroup: &pb.PutGroup{Group: 2, Voters: [][]byte{statetest.ID(voter)}, ExpectNew: true}}}
	}
	account := &pb.Command{Op: &pb.Command_AddAccount{AddAccount: &pb.AddAccount{Id: 1, Group: 2, WrappedKeys: []byte("keys"), Address: statetest.Name("anna"), Credential: cred(1)}}}
	want := func(ready []cluster.GroupID, forming map[cluster.GroupID][]cluster.NodeID) {
		t.Helper()
		rd := r.d.Read()
		gotReady, err1 := rd.Groups()
		gotForming, err2 := rd.FormingGroups()
		statetest.Equal(t, "groups", []any{gotReady, gotForming, err1, err2, rd.Close()}, []any{ready, forming, nil, nil, nil})
	}
	r.do(pb.Code_CONFLICT, begin(3))
	r.do(pb.Code_CONFLICT, begin(4))
	r.do(pb.Code_OK, begin(1))
	r.do(pb.Code_EXISTS, begin(2))
	r.do(pb.Code_CONFLICT, account)
	want(nil, map[cluster.GroupID][]cluster.NodeID{2: {cluster.NodeID(statetest.ID(1))}})
	r.do(pb.Code_OK, &pb.Command{Op: &pb.Command_PutGroup{PutGroup: &pb.PutGroup{Group: 2}}})
	r.do(pb.Code_EXISTS, begin(1))
	r.do(pb.Code_OK, account)
	want([]cluster.GroupID{2}, map[cluster.GroupID][]cluster.NodeID{})
}
