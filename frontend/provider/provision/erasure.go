package provision

// This file holds the automatic erasure of closed accounts, and the pause that stops it. No
// automatic step destroys mail unannounced (H25).

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// maxReported bounds the accounts in one mail to the operator.
const maxReported = 1000

// PauseErasure stops all automatic steps of non-payment, all automatic erasure and the expiry of old
// mail, until ResumeErasure. Steps that the operator takes by hand still work.
func (s *Closures) PauseErasure(ctx context.Context) error {
	return s.setPause(ctx, lookup.PausedByOperator)
}

// PauseAfterSkip is PauseErasure, because a skipped log entry pauses erasure (R26). That entry, or
// a command that is deferred since, may be a payment or a reopening.
func (s *Closures) PauseAfterSkip(ctx context.Context) error {
	return s.setPause(ctx, lookup.PausedBySkip)
}

// ResumeErasure ends a pause, whatever its reason.
func (s *Closures) ResumeErasure(ctx context.Context) error {
	return s.setPause(ctx, "")
}

func (s *Closures) setPause(ctx context.Context, reason string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return commit.SetRecord(ctx, s.Commit, lookup.RecordErasurePaused, reason)
}

// ClosedAccount is a closed account as the sweep found it.
type ClosedAccount struct {
	Info  lookup.AccountInfo
	Terms lookup.Terms
}

// SweepClosed erases a closed account if its time has come and it has no queued mail, which must be
// delivered or returned first (P10). It returns when to look again, or zero.
func (s *Closures) SweepClosed(ctx context.Context, now Situation, a ClosedAccount) (due time.Time, err error) {
	if !now.mayErase(a.Terms, a.Info.Suspended) {
		if a.Terms.Closure.Erasure.After(now.Time) {
			return a.Terms.Closure.Erasure, nil
		}
		return time.Time{}, nil
	}
	id := a.Info.ID
	err = s.refuseIfQueued(ctx, id, id.String())
	if errors.Is(err, mailstore.ErrNotPermitted) {
		return now.Time.Add(time.Minute), nil
	}
	if err != nil {
		return time.Time{}, err
	}
	if a.Terms.IsPreserved() {
		return time.Time{}, s.Preservations.concealAccount(ctx, a)
	}
	if !a.Terms.IsPending() { // strangers must not fill the audit log
		ctx = s.Directory.BeginAudit(ctx, id, "account erase", "closed by "+a.Terms.Closure.By)
	}
	return time.Time{}, s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		now, err := s.Settings.confirmSituation(ctx, c)
		if err != nil {
			return err
		}
		c.Erase = now.mayErase(c.Terms, c.Info.Suspended) && !c.Terms.IsPreserved()
		if !c.Terms.IsPending() { // its address has never got mail
			c.Reservation = now.policy.Reservation
		}
		return nil
	})
}

// AnnounceClosures mails the times of erasure to the operator, and then to each user. An account's
// time to undo begins only when both mails are stored.
func (s *Closures) AnnounceClosures(ctx context.Context, now Situation, closed []ClosedAccount) error {
	err := s.Notifier.checkPostmaster(ctx)
	if err != nil {
		return err
	}
	slices.SortFunc(closed, func(a, b ClosedAccount) int {
		return strings.Compare(a.Info.Addresses[0], b.Info.Addresses[0])
	})
	accounts := job.NewBatch(ctx, "account", time.Minute)
	for batch := range slices.Chunk(closed, maxReported) {
		err := s.reportClosures(ctx, now, batch)
		if err != nil {
			return fmt.Errorf("announce erasures to the operator: %w", err)
		}
		for _, a := range batch {
			accounts.Do(a.Info.ID, func(ctx context.Context) error { return s.announceClosure(ctx, now, a) })
		}
	}
	return accounts.Err()
}

// identifyAnnouncement returns a text that is the same for each attempt to announce a close, unless
// the mails would now differ in more than a later time.
func (p Policy) identifyAnnouncement(t lookup.Terms, suspended bool) string {
	return fmt.Sprintln(t.Closure.Notice, p.UndoClose, p.Schedule.CloseAfter, p.explainKeeping(t, suspended))
}

