package commit_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state/directory"
)

// propose executes a command of the directory.
func (l *locked) propose(c *commandpb.Command) {
	l.t.Helper()
	b, err := command.Encode(c)
	testkit.NoError(l.t, err)
	out, err := l.s.Solo(cluster.Directory).Propose(l.t.Context(), cluster.Proposal{Op: commit.NewOp(), Command: b})
	testkit.NoError(l.t, err)
	if res, err := command.DecodeResult(out.Value); err != nil || res.Code != commandpb.Code_OK {
		l.t.Fatalf("%T: %v, %v", c.Op, res, err)
	}
}

func mark(b byte) []byte { return append(make([]byte, 15), b) }

// TestTheft: once accounts have keys that a stolen node did not know, all mail is
// sealed under them, and nothing is looked through a second time.
func TestTheft(t *testing.T) {
	l := newLocked(t, 230)
	propose := l.propose
	node := mark(9)
	propose(&commandpb.Command{Op: &commandpb.Command_BeginRoot{BeginRoot: &commandpb.BeginRoot{Epoch: 1, Mark: mark(1), Current: true}}})
	propose(&commandpb.Command{Op: &commandpb.Command_PutNode{PutNode: &commandpb.PutNode{Id: node, Name: "n9", Address: "x:1", PublicKey: []byte("k"), Level: 1, ExpectNew: true}}})

	driver := l.s.Commit.NewDriver()
	stale := func() int {
		t.Helper()
		return l.n - l.reads(l.s.Open(l.id), nil)
	}
	driver.Step(t.Context())
	if stale() != 0 {
		t.Fatal("messages are not as new")
	}
	propose(&commandpb.Command{Op: &commandpb.Command_RemoveNode{RemoveNode: &commandpb.RemoveNode{Id: node, Stolen: true}}})
	// Act like package rekey: add a root key, renew the accounts' keys, destroy the old
	// root key.
	if _, err := l.s.Ring.NewRoot(); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, l.s.Ring.UseRoot(2))
	propose(&commandpb.Command{Op: &commandpb.Command_BeginRoot{BeginRoot: &commandpb.BeginRoot{Epoch: 2, Mark: mark(2)}}})
	propose(&commandpb.Command{Op: &commandpb.Command_UseRoot{UseRoot: &commandpb.UseRoot{Epoch: 2}}})
	a := l.s.Open(l.id)
	next, err := a.Keys().Rotate()
	testkit.NoError(t, err)
	wrapped, err := l.s.Ring.WrapAccount(next)
	testkit.NoError(t, err)
	propose(&commandpb.Command{Op: &commandpb.Command_Reseal{Reseal: &commandpb.Reseal{Items: []*commandpb.Reseal_Item{{
		What: commandpb.Reseal_ACCOUNT, Key: binary.BigEndian.AppendUint64(nil, uint64(l.id)), Old: a.WrappedKeys(), Sealed: wrapped,
	}}}}})
	driver.Step(t.Context())
	if n := stale(); n != l.n {
		t.Fatalf("%d of %d messages are under the thief's keys", n, l.n)
	}
	dropRoot(t, l, propose)
	setting := func() string {
		upTo, err := lookup.ReadRecord[json.RawMessage](l.s.Lookup, "mail/resealed")
		testkit.NoError(t, err)
		return string(upTo)
	}
	// The group does not answer at first; the next step begins again.
	group := l.s.Solo(a.Group())
	group.Before(func(cluster.Proposal) error { return cluster.ErrUnavailable })
	driver.Step(t.Context())
	group.Before(nil)
	testkit.WaitUntil(t, 30*time.Second, "mail is sealed anew", func() bool {
		driver.Step(context.Background())
		return setting() == "1"
	})
	if n := stale(); n != 0 {
		t.Errorf("%d messages are under the thief's keys", n)
	}
	before, _ := group.Counts()
	driver.Step(t.Context())
	if after, _ := group.Counts(); after != before {
		t.Error("it is done again")
	}
}

// dropRoot reseals the remaining values under the first root key and destroys the key.
func dropRoot(t *testing.T, l *locked, propose func(*commandpb.Command)) {
	t.Helper()
	r := l.s.Directory().Read()
	defer r.Close()
	var items []*commandpb.Reseal_Item
	testkit.NoError(t, r.Sealed(func(s directory.Sealed) (bool, error) {
		if s.Epoch() == 1 {
			// Only its epoch counts here.
			v := append([]byte{1, 0, 0, 0, 2}, s.Value[5:]...)
			items = append(items, &commandpb.Reseal_Item{What: s.What, Key: bytes.Clone(s.Key), Old: bytes.Clone(s.Value), Sealed: v})
		}
		return true, nil
	}))
	if len(items) > 0 {
		propose(&commandpb.Command{Op: &commandpb.Command_Reseal{Reseal: &commandpb.Reseal{Items: items}}})
	}
	propose(&commandpb.Command{Op: &commandpb.Command_DropRoot{DropRoot: &commandpb.DropRoot{Epoch: 1}}})
}
