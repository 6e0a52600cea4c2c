package commit_test

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// queueTest is one account with an outbound queue.
type queueTest struct {
	*testing.T
	s       *storetest.Stack
	a       *lookup.Account
	limits  commit.SendLimits
	targets int // see Outgoing.Targets
}

func newQueueTest(t *testing.T) *queueTest {
	s := storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond})
	return &queueTest{T: t, s: s, a: s.Account("anna@example.org", "secret")}
}

func (q *queueTest) is(err, want error) {
	q.Helper()
	if !errors.Is(err, want) {
		q.Fatalf("got %v, want %v", err, want)
	}
}

func (q *queueTest) outgoing(addresses ...string) *commit.Outgoing {
	out := &commit.Outgoing{Account: q.a.ID(), Limits: q.limits, Node: cluster.NodeID{1}}
	out.From = "anna@example.org"
	for _, a := range addresses {
		out.To = append(out.To, mailstore.Addressee{Address: a})
	}
	return out
}

func (q *queueTest) send(addresses ...string) commit.Queued {
	q.Helper()
	queued, _, err := q.s.Commit.Send(ctx, commit.NewOp(), message("out", 100), q.outgoing(addresses...), nil)
	q.is(err, nil)
	return queued
}

func (q *queueTest) entries(f lookup.QueueFilter) (all []*lookup.Entry) {
	q.Helper()
	q.is(q.s.Lookup.Queue(ctx, f, func(e *lookup.Entry) error { all = append(all, e); return nil }), nil)
	return all
}

// only returns the one entry that matches.
func (q *queueTest) only(f lookup.QueueFilter) *lookup.Entry {
	q.Helper()
	all := q.entries(f)
	if len(all) != 1 {
		q.Fatalf("%d entries, want 1", len(all))
	}
	return all[0]
}

func (q *queueTest) begin(e *lookup.Entry, want error) uint32 {
	q.Helper()
	n, _, err := q.s.Commit.Begin(ctx, q.a.Group(), e.ID, cluster.NodeID{2}, time.Minute)
	q.is(err, want)
	return n
}

func (q *queueTest) requestPermit(e *lookup.Entry, attempt uint32, want error) {
	q.Helper()
	q.is(q.s.Commit.RequestPermit(ctx, q.a.Group(), e.ID, attempt, 15*time.Minute), want)
}

func (q *queueTest) finish(e *lookup.Entry, f commit.Finished, want error, statuses ...mailstore.SendStatus) commit.Queued {
	q.Helper()
	for i, s := range statuses {
		f.Results = append(f.Results, commit.RecipientResult{Index: i, Status: s, Reply: mailstore.Reply{Text: s.String()}})
	}
	queued, err := q.s.Commit.Finish(ctx, commit.NewOp(), e, &f)
	q.is(err, want)
	return queued
}

func (q *queueTest) change(action commit.QueueAction, want int) {
	q.Helper()
	if _, changed, err := q.s.Commit.ChangeQueue(ctx, action, lookup.QueueFilter{}); err != nil || changed != want {
		q.Fatalf("action %d changed %d entries, want %d; error %v", action, changed, want, err)
	}
}

func (q *queueTest) inbox(want int) {
	q.Helper()
	if got := listing(q, q.a, "INBOX"); len(got) != want {
		q.Fatalf("INBOX has %d messages, want %d", len(got), want)
	}
}

func strangers(n int) (addresses []string) {
	for i := range n {
		addresses = append(addresses, fmt.Sprintf("u%d@example.net", i))
	}
	return addresses
}