// reportClosures sends the operator one mail about closed accounts.
func (s *Closures) reportClosures(ctx context.Context, now Situation, closed []ClosedAccount) error {
	var text, id strings.Builder
	text.WriteString("These accounts are closed. Erasure destroys all their mail, and cannot be undone.\n\n")
	for _, a := range closed {
		t := a.Terms
		fmt.Fprintf(&text, "%s, closed by %s", a.Info.Addresses[0], t.Closure.By)
		if !t.PaidUntil.IsZero() {
			fmt.Fprintf(&text, ", paid until %s", t.PaidUntil.Format(time.DateOnly))
		}
		if t.IsPreserved() {
			fmt.Fprintf(&text, ", kept while %s", explainPreservation(t))
		}
		reason := now.policy.explainKeeping(t, a.Info.Suspended)
		if reason == "" {
			erasure := now.policy.findErasure(t, a.Info.Suspended, now.WaitStart)
			fmt.Fprintf(&text, ": erasure at %s\n", formatTime(erasure))
		} else {
			fmt.Fprintf(&text, ": kept, because %s\n", reason)
		}
		if t.Renews {
			text.WriteString("  Its subscription still renews. Cancel that in the billing system.\n")
		}
		id.WriteString(now.policy.identifyAnnouncement(t, a.Info.Suspended))
	}
	text.WriteString("\nTo stop all erasures: altmail erasure pause\n" +
		"To keep one account: altmail account reopen ADDRESS\n" +
		"To see all that is pending: altmail erasure list\n")
	subject := fmt.Sprintf("Closed accounts and their erasure (accounts: %d)", len(closed))
	return s.Notifier.NotifyOperator(ctx, "operator "+id.String(), subject, text.String())
}

// announceClosure mails the time of erasure to the user, under the conditions that the operator's
// mail was made with.
func (s *Closures) announceClosure(ctx context.Context, now Situation, reported ClosedAccount) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.Commit.ChangeAccount(ctx, reported.Info.ID, func(c *commit.AccountChange) error {
		closure := &c.Terms.Closure
		if closure.By == "" || closure.Notice != reported.Terms.Closure.Notice {
			return nil // the operator's mail was not about this close
		}
		op := DeriveOp(c.Info.ID.String() + now.policy.identifyAnnouncement(c.Terms, reported.Info.Suspended))
		closure.Notice = rand.Text()
		isFirst := closure.Announced.IsZero()
		closure.Announced = s.Settings.FindWaitStart()
		closure.Incarnation = now.Incarnation
		closure.Erasure = now.policy.findErasure(c.Terms, reported.Info.Suspended, closure.Announced)
		if isFirst || closure.Promised.IsZero() {
			closure.Promised = FindLatest(closure.Promised, closure.Erasure)
		}
		if closure.Concealed {
			return nil // to its user, the account is erased already
		}
		subject, text, err := s.composeClosure(c.Account, c.Terms)
		if err != nil {
			return err
		}
		return s.Notifier.deliverNotice(ctx, op, c.Account, subject, text+s.Plans.explainRenewal(c.Terms), true)
	})
}

// composeClosure returns the user's mail for terms whose close is being announced.
func (s *Closures) composeClosure(a *lookup.Account, t lookup.Terms) (subject, text string, err error) {
	zone, err := a.FindTimeZone()
	if err != nil {
		return "", "", err
	}
	address := a.Address()
	var b strings.Builder
	switch t.Closure.By {
	case byNonPayment:
		return s.Terms.composeStep(a, t)
	case byUser:
		fmt.Fprintf(&b, "Your account %s was closed on its web page.\n", address)
	default:
		fmt.Fprintf(&b, "Your provider has closed your account %s.\n", address)
	}
	closed := stepTexts[lookup.StepClosed]
	fmt.Fprintf(&b, "\nFrom now on, %s.\n", closed.effect)
	if !t.Closure.Erasure.IsZero() {
		fmt.Fprintf(&b, "\nOn %s, your account and all its mail are erased for good.\n",
			formatTimeIn(t.Closure.Erasure, zone))
	}
	b.WriteString("\nIf this is a mistake, please contact your provider, who can reopen the account until it is erased.\n")
	return closed.subject, b.String(), nil
}
