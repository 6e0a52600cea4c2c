package sweep

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// closeUnpaid closes Anna's account for non-payment, and lets the sweep announce that.
func (s *shop) closeUnpaid() {
	s.Helper()
	s.SetTerms(anna, provision.TermsChange{PaidUntil: s.formatDate(-70 * day), Step: "closed"})
	s.pass(0)
}

func (s *shop) expectErased(want bool) {
	s.Helper()
	erased := s.ReadInfo(s.Anna).Status == lookup.Closed
	if erased != want {
		s.Fatalf("the account is erased: %v, want %v", erased, want)
	}
}

// expectSummary checks that cluster status has a note and a warning with the given texts, or no
// such line for "".
func (s *shop) expectSummary(note, warning string) {
	s.Helper()
	all := s.Closures.SummarizeErasures(s.ctx)
	notes := condition.ListTexts(all, condition.Note)
	warnings := condition.ListTexts(all, condition.Warning, condition.Problem)
	for want, lines := range map[*string][]string{&note: notes, &warning: warnings} {
		got := strings.Join(lines, "\n")
		if !strings.Contains(got, *want) || (got == "") != (*want == "") {
			s.Errorf("the status has %q, want %q", got, *want)
		}
	}
}

func TestErasureObeysLaterDecisions(t *testing.T) {
	for name, c := range map[string]struct {
		decide, revert func(*shop)
		obstacle       string
	}{
		"pause": {
			func(s *shop) { s.Is(s.Closures.PauseErasure(s.ctx), nil) },
			func(s *shop) { s.Is(s.Closures.ResumeErasure(s.ctx), nil) }, "erasure is paused",
		},
		"closing is off": {
			func(s *shop) { s.Policy.Schedule.CloseAfter = 0 },
			func(s *shop) { s.Policy.Schedule.CloseAfter = 60 * day }, "accounts.close_after is 0s",
		},
		"closing is later": {
			func(s *shop) { s.Policy.Schedule.CloseAfter = 365 * day },
			func(s *shop) { s.Policy.Schedule.CloseAfter = 60 * day }, "",
		},
		"erasure is off": {
			func(s *shop) { s.Policy.UndoClose = 0 },
			func(s *shop) { s.Policy.UndoClose = 7 * day }, "accounts.undo_close is 0s",
		},
		"erasure is later": {
			func(s *shop) { s.Policy.UndoClose = 365 * day },
			func(s *shop) { s.Policy.UndoClose = 7 * day }, "",
		},
		"suspension": {
			func(s *shop) {
				s.Is(s.Accounts.SuspendAccount(s.ctx, anna, true), nil)
				s.Is(dropValue(s.Closures.CloseAccount(s.ctx, anna, false)), nil) // a billing system's call
			},
			func(s *shop) { s.CloseAccount(anna, false) }, "the account is suspended",
		},
		"payment after the operator's close": {
			func(s *shop) {
				s.CloseAccount(anna, false)
				s.SetTerms(anna, provision.TermsChange{PaidUntil: s.formatDate(365 * day)})
				s.Is(dropValue(s.Closures.CloseAccount(s.ctx, anna, false)), nil)
			},
			func(s *shop) { s.CloseAccount(anna, false) }, "it was paid for after the close",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.closeUnpaid()
			s.pass(7*day - time.Minute)
			c.decide(s)
			s.pass(time.Hour)
			s.pass(100 * day)
			s.expectErased(false)
			pending, _, err := s.Closures.ListPending(s.ctx)
			if err != nil || len(pending) != 1 || pending[0].Obstacle != c.obstacle {
				t.Errorf("pending %+v, %v", pending, err)
			}
			c.revert(s)
			s.pass(0)
			if name != "pause" { // otherwise the operator has just seen the list
				s.pass(7*day - time.Minute)
				s.expectErased(false)
				s.pass(time.Hour)
			}
			s.expectErased(true)
		})
	}
}

// A decision that is committed while the sweep's own command is on its way wins.
func TestDecisionOvertakesErasure(t *testing.T) {
	for name, decide := range map[string]func(*shop) error{
		"pause": func(s *shop) error { return s.Closures.PauseErasure(s.ctx) },
		"setting": func(s *shop) error {
			s.Policy.UndoClose = 0
			return commit.ChangeRecord(s.ctx, s.Commit, lookup.RecordSettings, func(version *int) error { *version++; return nil })
		},
		"suspension": func(s *shop) error { return s.Accounts.SuspendAccount(s.ctx, anna, true) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.closeUnpaid()
			decided := false
			s.Store.Advance(8 * day)
			s.Store.Solo(cluster.Directory).Before(func(cluster.Proposal) error {
				if decided {
					return nil
				}
				decided = true
				return decide(s)
			})
			s.Is(dropValue(s.sweeper.Sweep(s.ctx)), nil)
			if !decided {
				t.Fatal("the sweep proposed nothing")
			}
			s.expectErased(false)
		})
	}
}

