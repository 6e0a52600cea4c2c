package commit_test

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster/testkit"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// A kind is narrow, so that its deferral leaves other accounts and records alone.
func TestKindsOfDirectoryCommands(t *testing.T) {
	change := &pb.Command{Op: &pb.Command_ChangeAccount{ChangeAccount: &pb.ChangeAccount{Id: 0x11}}}
	for c, want := range map[*pb.Command]string{
		change: "change_account:11",
		{Op: &pb.Command_Audit{Audit: &pb.Audit{Command: change}}}:                              "change_account:11",
		{Op: &pb.Command_Audit{Audit: &pb.Audit{}}}:                                             "audit",
		{Op: &pb.Command_PutClusterRecord{PutClusterRecord: &pb.PutClusterRecord{Name: "a/b"}}}: "put_cluster_record:a/b",
	} {
		encoded, err := proto.Marshal(c)
		testkit.NoError(t, err)
		kinds, err := commit.ListKinds(encoded)
		if err != nil || strings.Join(kinds, " ") != want {
			t.Errorf("%v has the kinds %q, want %q; error %v", c, kinds, want, err)
		}
	}
}

// newDeferringStack returns a store, and a function that defers all deliveries to an account.
func newDeferringStack(t *testing.T) (*storetest.Stack, func(*lookup.Account)) {
	var deferred atomic.Value
	deferred.Store("")
	s := storetest.NewWith(t, storetest.Options{Admit: func(command []byte) error {
		kinds, err := commit.ListKinds(command)
		if slices.Contains(kinds, deferred.Load().(string)) {
			return commit.ErrDeferred
		}
		return err
	}})
	return s, func(a *lookup.Account) { deferred.Store("deliver:" + a.ID().String()) }
}

// A handoff would keep acknowledged mail from all recipients in the deferred account's group.
func TestDeferredDeliveryIsNotHandedOff(t *testing.T) {
	s, deferDeliveries := newDeferringStack(t)
	a, b := apart(t, s)
	deferDeliveries(b)
	for i, err := range s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(b)}) {
		if !errors.Is(err, commit.ErrDeferred) {
			t.Errorf("recipient %d: %v", i, err)
		}
	}
	wantList(t, a, "INBOX")
}

func TestDeferredHandoffsHoldUpNoOthers(t *testing.T) {
	s, deferDeliveries := newDeferringStack(t)
	a, b := apart(t, s)
	c := s.Account("cilla@example.org", "pw")
	// The driver takes 200 handoffs at a time, in a random order.
	const others = 10
	for waiter, n := range map[*lookup.Account]int{b: 500, c: others} {
		s.Solo(waiter.Group()).Before(mapDeadlineError)
		for range n {
			err := errors.Join(s.Commit.Deliver(ctx, commit.NewOp(), message("m", 10), []commit.Recipient{to(a), to(waiter)})...)
			testkit.NoError(t, err)
		}
		s.Solo(waiter.Group()).Before(nil)
	}
	deferDeliveries(b)
	s.Commit.NewDriver().Step(ctx)
	box, err := c.Mailbox(lookup.Inbox)
	if err != nil || box.Exists != others {
		t.Errorf("the other account has %d messages, want %d; error %v", box.Exists, others, err)
	}
}
