package commit_test

import (
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// newDayTest returns a queue, an hour after midnight.
func newDayTest(t *testing.T) *queueTest {
	s := storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond})
	s.Advance(s.Now().Truncate(24 * time.Hour).Add(25 * time.Hour).Sub(s.Now()))
	return &queueTest{T: t, s: s, a: s.Account("anna@example.org", "secret"), limits: commit.SendLimits{NewRecipients: 200}}
}

// decideAll ends each entry. The recipients in gone are refused, and the others get status.
func (q *queueTest) decideAll(status mailstore.SendStatus, gone ...string) (alert bool) {
	q.Helper()
	for _, e := range q.entries(lookup.QueueFilter{}) {
		f := commit.Finished{Attempt: q.begin(e, nil)}
		for i, to := range e.To {
			if slices.Contains(gone, to.Address) {
				f.Results = append(f.Results, commit.RecipientResult{Index: i, Status: mailstore.Failed, Refused: true})
			} else {
				f.Results = append(f.Results, commit.RecipientResult{Index: i, Status: status})
			}
		}
		alert = q.finish(e, f, nil).Alert || alert
	}
	return alert
}

func TestRefusedRecipientsFreeze(t *testing.T) {
	q := newDayTest(t)
	q.send(strangers(30)...)
	if !q.decideAll(mailstore.Pending, strangers(20)...) || q.only(lookup.QueueFilter{}).Hold != mailstore.HoldStolen {
		t.Error("no freeze")
	}
}

func TestEachAddressCountsOnceADay(t *testing.T) {
	q := newDayTest(t)
	send := func(times int, to []string, gone ...string) (frozen bool) {
		for range times {
			q.send(to...)
			frozen = q.decideAll(mailstore.Delivered, gone...) || frozen
		}
		return frozen
	}
	if send(3, strangers(19), strangers(19)...) {
		t.Fatal("19 addresses freeze the account")
	}
	q.s.Advance(24 * time.Hour)
	// Repeated mail to good addresses must not hide the others.
	if send(10, strangers(50)[20:]) || !send(1, strangers(20), strangers(20)...) {
		t.Fatal("20 of 50 addresses do not freeze the account")
	}
	q.is(q.s.Commit.SetSending(ctx, q.a.ID(), nil, new(false)), nil)
	q.s.Advance(24 * time.Hour)
	if send(1, strangers(110), strangers(20)...) {
		t.Fatal("20 of 110 addresses freeze the account")
	}
}

func TestSpamIsHeld(t *testing.T) {
	send := func(q *queueTest, to ...string) (commit.Queued, error) {
		out := q.outgoing(to...)
		out.Spam = true
		queued, _, err := q.s.Commit.Send(ctx, commit.NewOp(), message("out", 100), out, nil)
		return queued, err
	}
	q := newDayTest(t)
	for _, step := range []struct {
		to   int
		want mailstore.Hold
	}{{19, mailstore.HoldSpam}, {19, mailstore.HoldSpam}, {20, mailstore.HoldStolen}} {
		if got, err := send(q, strangers(step.to)...); err != nil || got != (commit.Queued{Hold: step.want, Alert: true}) {
			t.Errorf("%d recipients: %+v, %v", step.to, got, err)
		}
	}
}

func TestSuspensionHoldsQueue(t *testing.T) {
	q := newQueueTest(t)
	q.send("bo@example.net")
	e := q.only(lookup.QueueFilter{})
	running := q.begin(e, nil)
	q.is(q.s.Commit.SuspendAccount(ctx, q.a.ID()), nil)
	q.requestPermit(e, running, mailstore.ErrConflict)
	q.is(q.s.Commit.ResumeAccount(ctx, q.a.ID()), nil)
	q.only(lookup.QueueFilter{Hold: mailstore.HoldSuspended})

	// The operator's release lasts, although later changes copy the status again.
	q.is(q.s.Commit.SuspendAccount(ctx, q.a.ID()), nil)
	q.change(commit.QueueRelease, 1)
	q.is(q.s.Commit.SuspendAccount(ctx, q.a.ID()), nil)
	q.requestPermit(e, running, nil)
}

func (q *queueTest) forward(targets ...string) error {
	r := to(q.a)
	r.Forward = q.outgoing(targets...)
	r.Forward.Forwarded, r.Forward.Targets = "anna@example.org", q.targets
	q.is(q.s.Commit.Deliver(ctx, commit.NewOp(), message("in", 1), []commit.Recipient{r})[0], nil)
	return r.Forward.Err
}

func TestForwardingEndsAfterRefusals(t *testing.T) {
	const gone, good = "gone@example.net", "good@example.net"
	q := newDayTest(t)
	// Failures for other reasons do not count, and a delivery starts the count again.
	for range 10 {
		q.is(q.forward(gone), nil)
		q.decideAll(mailstore.Failed)
	}
	q.is(q.forward(gone), nil)
	q.decideAll(mailstore.Failed, gone)
	q.is(q.forward(gone), nil)
	q.decideAll(mailstore.Delivered)
	for i := range 10 {
		if q.is(q.forward(gone), nil); q.decideAll(mailstore.Failed, gone) != (i == 9) {
			t.Errorf("wrong alert at refusal %d", i+1)
		}
	}
	q.is(q.forward(gone), mailstore.ErrNotPermitted)
	q.inbox(23)
	q.is(q.forward(gone, good), nil)
	stopped := testkit.Must(q.a.StoppedTargets([]string{good, "Gone@Example.net"}))
	if e := q.only(lookup.QueueFilter{}); !slices.Equal(e.Status, []mailstore.SendStatus{mailstore.Failed, mailstore.Pending}) || !slices.Equal(stopped, []string{"Gone@Example.net"}) {
		t.Errorf("%v; stopped: %q", e.Status, stopped)
	}
	q.is(q.s.Commit.SetForward(ctx, "Anna@example.org", []string{gone}), nil)
	q.is(q.forward(gone), nil)
	if got := testkit.Must(q.a.Forwards("anna@example.org")); !slices.Equal(got, []string{gone}) {
		t.Errorf("forwards to %q", got)
	}
}

// A user whose redirect has stopped corrects the script. Redirects have no other switch.
func TestChangedScriptResumesRedirects(t *testing.T) {
	const gone = "gone@example.net"
	q := newDayTest(t)
	for range 10 {
		q.is(q.forward(gone), nil)
		q.decideAll(mailstore.Failed, gone)
	}
	q.is(q.forward(gone), mailstore.ErrNotPermitted)
	q.is(q.s.Commit.PutScript(ctx, q.a, "main", []byte("keep;")), nil)
	q.is(q.forward(gone), nil)
}
