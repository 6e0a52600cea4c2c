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

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// maxReported bounds the accounts in one mail to the operator.
const maxReported = 1000

// conditions holds what an automatic step depends on, beside its account.
type conditions struct {
	policy    Policy
	time      time.Time // by which waits end
	waitStart time.Time // see findWaitStart
	// incarnation changes with each restore, recovery and outage, which void all announcements.
	incarnation string
	pause       string // see lookup.Reader.ReadErasurePause
}

// readConditions returns the conditions as this node knows them.
func (s *Service) readConditions() (conditions, error) {
	pause, err := s.Lookup.ReadErasurePause()
	if err != nil {
		return conditions{}, err
	}
	beat, err := lookup.ReadRecord[heartbeat](s.Lookup, recordHeartbeat)
	if err != nil {
		return conditions{}, err
	}
	now, incarnation := s.readClock()
	if beat.Outages > 0 {
		incarnation = fmt.Sprintf("%s+%d", incarnation, beat.Outages)
	}
	return conditions{
		policy:      s.readPolicy(),
		time:        now,
		waitStart:   s.findWaitStart(),
		incarnation: incarnation,
		pause:       pause,
	}, nil
}

// confirmConditions returns the current conditions for a change of an account. The change takes
// effect only if the pause and the settings are still the same then. So no step acts on former
// conditions once PauseErasure or a change of settings has returned.
func (s *Service) confirmConditions(ctx context.Context, c *commit.AccountChange) (conditions, error) {
	err := c.DependOn(lookup.RecordErasurePaused, lookup.RecordSettings)
	if err != nil {
		return conditions{}, err
	}
	if s.SyncPolicy != nil {
		err := s.SyncPolicy(ctx)
		if err != nil {
			return conditions{}, err
		}
	}
	return s.readConditions()
}

// PauseErasure stops all automatic steps of non-payment, all automatic erasure and the expiry of old
// mail, until ResumeErasure. Steps that the operator takes by hand still work.
func (s *Service) PauseErasure(ctx context.Context) error {
	return s.setPause(ctx, lookup.PausedByOperator)
}

// PauseAfterSkip is PauseErasure, because a skipped log entry pauses erasure (R26). That entry, or
// a command that is deferred since, may be a payment or a reopening.
func (s *Service) PauseAfterSkip(ctx context.Context) error {
	return s.setPause(ctx, lookup.PausedBySkip)
}

// ResumeErasure ends a pause, whatever its reason.
func (s *Service) ResumeErasure(ctx context.Context) error {
	return s.setPause(ctx, "")
}

func (s *Service) setPause(ctx context.Context, reason string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return commit.SetRecord(ctx, s.Commit, lookup.RecordErasurePaused, reason)
}

// explainKeeping returns why a closed account is not erased automatically, or "" if it is.
func (p Policy) explainKeeping(t lookup.Terms, suspended bool) string {
	switch {
	case suspended && !t.Closure.AfterSuspension:
		return "the account is suspended"
	case t.IsPending() && t.Closure.PaidSince:
		return "its payment is not applied yet; see altmail billing status"
	case t.IsPending():
		return ""
	case t.Closure.PaidSince:
		return "it was paid for after the close"
	case p.UndoClose == 0:
		return "accounts.undo_close is 0s"
	case t.Closure.By == byNonPayment && p.Schedule.CloseAfter == 0:
		return "accounts.close_after is 0s"
	}
	return ""
}

// findErasure returns the time of a closed account's erasure if that is announced at a given time,
// or zero if the account is kept. Non-payment erases no account before its schedule allows that,
// even one that was closed by hand.
func (p Policy) findErasure(t lookup.Terms, suspended bool, announced time.Time) time.Time {
	if p.explainKeeping(t, suspended) != "" {
		return time.Time{}
	}
	if t.IsPending() {
		return t.Closure.Promised
	}
	begin := announced
	if t.Closure.By == byNonPayment && !t.PaidUntil.IsZero() {
		begin = findLatest(begin, findPaidEnd(t).Add(p.Schedule.CloseAfter))
	}
	return findLatest(begin.Add(p.UndoClose), t.Closure.Promised)
}

