package provision

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// minNotice is the least time between a step and the next.
const minNotice = time.Second

// renewalGrace is how long after its paid time a subscriber is reminded. Stripe charges when a period
// ends, and a bank can take days to confirm that.
const renewalGrace = 3 * 24 * time.Hour

// findSchedule returns the schedule for an account. One that renews by itself is reminded only when its
// payment is late, but well before the first restriction. A reminder that was mailed earlier stays in force.
func (s *TermsService) findSchedule(t lookup.Terms) Schedule {
	c := s.Settings.ReadPolicy().Schedule
	announced := t.Unpaid.Announced
	wasRemindedEarly := t.Unpaid.Step == lookup.StepReminder && !announced.IsZero() && announced.Before(findPaidEnd(t))
	if !t.Renews || wasRemindedEarly || c == (Schedule{}) {
		return c
	}
	firstRestriction := cmp.Or(c.ReadOnlyAfter, c.DeferAfter, c.CloseAfter, 2*renewalGrace)
	c.RemindBefore = -min(renewalGrace, firstRestriction/2)
	return c
}

// findPaidEnd returns the end of the last paid day.
func findPaidEnd(t lookup.Terms) time.Time { return t.PaidUntil.AddDate(0, 0, 1) }

// FindLatest returns the latest of one or more times.
func FindLatest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// findOffset returns the time of a step after the end of the paid time. A step that is off, but
// was entered by hand or before, has that of the step before it.
func (c Schedule) findOffset(step lookup.Step) (offset time.Duration, on bool) {
	after := [...]time.Duration{
		lookup.StepReadOnly: c.ReadOnlyAfter,
		lookup.StepDeferred: c.DeferAfter,
		lookup.StepClosed:   c.CloseAfter,
	}
	switch {
	case step <= lookup.StepReminder:
		return -c.RemindBefore, c != Schedule{}
	case after[step] > 0:
		return after[step], true
	}
	offset, _ = c.findOffset(step - 1)
	return offset, false
}

// findNext returns the step after one that was announced at a time, and when it is due: at its
// time in the schedule, but not before the user has had the whole interval between the two.
func (c Schedule) findNext(step lookup.Step, paidEnd, announced time.Time) (lookup.Step, time.Time) {
	from, _ := c.findOffset(step)
	for next := step + 1; next <= lookup.StepClosed; next++ {
		offset, on := c.findOffset(next)
		if !on {
			continue
		}
		scheduled := paidEnd.Add(offset)
		if step == lookup.StepNone {
			return next, scheduled
		}
		interval := max(offset-from, minNotice)
		return next, FindLatest(scheduled, announced.Add(interval))
	}
	return lookup.StepNone, time.Time{}
}

// findNextStep returns an account's next step of non-payment and its time, or StepNone. It is never
// earlier than the user was told.
func (s *TermsService) findNextStep(id mailstore.AccountID, t lookup.Terms, now time.Time) (lookup.Step, time.Time) {
	if t.PaidUntil.IsZero() {
		return lookup.StepNone, time.Time{}
	}
	announced := t.Unpaid.Announced
	if announced.IsZero() {
		announced = now
	}
	next, at := s.findSchedule(t).findNext(t.Unpaid.Step, findPaidEnd(t), announced)
	if next > lookup.StepReminder && s.Directory.isPostmaster(id) {
		return lookup.StepNone, time.Time{}
	}
	if next == t.Unpaid.Next {
		at = FindLatest(at, t.Unpaid.NextAt)
	}
	return next, at
}

// SweepUnpaid takes and announces an account's next step of non-payment, if that is due. A pause of
// erasure stops that, and so does a suspension, whose user could not read the mail. No automatic
// step is taken unannounced (H25). It returns when to look again, or zero.
func (s *TermsService) SweepUnpaid(
	ctx context.Context, now Situation, id mailstore.AccountID, t lookup.Terms,
) (due time.Time, err error) {
	before := t.Unpaid
	if before.Step != lookup.StepNone && before.Announced.IsZero() {
		return now.Time, s.announceStep(ctx, id)
	}
	due = s.advanceStep(now, id, &t)
	if t.Unpaid == before || now.Pause != "" {
		return due, nil
	}
	info, err := s.Lookup.AccountByID(id)
	if err != nil {
		return time.Time{}, err
	}
	if info.Suspended {
		return time.Time{}, nil
	}
	stepCtx := ctx
	if t.Unpaid.Step != before.Step {
		stepCtx = s.Directory.BeginAudit(ctx, id, "account set", "step "+t.Unpaid.Step.String())
	}
	err = s.Directory.changeAccount(stepCtx, id, func(c *commit.AccountChange) error {
		now, err := s.Settings.confirmSituation(ctx, c)
		if err != nil {
			return err
		}
		if now.Pause == "" && !c.Info.Suspended {
			s.advanceStep(now, id, &c.Terms)
		}
		return nil
	})
	if err != nil {
		return time.Time{}, err
	}
	return now.Time, s.announceStep(ctx, id)
}

// restartStep makes the sweep announce an account's step of non-payment again, if it has one. The
// user then gets the whole interval before the next.
func restartStep(t *lookup.Terms) {
	if t.Unpaid.Step != lookup.StepNone {
		t.Unpaid = lookup.Unpaid{Step: t.Unpaid.Step, Notice: rand.Text()}
	}
}