func TestErasureIsNeverEarlierThanAnnounced(t *testing.T) {
	s := newShop(t)
	s.Policy.UndoClose = 30 * day
	s.SetTerms(anna, provision.TermsChange{PaidUntil: s.formatDate(-70 * day), Step: "deferred"})
	s.Policy.UndoClose = day // the user cannot read a mail that comes after the close
	s.pass(30 * day)
	s.ExpectStep(s.Anna, lookup.StepClosed, 2)
	s.pass(30*day - time.Hour)
	s.expectErased(false)
	s.pass(time.Hour)
	s.expectErased(true)
}

func TestPaidTimeIsNotErased(t *testing.T) {
	s := newShop(t)
	s.SetTerms(anna, provision.TermsChange{PaidUntil: s.formatDate(100 * day), Step: "closed"})
	s.pass(0)
	s.pass(100 * day)
	s.expectErased(false)
}

func TestEveryCloseIsAnnounced(t *testing.T) {
	for name, end := range map[string]func(*shop){
		"non-payment": func(s *shop) { s.SetTerms(anna, provision.TermsChange{Step: "closed"}) },
		"operator":    func(s *shop) { s.CloseAccount(anna, false) },
		"user":        func(s *shop) { s.Is(dropValue(s.Closures.CloseOwnAccount(s.ctx, s.Anna)), nil) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.Policy.Contact = "admin@far.example"
			var relayed string
			refusal := errors.New("the queue is full")
			s.Notifier.Alert = func(_ context.Context, _ cluster.OpID, contact, _, text string) error {
				relayed = contact + " " + text
				return refusal
			}
			end(s)
			for range 2 {
				s.Store.Advance(8 * day)
				s.Is(dropValue(s.sweeper.Sweep(s.ctx)), refusal)
			}
			s.expectErased(false)
			s.expectSummary("wait for their erasure: 1", "is overdue")

			refusal = nil
			s.pass(0)
			s.ExpectStep(s.Anna, lookup.StepClosed, 1)
			for _, want := range []string{"admin@far.example ", anna + ", closed by " + name, "altmail erasure pause"} {
				if !strings.Contains(relayed, want) {
					t.Errorf("no %q in:\n%s", want, relayed)
				}
			}
			s.expectSummary("wait for their erasure: 1", "")
			_, err := s.Lookup.Login(s.ctx, anna)
			closed, ok := errors.AsType[*mailstore.ClosedError](err)
			if !ok || closed.Erasure.Sub(s.Store.Now()).Round(time.Hour) != 7*day {
				t.Errorf("a login gets %v", err)
			}
			s.pass(7*day - time.Hour)
			s.expectErased(false)
			s.pass(time.Hour)
			s.expectErased(true)
			s.expectSummary("", "")
		})
	}
}

func TestPauseStopsStepsOfNonPayment(t *testing.T) {
	s := newShop(t)
	s.SetTerms(anna, provision.TermsChange{PaidUntil: s.formatDate(-70 * day), Step: "deferred"})
	s.Is(s.Closures.PauseErasure(s.ctx), nil)
	s.expectSummary("paused by the operator", "")
	s.SetTerms(bo, provision.TermsChange{PaidUntil: s.formatDate(0)})
	s.pass(100 * day)
	s.ExpectStep(s.Anna, lookup.StepDeferred, 1)
	s.ExpectStep(s.Bo, lookup.StepNone, 0)
	s.expectSummary("need a payment: 2", "steps that are due (accounts: 2)")
	s.Is(s.Closures.ResumeErasure(s.ctx), nil)
	s.pass(0)
	s.ExpectStep(s.Anna, lookup.StepClosed, 2)
	s.ExpectStep(s.Bo, lookup.StepReminder, 1)
}

// A suspended user cannot read the mails of non-payment.
func TestSuspensionStopsStepsOfNonPayment(t *testing.T) {
	s := newShop(t)
	s.Is(s.Accounts.SuspendAccount(s.ctx, anna, true), nil)
	s.SetTerms(anna, provision.TermsChange{PaidUntil: s.formatDate(-70 * day), Step: "deferred"})
	s.pass(100 * day)
	s.ExpectStep(s.Anna, lookup.StepDeferred, 1)
	s.Is(s.Accounts.ResumeAccount(s.ctx, anna, true), nil)
	s.pass(0)
	s.pass(30*day - time.Hour)
	s.ExpectStep(s.Anna, lookup.StepDeferred, 2)
	s.pass(time.Hour)
	s.ExpectStep(s.Anna, lookup.StepClosed, 3)
}

