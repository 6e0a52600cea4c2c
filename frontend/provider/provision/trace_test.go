package provision

import (
	"errors"
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

func TestUserSeesOnlyOwnMail(t *testing.T) {
	stack := storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond, TraceFor: func() time.Duration { return time.Hour }})
	s, ctx := New(Config{Lookup: stack.Lookup, Commit: stack.Commit}), t.Context()
	anna, bo := stack.Account("anna@example.org", "password"), stack.Account("bo@example.org", "password")
	m, err := ingest.Message([]byte("Subject: Hello\r\n\r\nText.\r\n"))
	testkit.NoError(t, err)
	for _, to := range []string{"first@far.example", "second@far.example"} {
		out := &commit.Outgoing{Account: anna.ID(), Envelope: mailstore.Envelope{From: anna.Address(), To: []mailstore.Addressee{{Address: to}}}}
		if _, errs, err := s.Commit.Send(ctx, commit.NewOp(), &m, out, []commit.Recipient{{Account: bo.ID()}}); errors.Join(err, errs[0]) != nil {
			t.Fatal(err, errs)
		}
		stack.Advance(time.Second)
	}
	if events, err := s.Tracer.TraceAccount(ctx, anna, "FAR.example", 1); err != nil || len(events) != 1 || events[0].To != "second@far.example" || events[0].Outcome != "queued" {
		t.Errorf("the sender's newest event: %+v, %v", events, err)
	}
	if events, err := s.Tracer.TraceAccount(ctx, bo, "", 0); err != nil || len(events) != 2 || slices.ContainsFunc(events, func(e TraceEvent) bool { return e.To != bo.Address() }) {
		t.Errorf("the recipient's events: %+v, %v", events, err)
	}
	if list, err := s.Tracer.ListOwnQueue(ctx, anna, 1); err != nil || len(list) != 1 || list[0].To[0] != "first@far.example" || list[0].State != "waiting" {
		t.Errorf("the sender's queue: %+v, %v", list, err)
	}
	if list, err := s.Tracer.ListOwnQueue(ctx, bo, 0); err != nil || len(list) != 0 {
		t.Errorf("the recipient's queue: %+v, %v", list, err)
	}
	stack.Unavailable(true)
	if _, err := s.Tracer.TraceAccount(ctx, anna, "", 0); !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("without a majority: %v", err)
	}
}