func TestSendSplitsByDomain(t *testing.T) {
	q := newQueueTest(t)
	m, op := message("out", 5000), commit.NewOp()
	for range 2 { // a retry adds nothing
		_, errs, err := q.s.Commit.Send(ctx, op, m, q.outgoing(append(strangers(51), "bo@EXAMPLE.com")...), []commit.Recipient{to(q.a)})
		q.is(errors.Join(err, errs[0]), nil)
	}
	q.inbox(1)
	var got []string
	for _, e := range q.entries(lookup.QueueFilter{}) {
		got = append(got, fmt.Sprint(strings.TrimPrefix(e.ID.String(), e.ID.QueueID()), " ", e.Domain(), " ", len(e.To)))
	}
	if want := []string{"-1 example.com 1", "-2 example.net 50", "-3 example.net 1"}; !slices.Equal(got, want) {
		t.Errorf("entries %q, want %q", got, want)
	}
}

func TestRenew(t *testing.T) {
	q := newQueueTest(t)
	q.send("bo@example.net")
	e := q.only(lookup.QueueFilter{})
	renew := func(attempt uint32, want error) {
		t.Helper()
		q.is(q.s.Commit.Renew(ctx, q.a.Group(), e.ID, attempt, time.Hour), want)
	}
	first := q.begin(e, nil)
	renew(first, nil)
	q.s.Advance(10 * time.Minute)
	q.begin(e, mailstore.ErrConflict)
	renew(first, nil) // the first renewal was no permit
	q.s.Advance(2 * time.Hour)
	second := q.begin(e, nil)
	renew(first, mailstore.ErrConflict)
	q.requestPermit(e, second, nil)
	renew(second, mailstore.ErrConflict) // a late renewal must not undo the permit
	q.change(commit.QueueDrop, 0)
}

// A locked account's mail must leave while its user is logged out.
func TestSendFromLockedAccount(t *testing.T) {
	q := newQueueTest(t)
	_, _, err := q.s.Commit.LockAccount(ctx, q.a.ID(), []byte("secret"))
	q.is(err, nil)
	q.send("bo@example.net")
	b := testkit.Must(q.only(lookup.QueueFilter{}).Open(ctx))
	defer b.Close()
	if got := testkit.Must(io.ReadAll(io.NewSectionReader(b, 0, b.Size()))); string(got) != string(message("out", 100).Raw) {
		t.Errorf("the message is %q", got)
	}
}

func TestOnlyTheNewestAttemptGetsAPermit(t *testing.T) {
	q := newQueueTest(t)
	q.send("bo@example.net")
	e := q.only(lookup.QueueFilter{})
	q.requestPermit(e, 0, mailstore.ErrConflict)
	first := q.begin(e, nil)
	q.begin(e, mailstore.ErrConflict)
	q.s.Advance(2 * time.Minute)
	second := q.begin(e, nil)
	q.requestPermit(e, first, mailstore.ErrConflict)
	q.requestPermit(e, second, nil)

	// Neither a node nor the operator disturbs a permit.
	q.s.Advance(14 * time.Minute)
	q.change(commit.QueueTry, 0)
	q.change(commit.QueueHold, 1)
	q.change(commit.QueueRelease, 1)
	q.change(commit.QueueDrop, 0)
	q.finish(e, commit.Finished{}, mailstore.ErrConflict, mailstore.Failed)
	q.finish(e, commit.Finished{Attempt: first, Notice: message("bounce", 1)}, mailstore.ErrConflict, mailstore.Failed)
	q.begin(e, mailstore.ErrConflict)

	q.finish(e, commit.Finished{Attempt: second}, nil, mailstore.Delivered)
	q.requestPermit(e, second, lookup.ErrNoEntry)
	q.inbox(0)
	done := q.only(lookup.QueueFilter{History: true})
	if _, err := done.Open(ctx); err == nil || !done.Done || done.Replies[0].Text != "delivered" {
		t.Errorf("history: %+v opens with %v", done, err)
	}
}