func TestRestoreAnnouncesErasureAgain(t *testing.T) {
	s := newShop(t)
	s.closeUnpaid()
	s.Incarnation = "restored"
	s.Is(commit.SetRecord(s.ctx, s.Commit, lookup.RecordErasurePaused, lookup.PausedByRestore), nil)
	s.pass(100 * day)
	s.ExpectStep(s.Anna, lookup.StepClosed, 1)
	s.expectSummary("wait for their erasure: 1", "paused since a restore")
	s.Is(s.Closures.ResumeErasure(s.ctx), nil)
	s.pass(0)
	s.pass(7*day - time.Hour)
	s.ExpectStep(s.Anna, lookup.StepClosed, 2)
	s.pass(time.Hour)
	s.expectErased(true)
}

// Notices to the operator and to forwarding targets go through the default postmaster's account.
func TestErasureNeedsPostmaster(t *testing.T) {
	for advice, restrict := range map[string]func(*shop){
		"altmail domain postmaster": func(s *shop) { s.CloseAccount("postmaster@example.org", true) },
		"altmail account resume":    func(s *shop) { s.Is(s.Accounts.SuspendAccount(s.ctx, "postmaster@example.org", true), nil) },
		"altmail account sending": func(s *shop) {
			s.Is(s.Commit.SetSending(s.ctx, s.Root, nil, new(true)), nil)
		},
	} {
		t.Run(advice, func(t *testing.T) {
			s := newShop(t)
			restrict(s)
			s.CloseAccount(anna, false)
			s.fillQueue()
			for range 2 {
				s.Store.Advance(8 * day)
				_, err := s.sweeper.Sweep(s.ctx)
				if err == nil {
					t.Error("the sweep reports no failure")
				}
			}
			s.expectErased(false)
			s.expectSummary("wait for their erasure: 1", advice)
		})
	}
}

// Commands of a skipped entry's kind are deferred (R26). An account whose mail is deferred for that
// reason holds up no other account.
func TestSweepPassesDeferredAccount(t *testing.T) {
	s := newShop(t)
	s.SetTerms(bo, provision.TermsChange{PaidUntil: "2001-01-01"})
	s.CloseAccount(anna, false)
	s.Store.Solo(s.Store.Open(s.Bo).Group()).Before(func(cluster.Proposal) error { return commit.ErrDeferred })
	s.Is(dropValue(s.sweeper.Sweep(s.ctx)), commit.ErrDeferred)
	s.ExpectStep(s.Anna, lookup.StepClosed, 1)
}

// fullQueue is a queue that refuses mail until it has room. Like a mail group, it gives an
// operation id the same answer every time.
type fullQueue struct {
	hasRoom bool
	answers map[cluster.OpID]error
	queued  int
}

func (q *fullQueue) queueMail(op cluster.OpID) error {
	answer, known := q.answers[op]
	if known {
		return answer
	}
	if q.hasRoom {
		q.queued++
	} else {
		answer = mailstore.ErrOverQuota
	}
	q.answers[op] = answer
	return answer
}

// The operator, and a user who forwards all mail, see only the notice that passes the queue.
func TestErasureWaitsForQueuedNotice(t *testing.T) {
	for name, prepare := range map[string]func(*shop){
		"forward": func(s *shop) { s.Is(s.Addresses.SetForward(s.ctx, anna, []string{"anna@far.example"}), nil) },
		"contact": func(s *shop) { s.Policy.Contact = "operator@far.example" },
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			prepare(s)
			q := &fullQueue{answers: map[cluster.OpID]error{}}
			s.Notifier.Alert = func(_ context.Context, op cluster.OpID, _, _, _ string) error { return q.queueMail(op) }
			s.CloseAccount(anna, false)
			s.fillQueue()
			for range 2 {
				s.Is(dropValue(s.sweeper.Sweep(s.ctx)), mailstore.ErrOverQuota)
				s.Store.Advance(8 * day)
			}
			q.hasRoom = true
			s.emptyQueue()
			s.pass(0)
			q.queued += s.emptyQueue()
			s.expectErasureAfter(7 * day)
			if q.queued != 1 {
				t.Errorf("%d notices were queued, want 1", q.queued)
			}
		})
	}
}

// The operator's mail said that the account is kept, and the user's mail failed.
func TestOperatorHearsOfLaterErasure(t *testing.T) {
	s := newShop(t)
	s.Is(s.Addresses.SetForward(s.ctx, anna, []string{"anna@far.example"}), nil)
	s.Policy.UndoClose = 0
	s.CloseAccount(anna, false)
	s.fillQueue()
	s.Is(dropValue(s.sweeper.Sweep(s.ctx)), mailstore.ErrOverQuota)
	s.emptyQueue()
	s.Policy.UndoClose = 7 * day
	s.pass(0)
	s.ExpectStep(s.Root, lookup.StepNone, 2)
	s.ExpectStep(s.Anna, lookup.StepClosed, 2)
}
