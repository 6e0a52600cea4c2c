package state

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/statetest"
)

func TestResealMail(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.applyOK(openAccount(alice))
	for n := range uint64(3) {
		r.applyOK(deliver(alice, "INBOX", placed(n+1, 100)))
	}
	rows := func(after mailstore.ContentID) (out []ContentRow) {
		r.read(func(rd *Reader) {
			testkit.NoError(t, rd.ContentsAfter(alice, after, func(c *ContentRow) error {
				row, _, err := rd.Content(alice, c.ID)
				out = append(out, row)
				return err
			}))
		})
		return out
	}
	all := rows(mailstore.ContentID{})
	if len(all) != 3 || len(rows(all[0].ID)) != 2 || len(rows(all[2].ID)) != 0 {
		t.Fatalf("%d contents", len(all))
	}
	before := r.acct(alice)
	item := func(i int, old string) *pb.ResealMail_Item {
		return &pb.ResealMail_Item{Content: all[i].ID[:], OldKey: []byte(old), WrappedKey: []byte("new key"), Summary: []byte("new summary")}
	}
	gone := item(0, "x")
	gone.Content = make([]byte, 16)
	cmd := func(a mailstore.AccountID, items ...*pb.ResealMail_Item) *pb.Command {
		return &pb.Command{Op: &pb.Command_ResealMail{ResealMail: &pb.ResealMail{Account: uint64(a), Items: items}}}
	}
	// One that somebody else sealed again, and one that is gone, are left alone.
	res := r.applyOK(cmd(alice, item(0, string(all[0].WrappedKey)), item(1, "another key"), gone))
	statetest.Equal(t, "replaced", res.Version, uint64(1))
	now := rows(mailstore.ContentID{})
	want := all[0]
	want.WrappedKey, want.Summary = []byte("new key"), []byte("new summary")
	statetest.Equal(t, "replaced", now[0], want)
	statetest.Equal(t, "left alone", now[1:], all[1:])
	statetest.Equal(t, "the account", r.acct(alice), before)

	statetest.Equal(t, "no account", r.do(cmd(bob, item(0, "x"))).Code, pb.Code_NO_ACCOUNT)
	r.applyOK(&pb.Command{Op: &pb.Command_UpdateAccount{UpdateAccount: &pb.UpdateAccount{Account: uint64(alice), Frozen: new(true)}}})
	statetest.Equal(t, "frozen", r.applyOK(cmd(alice, item(1, string(all[1].WrappedKey)))).Version, uint64(1))
	r.applyOK(&pb.Command{Op: &pb.Command_CloseAccount{CloseAccount: &pb.CloseAccount{Account: uint64(alice)}}})
	statetest.Equal(t, "closed", r.do(cmd(alice, item(0, "x"))).Code, pb.Code_GONE)
}