func TestLateResultStopsTheNextAttempt(t *testing.T) {
	q := newQueueTest(t)
	q.send("bo@example.net", "cia@example.net")
	e := q.only(lookup.QueueFilter{})
	first := q.begin(e, nil)
	q.requestPermit(e, first, nil)
	q.s.Advance(16 * time.Minute)
	second := q.begin(e, nil)
	q.finish(e, commit.Finished{Attempt: first}, nil, mailstore.Delivered, mailstore.Failed)
	q.requestPermit(e, second, mailstore.ErrConflict) // it would send to bo again
	if got := q.only(lookup.QueueFilter{}).Status; !slices.Equal(got, []mailstore.SendStatus{mailstore.Delivered, mailstore.Pending}) {
		t.Errorf("status %v", got)
	}
	q.begin(e, nil)
}

func TestBounceIsStoredOnce(t *testing.T) {
	q := newQueueTest(t)
	q.send("bo@example.net", "cia@example.net")
	e := q.only(lookup.QueueFilter{})
	f := commit.Finished{Attempt: q.begin(e, nil), Notice: message("bounce", 1), Wait: time.Hour}
	q.finish(e, f, nil, mailstore.Failed, mailstore.Pending)
	q.finish(e, f, mailstore.ErrConflict, mailstore.Failed, mailstore.Pending)
	q.inbox(1)
	q.begin(e, mailstore.ErrConflict)
	q.change(commit.QueueTry, 1)
	q.begin(e, nil)
}

func TestHoldsStopAttempts(t *testing.T) {
	for hold, cause := range map[mailstore.Hold]func(*queueTest, *lookup.Entry){
		mailstore.HoldOperator: func(q *queueTest, e *lookup.Entry) {
			n := q.begin(e, nil)
			q.change(commit.QueueHold, 1)
			q.requestPermit(e, n, mailstore.ErrConflict)
		},
		mailstore.HoldRestored: func(q *queueTest, e *lookup.Entry) {
			q.requestPermit(e, q.begin(e, nil), nil)
			q.s.Jump(1, 1)
		},
		mailstore.HoldCrashed: func(q *queueTest, e *lookup.Entry) {
			for range 3 {
				q.begin(e, nil)
				q.s.Advance(2 * time.Minute)
			}
		},
	} {
		t.Run(hold.String(), func(t *testing.T) {
			q := newQueueTest(t)
			q.send("bo@example.net")
			e := q.only(lookup.QueueFilter{})
			cause(q, e)
			q.s.Advance(time.Hour)
			q.begin(e, mailstore.ErrConflict)
			if got := q.only(lookup.QueueFilter{}).Hold; got != hold {
				t.Errorf("hold %q", got)
			}
			q.change(commit.QueueRelease, 1)
			q.requestPermit(e, q.begin(e, nil), nil)
		})
	}
}

func TestDailyLimits(t *testing.T) {
	q := newQueueTest(t)
	q.limits = commit.SendLimits{Recipients: 5, NewRecipients: 2}
	for i, step := range []struct {
		wait time.Duration
		to   []string
		want commit.Queued
	}{
		{0, strangers(2), commit.Queued{}},
		{0, strangers(2), commit.Queued{}}, // not new any more
		{0, strangers(2), commit.Queued{Hold: mailstore.HoldLimit, Alert: true}},
		{0, strangers(1), commit.Queued{Hold: mailstore.HoldLimit}},
		{24 * time.Hour, strangers(4), commit.Queued{}},
		{0, strangers(7), commit.Queued{Hold: mailstore.HoldStolen, Alert: true}},
		{24 * time.Hour, strangers(1), commit.Queued{Hold: mailstore.HoldStolen}},
	} {
		if i == 0 { // keep the steps away from midnight
			step.wait = q.s.Now().Truncate(24 * time.Hour).Add(25 * time.Hour).Sub(q.s.Now())
		}
		q.s.Advance(step.wait)
		if got := q.send(step.to...); got != step.want {
			t.Errorf("step %d: %+v, want %+v", i, got, step.want)
		}
	}
	q.change(commit.QueueHold, 0) // the freeze has held the earlier entries too
	q.is(q.s.Commit.SetSending(ctx, q.a.ID(), nil, new(false)), nil)
	if got := q.send("u0@example.net"); got != (commit.Queued{}) {
		t.Errorf("after the freeze: %+v", got)
	}
}

