package pull_test

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/backup/pull"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

// rotate gives the cluster another root key and destroys the former one, as package
// rekey does.
func (k *kit) rotate(accounts ...*lookup.Account) {
	k.t.Helper()
	former := k.Ring.CurrentRoot()
	next, err := k.Ring.NewRoot()
	testkit.NoError(k.t, err)
	testkit.NoError(k.t, k.Ring.UseRoot(next))
	c := &pb.Reseal{}
	for _, a := range accounts {
		a = k.Open(a.ID())
		wrapped, err := k.Ring.WrapAccount(a.Keys().Account)
		testkit.NoError(k.t, err)
		c.Items = append(c.Items, &pb.Reseal_Item{
			What: pb.Reseal_ACCOUNT, Key: binary.BigEndian.AppendUint64(nil, uint64(a.ID())), Old: a.WrappedKeys(), Sealed: wrapped,
		})
	}
	b, err := command.Encode(&pb.Command{Op: &pb.Command_Reseal{Reseal: c}})
	testkit.NoError(k.t, err)
	_, err = k.Solo(cluster.Directory).Propose(context.Background(), cluster.Proposal{Op: cluster.OpID{byte(next)}, Command: b})
	testkit.NoError(k.t, err)
	k.grants(grant.BackupGrant{Name: "outside", Key: k.spki, Recipients: []string{k.id.Recipient().String()}})
	testkit.NoError(k.t, k.Ring.DropRoot(former))
}

// readable reads all messages of anna's out of a source, and returns their number.
func (k *kit) readable(src *restore.Source) (n int) {
	k.t.Helper()
	r, err := restore.NewReader(context.Background(), src, k.t.TempDir(), func(int, int) {})
	testkit.NoError(k.t, err)
	a, err := r.Account(context.Background(), "anna@example.se")
	testkit.NoError(k.t, err)
	a, err = r.Unlock(a, []byte("password one"))
	testkit.NoError(k.t, err)
	err = r.Messages(context.Background(), a, "", mailstore.Range{First: 1, Last: 1<<32 - 1}, func(*restore.Message) error { n++; return nil },
		func(uid mailstore.UID) { k.t.Errorf("message %d is lost", uid) })
	testkit.NoError(k.t, errors.Join(err, r.Close()))
	return n
}

// TestRotatedWhilePulled: a snapshot has the root keys that its accounts are sealed
// under, also when those were destroyed while it was pulled.
func TestRotatedWhilePulled(t *testing.T) {
	k := newKit(t)
	anna := k.Account("anna@example.se", "password one")
	k.deliver(300, anna)
	st := repo.NewDir(vfs.NewMem(), "r")
	once := sync.OnceFunc(func() { k.rotate(anna) })
	_, err := k.pullWith(st, func(o *pull.Options) { o.OnProgress = func(pull.Progress) { once() } })
	testkit.NoError(t, err)
	if n := k.readable(k.source(st, "latest")); n != 1 {
		t.Errorf("%d messages", n)
	}
}

// TestAtAfterRotation: a time between two snapshots can be restored when the root key
// was another one by then.
func TestAtAfterRotation(t *testing.T) {
	k, anna, st := pulledOnce(t)
	var moments []time.Time
	pause := func() {
		k.Advance(time.Minute)
		moments = append(moments, k.Now())
		k.Advance(time.Minute)
	}
	k.deliver(300, anna)
	pause()
	k.rotate(anna)
	k.deliver(300, anna)
	pause()
	_, err := k.pullWith(st, withLogs)
	testkit.NoError(t, err)
	for i, at := range moments {
		src, err := k.at(st, at)
		testkit.NoError(t, err)
		if n := k.readable(src); n != 2+i {
			t.Errorf("moment %d: %d messages", i, n)
		}
	}
}

// TestAtBetweenRotations: a time whose root key came and went between two snapshots is
// refused, rather than restored so that nobody can read it.
func TestAtBetweenRotations(t *testing.T) {
	k, anna, st := pulledOnce(t)
	k.Advance(time.Minute)
	before := k.Now()
	k.Advance(time.Minute)
	k.rotate(anna)
	k.Advance(time.Minute)
	between := k.Now()
	k.Advance(time.Minute)
	k.rotate(anna)
	_, err := k.pullWith(st, withLogs)
	testkit.NoError(t, err)
	src, err := k.at(st, between)
	testkit.NoError(t, err)
	if _, err := restore.NewReader(t.Context(), src, t.TempDir(), func(int, int) {}); !errors.Is(err, restore.ErrKeyGone) {
		t.Errorf("between: %v", err)
	}
	src, err = k.at(st, before)
	testkit.NoError(t, err)
	if n := k.readable(src); n != 1 {
		t.Errorf("before: %d messages", n)
	}
}