// isAnnounced reports whether the last announcement of a closed account's erasure still holds. A
// restore, recovery or outage voids it, because it may have lost a payment or a reopening. So does
// any change of the settings or of the account that gives another time.
func (now conditions) isAnnounced(t lookup.Terms, suspended bool) bool {
	c := t.Closure
	if c.Announced.IsZero() || c.Incarnation != now.incarnation {
		return false
	}
	return now.policy.findErasure(t, suspended, c.Announced).Equal(c.Erasure)
}

// needsAnnouncement reports whether a closed account's erasure is to be announced now. During a
// pause that is done only for a new close.
func (now conditions) needsAnnouncement(t lookup.Terms, suspended bool) bool {
	if now.pause != "" {
		return t.Closure.Announced.IsZero()
	}
	return !now.isAnnounced(t, suspended)
}

// planErasure returns the earliest time of a closed account's erasure, or zero if it is kept.
func (now conditions) planErasure(t lookup.Terms, suspended bool) time.Time {
	if now.isAnnounced(t, suspended) {
		return t.Closure.Erasure
	}
	return now.policy.findErasure(t, suspended, now.waitStart)
}

// mayErase reports whether an account is to be erased now.
func (now conditions) mayErase(t lookup.Terms, suspended bool) bool {
	if now.pause != "" || t.Closure.By == "" || !now.isAnnounced(t, suspended) {
		return false
	}
	return !t.Closure.Erasure.IsZero() && !now.time.Before(t.Closure.Erasure)
}

// closedAccount is a closed account as the sweep found it.
type closedAccount struct {
	info  lookup.AccountInfo
	terms lookup.Terms
}