func TestRefusedSendStoresNothing(t *testing.T) {
	q := newQueueTest(t)
	q.limits.Entries = 1
	q.send("bo@example.net")
	send := func() error {
		_, _, err := q.s.Commit.Send(ctx, commit.NewOp(), message("m", 1), q.outgoing("bo@example.net"), []commit.Recipient{to(q.a)})
		return err
	}
	q.is(send(), mailstore.ErrOverQuota)
	q.limits = commit.SendLimits{Bytes: 200}
	q.is(send(), mailstore.ErrOverQuota)
	q.inbox(0)
	q.change(commit.QueueDrop, 1)
	q.is(send(), nil)
}

func TestSendingDelay(t *testing.T) {
	q := newQueueTest(t)
	q.is(q.s.Commit.SetSending(ctx, q.a.ID(), new(10*time.Minute), nil), nil)
	q.send("bo@example.net")
	e := q.only(lookup.QueueFilter{})
	q.begin(e, mailstore.ErrConflict)
	q.s.Advance(10 * time.Minute)
	q.begin(e, nil)
}

func TestHistoryExpires(t *testing.T) {
	q := newQueueTest(t)
	q.limits.NewRecipients = 1
	q.send("bo@example.net")
	q.change(commit.QueueDrop, 1)
	q.s.Advance(15 * 24 * time.Hour)
	q.send("cia@example.net")
	q.s.Commit.NewDriver().Step(ctx)
	if e := q.only(lookup.QueueFilter{History: true}); e.Done {
		t.Error("the old entry is still there")
	}
	if got := q.send("bo@example.net"); got.Hold != mailstore.HoldLimit {
		t.Errorf("bo is still known: %+v", got)
	}
}

func TestRemovedAccountSendsNothing(t *testing.T) {
	q := newQueueTest(t)
	q.send("bo@example.net")
	e := q.only(lookup.QueueFilter{})
	q.is(q.s.Commit.CloseAccount(ctx, q.a.ID()), nil)
	q.begin(e, lookup.ErrNoEntry)
}

// Other domains choose the recipients of reports, so reports must not freeze the account
// or end its forwarding.
func TestReportsDoNotCount(t *testing.T) {
	q := newQueueTest(t)
	q.limits.NewRecipients = 1
	for _, address := range strangers(25) {
		out := q.outgoing(address)
		out.Report = true
		_, _, err := q.s.Commit.Send(ctx, commit.NewOp(), message("report", 1), out, nil)
		q.is(err, nil)
		q.decideAll(mailstore.Failed, address)
	}
	if got, err := q.a.Sending(q.s.Now()); err != nil || got != (lookup.Sending{}) {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestReturnPath(t *testing.T) {
	q := newQueueTest(t)
	now := time.Now()
	path, err := q.a.ReturnPath(t.Context(), q.a.Address(), now)
	local, domain, _ := address.Split(path)
	testkit.NoError(t, err)
	if a, err := q.s.Lookup.Returned(t.Context(), strings.ToUpper(local), strings.ToUpper(domain), now.AddDate(0, 0, 13)); err != nil || a.ID() != q.a.ID() || len(local) > 64 {
		t.Errorf("%s: %v", local, err)
	}
	_, err = q.s.Lookup.Returned(t.Context(), local, domain, now.AddDate(0, 0, 16))
	q.is(err, mailstore.ErrNoAddress)
	for i := range local {
		_, err := q.s.Lookup.Returned(t.Context(), local[:i]+string(local[i]^1)+local[i+1:], domain, now)
		q.is(err, mailstore.ErrNoAddress)
	}
}
