package directory

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"testing"

	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/state/statetest"
)

func TestDirectoryReplicas(t *testing.T) {
	for seed := range uint64(10) {
		dbs := []*machine.DB{openDB(t), openDB(t)}
		statetest.Replicas(t, seed, func(i int) (*Machine, error) { return Open(dbs[i]) }, func(rng *rand.Rand) *pb.Command {
			c := directoryCommand(rng)
			if c.GetPurge() == nil && rng.IntN(3) == 0 {
				c = &pb.Command{Op: &pb.Command_Audit{Audit: &pb.Audit{Node: statetest.ID(1), Sealed: []byte("x"), Command: &pb.Command{Op: c.Op}}}}
			}
			if rng.IntN(20) == 0 {
				c = &pb.Command{Op: &pb.Command_SetLevel{SetLevel: &pb.SetLevel{Level: command.Level}}}
			}
			return c
		})
	}
}

// directoryCommand draws one of a few accounts, addresses, nodes and root keys.
func directoryCommand(rng *rand.Rand) *pb.Command {
	few := func() uint64 { return uint64(rng.IntN(4) + 1) }
	id, other, b := few(), few(), byte(few())
	addr := string('a' + rune(rng.IntN(5)))
	epoch := uint32(few())
	sealed := func() []byte { return under(uint32(few()), fmt.Sprint(rng.IntN(3))) }
	switch rng.IntN(31) {
	case 0, 1:
		return &pb.Command{Op: &pb.Command_AddAccount{AddAccount: &pb.AddAccount{Id: id, Group: 1, WrappedKeys: sealed(), Address: statetest.Name(addr), Credential: cred(b)}}}
	case 2, 3:
		return &pb.Command{Op: &pb.Command_SetAccountStatus{SetAccountStatus: &pb.SetAccountStatus{Id: id, Status: pb.AccountStatus(rng.IntN(5) + 1)}}}
	case 4:
		return &pb.Command{Op: &pb.Command_ChangeAccount{ChangeAccount: &pb.ChangeAccount{Id: id, QuotaBytes: new(uint64(5))}}}
	case 5, 6:
		return &pb.Command{Op: &pb.Command_SetCredential{SetCredential: &pb.SetCredential{Account: id, Credential: cred(b), Only: rng.IntN(2) == 0, Existing: rng.IntN(3) == 0}}}
	case 7:
		return &pb.Command{Op: &pb.Command_RemoveCredential{RemoveCredential: &pb.RemoveCredential{Account: id, Id: statetest.ID(b)}}}
	case 8, 9:
		return &pb.Command{Op: &pb.Command_ChangeAccount{ChangeAccount: &pb.ChangeAccount{Id: id, Add: statetest.Name(addr)}}}
	case 10:
		return &pb.Command{Op: &pb.Command_ChangeAccount{ChangeAccount: &pb.ChangeAccount{Id: id, Remove: statetest.Hash(addr)}}}
	case 11:
		return &pb.Command{Op: &pb.Command_ShredAccount{ShredAccount: &pb.ShredAccount{Id: id}}}
	case 12, 13:
		return &pb.Command{Op: &pb.Command_PutShare{PutShare: &pb.PutShare{Owner: id, Grantee: id%4 + 1}}}
	case 14:
		return &pb.Command{Op: &pb.Command_RemoveShare{RemoveShare: &pb.RemoveShare{Owner: id, Grantee: id%4 + 1, Version: uint64(rng.IntN(100))}}}
	case 15:
		return &pb.Command{Op: &pb.Command_BeginRoot{BeginRoot: &pb.BeginRoot{Epoch: epoch, Mark: statetest.ID(b), Current: rng.IntN(2) == 0}}}
	case 16:
		return &pb.Command{Op: &pb.Command_UseRoot{UseRoot: &pb.UseRoot{Epoch: epoch}}}
	case 17:
		return &pb.Command{Op: &pb.Command_DropRoot{DropRoot: &pb.DropRoot{Epoch: epoch}}}
	case 18:
		r := &pb.Reseal{}
		for _, a := range []uint64{id, other} {
			r.Items = append(r.Items, &pb.Reseal_Item{What: pb.Reseal_ACCOUNT, Key: binary.BigEndian.AppendUint64(nil, a), Old: sealed(), Sealed: sealed()})
		}
		return &pb.Command{Op: &pb.Command_Reseal{Reseal: r}}
	case 19:
		return &pb.Command{Op: &pb.Command_PutNode{PutNode: &pb.PutNode{Id: statetest.ID(b), Name: addr, Address: "x", PublicKey: []byte{b}, ExpectNew: rng.IntN(2) == 0}}}
	case 20:
		return &pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{Id: statetest.ID(b), Stolen: rng.IntN(3) == 0}}}
	case 21:
		return &pb.Command{Op: &pb.Command_PutToken{PutToken: &pb.PutToken{Id: statetest.ID(b), Verifier: sealed(), Expires: statetest.StartTime + uint64(rng.IntN(100_000))}}}
	case 23:
		return &pb.Command{Op: &pb.Command_PutRecord{PutRecord: &pb.PutRecord{Account: id, Name: addr, Value: []byte{b}, Version: other - 1}}}
	case 24:
		return &pb.Command{Op: &pb.Command_SetCredential{SetCredential: &pb.SetCredential{Account: id, Credential: cred(b), Only: true, KeepLabeled: true}}}
	case 26, 27, 28, 29:
		c := &pb.ChangeAccount{Id: id, Step: new(uint32(other)), Erase: rng.IntN(10) == 0, Reservation: uint64(rng.IntN(3) * 2000)}
		c.Suspended = []*bool{nil, new(true), new(false)}[rng.IntN(3)]
		if rng.IntN(2) == 0 {
			c.Add = statetest.Name(addr)
		}
		for _, hash := range []*[]byte{&c.Main, &c.Remove} {
			if rng.IntN(2) == 0 {
				*hash = statetest.Hash(string('a' + rune(rng.IntN(5))))
			}
		}
		return &pb.Command{Op: &pb.Command_ChangeAccount{ChangeAccount: c}}
	case 30:
		return &pb.Command{Op: &pb.Command_ReleaseReservation{ReleaseReservation: &pb.ReleaseReservation{Hash: statetest.Hash(addr)}}}
	case 22:
		return &pb.Command{Op: &pb.Command_UseToken{UseToken: &pb.UseToken{Id: statetest.ID(b), PublicKey: []byte{b}}}}
	}
	return &pb.Command{Op: &pb.Command_Purge{Purge: &pb.Purge{Limit: 3}}}
}