// sweepClosed erases a closed account if its time has come and it has no queued mail, which must be
// delivered or returned first (P10). It returns when to look again, or zero.
func (s *Service) sweepClosed(ctx context.Context, now conditions, a closedAccount) (due time.Time, err error) {
	if !now.mayErase(a.terms, a.info.Suspended) {
		if a.terms.Closure.Erasure.After(now.time) {
			return a.terms.Closure.Erasure, nil
		}
		return time.Time{}, nil
	}
	id := a.info.ID
	err = s.refuseIfQueued(ctx, id, id.String())
	if errors.Is(err, mailstore.ErrNotPermitted) {
		return now.time.Add(time.Minute), nil
	}
	if err != nil {
		return time.Time{}, err
	}
	if a.terms.IsPreserved() {
		return time.Time{}, s.concealAccount(ctx, a)
	}
	if !a.terms.IsPending() { // strangers must not fill the audit log
		ctx = s.BeginAudit(ctx, id, "account erase", "closed by "+a.terms.Closure.By)
	}
	return time.Time{}, s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
		now, err := s.confirmConditions(ctx, c)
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

// announceClosures mails the times of erasure to the operator, and then to each user. An account's
// time to undo begins only when both mails are stored.
func (s *Service) announceClosures(ctx context.Context, now conditions, closed []closedAccount) error {
	err := s.checkPostmaster(ctx)
	if err != nil {
		return err
	}
	slices.SortFunc(closed, func(a, b closedAccount) int {
		return strings.Compare(a.info.Addresses[0], b.info.Addresses[0])
	})
	var failures []error
	for batch := range slices.Chunk(closed, maxReported) {
		err := s.reportClosures(ctx, now, batch)
		if err != nil {
			return fmt.Errorf("announce erasures to the operator: %w", err)
		}
		for _, a := range batch {
			err := s.announceClosure(ctx, now, a)
			if isInterruption(ctx, err) {
				return errors.Join(err, ctx.Err())
			}
			if err != nil {
				failures = append(failures, fmt.Errorf("account %v: %w", a.info.ID, err))
			}
		}
	}
	return errors.Join(failures...)
}

// identifyAnnouncement returns a text that is the same for each attempt to announce a close, unless
// the mails would now differ in more than a later time.
func (p Policy) identifyAnnouncement(t lookup.Terms, suspended bool) string {
	return fmt.Sprintln(t.Closure.Notice, p.UndoClose, p.Schedule.CloseAfter, p.explainKeeping(t, suspended))
}

// reportClosures sends the operator one mail about closed accounts.
func (s *Service) reportClosures(ctx context.Context, now conditions, closed []closedAccount) error {
	var text, id strings.Builder
	text.WriteString("These accounts are closed. Erasure destroys all their mail, and cannot be undone.\n\n")
	for _, a := range closed {
		t := a.terms
		fmt.Fprintf(&text, "%s, closed by %s", a.info.Addresses[0], t.Closure.By)
		if !t.PaidUntil.IsZero() {
			fmt.Fprintf(&text, ", paid until %s", t.PaidUntil.Format(time.DateOnly))
		}
		if t.IsPreserved() {
			fmt.Fprintf(&text, ", kept while %s", explainPreservation(t))
		}
		reason := now.policy.explainKeeping(t, a.info.Suspended)
		if reason == "" {
			erasure := now.policy.findErasure(t, a.info.Suspended, now.waitStart)
			fmt.Fprintf(&text, ": erasure at %s\n", formatTime(erasure))
		} else {
			fmt.Fprintf(&text, ": kept, because %s\n", reason)
		}
		if t.Renews {
			text.WriteString("  Its subscription still renews. Cancel that in the billing system.\n")
		}
		id.WriteString(now.policy.identifyAnnouncement(t, a.info.Suspended))
	}
	text.WriteString("\nTo stop all erasures: altmail erasure pause\n" +
		"To keep one account: altmail account reopen ADDRESS\n" +
		"To see all that is pending: altmail erasure list\n")
	subject := fmt.Sprintf("Closed accounts and their erasure (accounts: %d)", len(closed))
	return s.NotifyOperator(ctx, "operator "+id.String(), subject, text.String())
}

// announceClosure mails the time of erasure to the user, under the conditions that the operator's
// mail was made with.
func (s *Service) announceClosure(ctx context.Context, now conditions, reported closedAccount) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.Commit.ChangeAccount(ctx, reported.info.ID, func(c *commit.AccountChange) error {
		closure := &c.Terms.Closure
		if closure.By == "" || closure.Notice != reported.terms.Closure.Notice {
			return nil // the operator's mail was not about this close
		}
		op := deriveOp(c.Info.ID.String() + now.policy.identifyAnnouncement(c.Terms, reported.info.Suspended))
		closure.Notice = rand.Text()
		isFirst := closure.Announced.IsZero()
		closure.Announced = s.findWaitStart()
		closure.Incarnation = now.incarnation
		closure.Erasure = now.policy.findErasure(c.Terms, reported.info.Suspended, closure.Announced)
		if isFirst || closure.Promised.IsZero() {
			closure.Promised = findLatest(closure.Promised, closure.Erasure)
		}
		if closure.Concealed {
			return nil // to its user, the account is erased already
		}
		subject, text, err := s.composeClosure(c.Account, c.Terms)
		if err != nil {
			return err
		}
		return s.deliverNotice(ctx, op, c.Account, subject, text+s.explainRenewal(c.Terms), true)
	})
}

// composeClosure returns the user's mail for terms whose close is being announced.
func (s *Service) composeClosure(a *lookup.Account, t lookup.Terms) (subject, text string, err error) {
	zone, err := a.FindTimeZone()
	if err != nil {
		return "", "", err
	}
	address := a.Address()
	var b strings.Builder
	switch t.Closure.By {
	case byNonPayment:
		return s.composeStep(a, t)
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
