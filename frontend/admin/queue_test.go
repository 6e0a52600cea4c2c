package admin

import (
	"fmt"
	"slices"
	"testing"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

func enqueue(t *testing.T, s *storetest.Stack, a mailstore.AccountID, to ...string) {
	t.Helper()
	out := &commit.Outgoing{Account: a}
	for _, address := range to {
		out.To = append(out.To, mailstore.Addressee{Address: address})
	}
	if _, _, err := s.Commit.Send(t.Context(), commit.NewOp(), &commit.Message{Raw: []byte("Subject: x\r\n\r\n")}, out, nil); err != nil {
		t.Fatal(err)
	}
}

func TestQueueFilters(t *testing.T) {
	const anna, bo = "anna@example.org", "bo@example.org"
	s := storetest.New(t)
	c := socket(t, s)
	enqueue(t, s, s.AddAccount(anna, "secret"), "x@a.example", "x@b.example")
	enqueue(t, s, s.AddAccount(bo, "secret"), "x@a.example")
	list := func(f *adminpb.QueueFilter) (lines []string) {
		t.Helper()
		r, code := call(t, c.ListQueue, &adminpb.ListQueueRequest{Filter: f})
		if code != 0 {
			t.Fatal(code)
		}
		for _, e := range r.Entries {
			lines = append(lines, e.Account+" "+e.Domain+" "+e.State+" "+e.HoldReason)
		}
		slices.Sort(lines)
		return lines
	}
	for want, filters := range map[connect.Code][]*adminpb.QueueFilter{
		connect.CodeInvalidArgument: {nil, {}, {Id: "5f3c"}, {Reason: "other"}, {Domain: "not a domain"}},
		connect.CodeNotFound:        {{Id: "5f3c9a01b2c4"}, {Account: "cy@example.org"}},
		0:                           {{OlderThanSeconds: 1 << 63}, {Reason: "restored"}, {Account: bo, Domain: "b.example"}},
	} {
		for _, f := range filters {
			if _, code := call(t, c.DeleteQueue, &adminpb.ChangeQueueRequest{Filter: f}); code != want || len(list(nil)) != 3 {
				t.Fatalf("delete %v: code %v, want %v; the queue has %q", f, code, want, list(nil))
			}
		}
	}

	// Releasing restored mail must not release the mail of a frozen account.
	call(t, c.SetSending, &adminpb.SetSendingRequest{Account: bo, Freeze: true})
	s.Jump(1, 1)
	r, _ := call(t, c.ReleaseQueue, &adminpb.ChangeQueueRequest{Filter: &adminpb.QueueFilter{Reason: "restored", Domain: "A.example"}})
	want := []string{anna + " a.example waiting ", anna + " b.example held restored", bo + " a.example held operator"}
	if got := list(nil); r.GetChanged() != 1 || !slices.Equal(got, want) {
		t.Errorf("%v; the queue has %q", r, got)
	}

	call(t, c.SetForward, &adminpb.SetForwardRequest{Address: anna, Targets: []string{"x@a.example"}})
	records := history(t, c, &adminpb.ListAuditRequest{})
	want = []string{
		"account sending " + bo + " begun freeze", "queue release domain=a.example reason=restored begun", "address forward " + anna + " to x@a.example begun",
	}
	if got := records[len(records)-3:]; !slices.Equal(got, want) {
		t.Errorf("the audit log ends with %q", got)
	}
}

// TestContradictingFieldsAreRefused checks that a request fails if one of its fields would void
// another (H26).
func TestContradictingFieldsAreRefused(t *testing.T) {
	c := socket(t, storetest.New(t))
	_, code := call(t, c.DeleteQueue, &adminpb.ChangeQueueRequest{All: true, Filter: &adminpb.QueueFilter{Domain: "a.example"}})
	if code != connect.CodeInvalidArgument {
		t.Errorf("all with a filter: %v", code)
	}
	_, code = call(t, c.Check, &adminpb.CheckRequest{Erased: true, Repair: true})
	if code != connect.CodeInvalidArgument {
		t.Errorf("erased with repair: %v", code)
	}
}

func TestQueueListingIsBounded(t *testing.T) {
	s := storetest.New(t)
	a := s.AddAccount("anna@example.org", "secret")
	var to []string
	for i := range 100 {
		to = append(to, fmt.Sprintf("x@d%d.example", i))
	}
	for range maxListedEntries/len(to) + 1 {
		enqueue(t, s, a, to...)
	}
	r, code := call(t, socket(t, s).ListQueue, &adminpb.ListQueueRequest{})
	if len(r.GetEntries()) != maxListedEntries || int(r.GetOmitted()) != len(to) {
		t.Errorf("%d entries, %d omitted, code %v", len(r.GetEntries()), r.GetOmitted(), code)
	}
}
