package commit_test

import (
	"testing"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func newLimitTest(t *testing.T, recipients, newRecipients uint32) *queueTest {
	q := newDayTest(t)
	q.limits = commit.SendLimits{Recipients: recipients, NewRecipients: newRecipients}
	return q
}

// expectEntries checks the number of entries that may leave, and of those that are held.
func (q *queueTest) expectEntries(wantFree, wantHeld int) {
	q.Helper()
	free, held := 0, 0
	for _, e := range q.entries(lookup.QueueFilter{}) {
		if e.Hold == mailstore.NotHeld {
			free++
		} else {
			held++
		}
	}
	if free != wantFree || held != wantHeld {
		q.Fatalf("%d entries may leave and %d are held, want %d and %d", free, held, wantFree, wantHeld)
	}
}

func (q *queueTest) readSending() lookup.Sending {
	q.Helper()
	s, err := q.a.Sending(q.s.Now())
	q.is(err, nil)
	return s
}

func TestNewTargetsCountAsNewRecipients(t *testing.T) {
	q, to := newLimitTest(t, 100, 3), strangers(7)
	q.is(q.forward(to[:3]...), nil)
	for range 5 { // a repetition neither passes nor counts again
		q.is(q.forward(to[3]), nil)
	}
	q.is(q.forward(to[0]), nil)
	q.expectEntries(2, 5)
	q.is(q.forward(to[4:]...), nil)
	q.expectEntries(0, 8)
	q.inbox(8)
	if s := q.readSending(); s.Frozen != mailstore.HoldStolen || s.New != 7 {
		t.Errorf("%+v", s)
	}
}

func TestHeldMailMakesNoTargetFree(t *testing.T) {
	q, to := newLimitTest(t, 100, 3), strangers(4)
	q.send(to...)
	q.is(q.forward(to[3]), nil)
	q.expectEntries(0, 2)
}

func TestLastingForwardHasNoLimit(t *testing.T) {
	q, to := newLimitTest(t, 12, 10), strangers(commit.MaxForwards)
	for range 5 {
		q.is(q.forward(to...), nil)
	}
	q.send("bo@example.com") // the eleventh new recipient
	q.is(q.forward(to...), nil)
	q.expectEntries(6, 1)
	q.change(commit.QueueDrop, 7)
	q.s.Advance(24 * time.Hour)
	q.is(q.forward(to...), nil)
	q.expectEntries(1, 0)
	if s := q.readSending(); s.Recipients != 0 {
		t.Errorf("%+v", s)
	}
	if known, err := q.a.WroteTo(to[0]); known || err != nil {
		t.Errorf("the junk filter takes a target for a correspondent: %v", err)
	}
}

func TestKnownTargetsAreLimited(t *testing.T) {
	q, to := newLimitTest(t, 30, 30), strangers(20)
	q.send(to...)
	q.change(commit.QueueDrop, 1)
	q.s.Advance(24 * time.Hour)
	for range 5 {
		q.is(q.forward(to[:10]...), nil)
		q.is(q.forward(to[10:]...), nil)
	}
	q.expectEntries(5+3, 2)
	// Strangers may have sent all that.
	if got := q.send(to[0]); got.Hold != mailstore.NotHeld {
		t.Errorf("the account's own mail: %+v", got)
	}
}

func TestTargetIsNewAgainAfterHistory(t *testing.T) {
	q := newLimitTest(t, 10, 10)
	q.is(q.forward("bo@example.net"), nil)
	q.change(commit.QueueDrop, 1)
	q.s.Advance(15 * 24 * time.Hour)
	q.send("cia@example.net")
	q.s.Commit.NewDriver().Step(ctx)
	q.is(q.forward("bo@example.net"), nil)
	if s := q.readSending(); s.New != 2 {
		t.Errorf("%+v", s)
	}
}

func TestRefusedTargetsFreeze(t *testing.T) {
	for limit, want := range map[uint32]mailstore.Hold{200: mailstore.HoldStolen, 0: mailstore.NotHeld} {
		q, to := newLimitTest(t, 0, limit), strangers(20)
		q.is(q.forward(to...), nil)
		q.decideAll(mailstore.Failed, to...)
		if s := q.readSending(); s.Frozen != want {
			t.Errorf("limit %d: %+v", limit, s)
		}
	}
}

// countCopies returns the number of copies for an address that may leave.
func (q *queueTest) countCopies(address string) (n int) {
	q.Helper()
	for _, e := range q.entries(lookup.QueueFilter{}) {
		for i, to := range e.To {
			if to.Address == address && e.Hold == mailstore.NotHeld && e.Status[i] == mailstore.Pending {
				n++
			}
		}
	}
	return n
}

func TestLimitConcernsOneTarget(t *testing.T) {
	q, to := newLimitTest(t, 14, 20), strangers(11)
	for range 8 {
		q.is(q.forward(append(to, "bo@example.com")...), nil)
	}
	// The entries are sorted by domain, so the last two addresses of example.net are not free.
	for address, want := range map[string]int{"bo@example.com": 8, to[8]: 8, to[9]: 2, to[10]: 2} {
		if got := q.countCopies(address); got != want {
			t.Errorf("%s gets %d copies, want %d", address, got, want)
		}
	}
}

func TestEachSetTargetIsFree(t *testing.T) {
	for set, want := range map[int]int{12: 12, 500: 100} {
		q, to := newLimitTest(t, 200, 200), strangers(min(set, 101))
		q.targets = set
		q.is(q.forward(to...), nil)
		q.limits.Recipients = 1
		q.is(q.forward(to...), nil)
		free := 0
		for _, address := range to {
			free += q.countCopies(address) - 1
		}
		if free != want {
			t.Errorf("%d of %d targets are free, want %d", free, set, want)
		}
	}
}

func TestScriptsTakeNoPlaceFromAddresses(t *testing.T) {
	q := newLimitTest(t, 11, 20)
	q.is(q.forward(strangers(10)...), nil)
	q.targets = 1
	for range 3 {
		q.is(q.forward("bo@example.com"), nil)
	}
	q.expectEntries(4, 0)
}

func TestHeldCopiesLeaveRoom(t *testing.T) {
	q, to := newLimitTest(t, 100, 1), strangers(2)
	q.limits.Entries = 16
	q.is(q.forward(to[0]), nil)
	for range 10 {
		q.is(q.forward(to[1]), nil)
	}
	q.is(q.forward(to[0]), nil)
	q.expectEntries(2, 3)
	q.inbox(12)
	if s := q.readSending(); s.New != 2 {
		t.Errorf("%+v", s)
	}
}

func TestBacklogStopsOneTarget(t *testing.T) {
	const slow, fast = "slow@example.net", "fast@example.com"
	q := newLimitTest(t, 100, 100)
	q.limits.Entries = 8
	for range 4 {
		q.is(q.forward(slow), nil)
	}
	q.is(q.forward(slow), mailstore.ErrOverQuota)
	q.is(q.forward(slow, fast), nil)
	q.is(q.forward(fast), nil)
	if q.countCopies(slow) != 4 || q.countCopies(fast) != 2 {
		t.Error("each copy for the fast target must be queued, and no further one for the slow target")
	}
	// The last quarter is for the account's own mail.
	q.is(q.forward("third@example.com"), mailstore.ErrOverQuota)
	q.send("bo@example.net")
}

func TestAccountStateHoldsNoWarning(t *testing.T) {
	q := newLimitTest(t, 10, 10)
	out := q.outgoing("bo@example.net")
	out.Report, out.Forwarded, out.Cause = true, "anna@example.org", commit.CauseWarning
	_, _, err := q.s.Commit.Send(ctx, commit.NewOp(), message("warning", 100), out, nil)
	q.is(err, nil)
	q.send("bo@example.net")
	q.is(q.s.Commit.SuspendAccount(ctx, q.a.ID()), nil)
	q.expectEntries(1, 1)
	q.is(q.s.Commit.SetSending(ctx, q.a.ID(), nil, new(true)), nil)
	q.expectEntries(1, 1)
}

func TestBacklogStopsOneTargetOfDomain(t *testing.T) {
	const slow, fast = "slow@example.net", "fast@example.net"
	q := newLimitTest(t, 100, 100)
	q.limits.Entries = 8
	for n := range 10 {
		q.is(q.forward(slow, fast), nil)
		if got := q.countCopies(fast); got != 1 {
			t.Fatalf("message %d has %d copies for the fast target", n, got)
		}
		for _, e := range q.entries(lookup.QueueFilter{}) {
			_, err := q.s.Commit.Finish(ctx, commit.NewOp(), e, &commit.Finished{Results: []commit.RecipientResult{{Index: 1, Status: mailstore.Delivered}}})
			q.is(err, nil)
		}
	}
	q.expectEntries(4, 0)
}