// advanceStep makes the change that is due in the terms of an account, if there is one.
// Otherwise it returns when the next is due, or zero.
func (s *TermsService) advanceStep(now Situation, id mailstore.AccountID, t *lookup.Terms) (due time.Time) {
	u := t.Unpaid
	next, at := s.findNextStep(id, *t, now.WaitStart)
	hasStep := u.Step != lookup.StepNone
	awaitsMail := hasStep && u.Announced.IsZero()
	if t.Closure.By != "" || next == lookup.StepNone || awaitsMail || now.explainSilence(*t) != "" {
		return time.Time{}
	}
	// A new mail is needed if the last one no longer holds: a restore or an outage may have lost a
	// payment, or the settings now have another step or an earlier time.
	_, fresh := s.findSchedule(*t).findNext(u.Step, findPaidEnd(*t), FindLatest(now.WaitStart, u.Announced))
	isOutdated := u.Incarnation != now.Incarnation || u.Next != next || fresh.Before(u.NextAt)
	switch {
	case hasStep && isOutdated:
		restartStep(t)
	case now.Time.Before(at):
		return at
	default:
		s.enterStep(t, next)
		if next == lookup.StepClosed {
			t.Closure.Promised = FindLatest(t.Closure.Promised, u.Erasure)
		}
	}
	return time.Time{}
}

// announceStep mails an account's step of non-payment to its user, unless that is done. The wait
// for the next step begins only then. The sweep announces a close, to the operator too.
func (s *TermsService) announceStep(ctx context.Context, id mailstore.AccountID) error {
	return s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		u := &c.Terms.Unpaid
		if u.Step == lookup.StepNone || !u.Announced.IsZero() || c.Terms.Closure.By != "" {
			return nil
		}
		now, err := s.Settings.ReadSituation()
		if err != nil {
			return err
		}
		u.Announced = now.WaitStart
		u.Incarnation = now.Incarnation
		u.Next, u.NextAt = s.findNextStep(id, c.Terms, u.Announced)
		undo := s.Settings.ReadPolicy().UndoClose
		if u.Next == lookup.StepClosed && undo > 0 {
			u.Erasure = u.NextAt.Add(undo)
		}
		subject, text, err := s.composeStep(c.Account, c.Terms)
		if err != nil {
			return err
		}
		// The operation id is in the terms, so a repetition by any node stores no second mail.
		err = s.Notifier.deliverNotice(ctx, DeriveOp(u.Notice), c.Account, subject, text, true)
		if err != nil {
			return fmt.Errorf("the step is taken, but not announced yet: %w", err)
		}
		return nil
	})
}

// stepTexts holds each step's subject, and what it means.
var stepTexts = [...]struct{ subject, effect string }{
	lookup.StepReminder: {"Your mail account needs payment", ""},
	lookup.StepReadOnly: {"Your mail account is read-only",
		"you can receive, read and delete mail, but not send, forward, upload or file any"},
	lookup.StepDeferred: {"Your mail account receives no mail",
		"you can only read and delete your mail; new mail waits with its senders, who give up after some days"},
	lookup.StepClosed: {"Your mail account is closed", "you cannot log in, and mail to you is refused"},
}

// composeStep returns the mail for terms whose step is being announced.
func (s *TermsService) composeStep(a *lookup.Account, t lookup.Terms) (subject, text string, err error) {
	zone, err := a.FindTimeZone()
	if err != nil {
		return "", "", err
	}
	payment, err := s.Plans.ExplainPayment(a, t)
	if err != nil {
		return "", "", err
	}
	address := a.Address()
	var b strings.Builder
	if t.PaidUntil.IsZero() {
		fmt.Fprintf(&b, "A payment for your account %s is missing.\n", address)
	} else {
		fmt.Fprintf(&b, "The last paid day of your account %s is %s.\n", address, t.PaidUntil.Format(time.DateOnly))
	}
	if t.Renews && s.Settings.FindWaitStart().After(findPaidEnd(t)) {
		b.WriteString("Your subscription should have renewed it, but no payment has arrived.\n")
	}
	if t.Customer != "" {
		fmt.Fprintf(&b, "Your customer reference is %s.\n", t.Customer)
	}
	if effect := stepTexts[t.Unpaid.Step].effect; effect != "" {
		fmt.Fprintf(&b, "\nFrom now on, %s.\n", effect)
	}
	b.WriteString(payment)
	policy := s.Settings.ReadPolicy()
	erasure := t.Closure.Erasure
	if t.Unpaid.Next != lookup.StepNone || !erasure.IsZero() {
		b.WriteString("\nWithout a payment:\n")
	}
	step, at := t.Unpaid.Next, t.Unpaid.NextAt
	for step != lookup.StepNone {
		fmt.Fprintf(&b, "\n- From %s, %s.\n", formatTimeIn(at, zone), stepTexts[step].effect)
		if step == lookup.StepClosed && policy.UndoClose > 0 {
			erasure = at.Add(policy.UndoClose)
		}
		step, at = s.findSchedule(t).findNext(step, findPaidEnd(t), at)
	}
	if !erasure.IsZero() {
		fmt.Fprintf(&b, "\n- On %s, your account and all its mail are erased for good.\n", formatTimeIn(erasure, zone))
	}
	b.WriteString("\nA payment lifts all restrictions at once. If you have paid already, please contact your provider.\n")
	return stepTexts[t.Unpaid.Step].subject, b.String(), nil
}
