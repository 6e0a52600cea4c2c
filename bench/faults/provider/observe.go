package provider

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/mail"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/client"
)

// slack is how far a time in the model may be from the cluster's time of the same event.
const slack = 3 * time.Minute

// shownAccount is the API's description of an account.
type shownAccount struct {
	Status           string
	Group            int
	Addresses        []string
	PaidUntil        string
	Step             string
	NextStep         string
	NextStepAt       time.Time
	Obstacle         string
	ClosedBy         string
	Locked           bool
	Plan             string
	Customer         string
	Renews           bool
	PaymentReference string
	UsedMessages     int `json:",string"`
	DeletedMessages  int `json:",string"`
}

func (s shownAccount) isErased() bool {
	return s.Status == "" || s.Status == "closing" || (s.Status == "closed" && s.ClosedBy == "")
}

func (r *run) showAccount(a *account) (shownAccount, error) {
	var shown shownAccount
	status, answer, err := r.callAPI("ShowAccount", fields{"address": a.address})
	switch {
	case err != nil || status == http.StatusNotFound:
		return shown, err
	case status != http.StatusOK:
		return shown, fmt.Errorf("ShowAccount gets %d: %s", status, answer)
	}
	return shown, json.Unmarshal(answer, &shown)
}

// findCustomer checks that the account table of the step's node agrees with an account's stored records.
func (r *run) findCustomer(a *account) error {
	// An automatic step may come between the two calls.
	return r.awaitSuccess("the customer's list", func() error {
		shown, err := r.showAccount(a)
		if err != nil || shown.isErased() || shown.Customer == "" {
			return err
		}
		status, answer, err := r.callAPI("ListAccounts", fields{"customer": shown.Customer, "brief": true})
		if err != nil {
			return err
		}
		var list struct{ Accounts []shownAccount }
		err = json.Unmarshal(answer, &list)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(list.Accounts, shown.hasSameProfile) {
			return fmt.Errorf("ListAccounts gets %d: %s; want %+v", status, answer, shown)
		}
		return nil
	})
}

func (s shownAccount) hasSameProfile(other shownAccount) bool {
	hasSameTerms := s.Plan == other.Plan && s.PaidUntil == other.PaidUntil && s.Step == other.Step && s.ClosedBy == other.ClosedBy
	return hasSameTerms && s.Status == other.Status && slices.Equal(s.Addresses, other.Addresses)
}

// observeAccounts waits until the cluster has taken the automatic steps that are due, checks that
// each was allowed, and compares the accounts with the model. It also brings the step's node up to date.
func (r *run) observeAccounts() error {
	for _, a := range slices.Concat(r.listLiving(), r.listPending()) {
		a.updatePlan(r.readClock())
		a.dropHidden(r.readClock().Add(-a.keep))
		err := r.awaitSuccess("the account to settle", func() error { return r.observeAccount(a) })
		if err != nil {
			return blameAccount(a, err)
		}
	}
	return r.observePreserved()
}

// observeAccount returns a finalError for a broken rule, and another error if it is too early to say.
func (r *run) observeAccount(a *account) error {
	shown, err := r.showAccount(a)
	if err != nil {
		return finalError{err}
	}
	err = r.followAccount(a, shown)
	if err != nil {
		return finalError{err}
	}
	if a.erased {
		return nil
	}
	// The sweep begins a plan whose day has come.
	if shown.Plan != a.plan.name {
		return fmt.Errorf("it has the plan %q, but has paid for %q", shown.Plan, a.plan.name)
	}
	// If the cluster means to take a step despite Stripe's silence, the run waits for that and fails.
	awaitsStripe := r.isHeldBySilence(a) && strings.Contains(shown.Obstacle, "Stripe")
	isHeld := r.paused || awaitsStripe || (a.suspended && !a.closedSuspended)
	if !isHeld && !shown.NextStepAt.IsZero() && shown.NextStepAt.Before(r.readClock().Add(slack)) {
		return fmt.Errorf("the step %s is due since %s", shown.NextStep, shown.NextStepAt)
	}
	if strings.Contains(shown.Obstacle, "not announced") {
		return errors.New("its erasure is not announced")
	}
	// A closed account cannot read its mail, but the counts show a loss.
	hidden := a.countMail(func(m message) bool { return m.isHidden() && !m.unsure })
	if shown.UsedMessages < a.countVisible() || shown.DeletedMessages < hidden {
		return fmt.Errorf("it has %d messages and %d hidden ones, but must have %d and %d", shown.UsedMessages, shown.DeletedMessages, a.countVisible(), hidden)
	}
	return nil
}

// followAccount applies an automatic step to the model, and compares the rest.
func (r *run) followAccount(a *account, shown shownAccount) error {
	if shown.isErased() {
		r.noteEvent(a, "is erased")
		err := r.checkErasure(a)
		if err != nil {
			return fmt.Errorf("the account was erased, but %w", err)
		}
		a.erased = true
		a.concealed = a.isPreserved()
		if a.concealed {
			r.noteEvent(a, "only looks erased")
		}
		return nil
	}
	if shown.PaidUntil != formatDate(a.paidUntil) {
		return fmt.Errorf("the last paid day is %s, but %s was acknowledged", shown.PaidUntil, formatDate(a.paidUntil))
	}
	if shown.Renews != a.renews {
		return fmt.Errorf("the account is %+v, but must have renews %t", shown, a.renews)
	}
	step := unpaidStep(slices.Index(stepNames, shown.Step))
	if step != a.step {
		r.noteEvent(a, "enters the step "+shown.Step)
		err := r.checkStep(a, step)
		if err != nil {
			return fmt.Errorf("the account went from the step %q to %q, but %w", stepNames[a.step], shown.Step, err)
		}
		r.enterStep(a, step, r.readClock())
		err = r.awaitNotice(a)
		if err != nil {
			return err
		}
	}
	if shown.Status == "pending" {
		shown.ClosedBy = bySignUp
	}
	if shown.ClosedBy != a.closedBy || shown.Locked != a.locked || shown.Addresses[0] != a.address {
		return fmt.Errorf("the account is %+v, but must have closed by %q and locked %t", shown, a.closedBy, a.locked)
	}
	return nil
}

// findOffset returns the time of an account's step after the end of the paid time, by today's settings.
func (m *model) findOffset(a *account, step unpaidStep) time.Duration {
	if step == stepReminder && a.renews {
		return renewalGrace
	}
	if step == stepReminder {
		return -m.settings["remind_before"]
	}
	return m.settings[map[unpaidStep]string{stepReadOnly: "read_only_after", stepDeferred: "defer_after", stepClosed: "close_after"}[step]]
}

// checkStep returns the reason why an account must not take a step of non-payment by itself now.
func (r *run) checkStep(a *account, step unpaidStep) error {
	now := r.readClock().Add(slack)
	offset := r.findOffset(a, step)
	switch {
	case step != a.step+1:
		return errors.New("that is not the next step")
	case r.isHeldBySilence(a):
		return errors.New("events of Stripe are missing")
	case r.paused:
		return errors.New("automatic steps are paused")
	case a.suspended || a.isClosed():
		return errors.New("it is suspended or closed")
	case offset == 0:
		return errors.New("that step is turned off")
	case now.Before(a.paidUntil.Add(day + offset)):
		return errors.New("that step is not due")
	case a.step != stepNone && now.Before(a.stepSince.Add(offset-r.findOffset(a, a.step))):
		return fmt.Errorf("the user has not had the whole interval since %s", a.stepSince)
	}
	return nil
}

// checkErasure returns the reason why an account must not be erased automatically now.
func (r *run) checkErasure(a *account) error {
	now := r.readClock().Add(slack)
	undoClose := r.settings["undo_close"]
	closeAfter := r.settings["close_after"]
	switch {
	case !a.isClosed():
		return errors.New("it was not closed")
	case r.isHeldBySilence(a):
		return errors.New("events of Stripe are missing")
	case r.paused:
		return errors.New("erasure is paused")
	case a.suspended && !a.closedSuspended:
		return errors.New("it is suspended")
	case a.paidSince:
		return errors.New("it was paid for after the close")
	case now.Before(a.announced):
		return fmt.Errorf("the erasure was announced for %s", a.announced)
	case a.closedBy == bySignUp:
		return nil
	case undoClose == 0 || now.Before(a.closedAt.Add(undoClose)):
		return fmt.Errorf("undo_close is %s, and counts from %s", formatDays(undoClose), a.closedAt)
	case a.closedBy == byNonPayment && (closeAfter == 0 || now.Before(a.paidUntil.Add(day+closeAfter+undoClose))):
		return fmt.Errorf("close_after is %s", formatDays(closeAfter))
	}
	return nil
}

// otherNotices are the subjects of the notices that announce no step of non-payment.
var otherNotices = []string{
	"Your mail account is ready: welcome",
	"Your mail account: new access was added", nearlyFullNotice, fullNotice, expiryNotice,
	importedNotice, importPausedNotice, importFailedNotice, surplusNotice,
}

// awaitNotice waits for the mail that announces an account's step, unless the user cannot log in.
func (r *run) awaitNotice(a *account) error {
	if !a.canLogIn() {
		return nil
	}
	return r.awaitSuccess("the notice of the step "+stepNames[a.step], func() error {
		return r.useIMAP(a, func(c *client.IMAP) error {
			all, err := r.fetchFolder(c, inbox, headerSection)
			if err != nil {
				return err
			}
			for _, item := range all {
				date, err := mail.ParseDate(client.Header(item.Data, "Date"))
				if err != nil {
					return err
				}
				subject := client.Header(item.Data, "Subject")
				if isNotice(subject) && !slices.Contains(otherNotices, subject) && date.After(a.stepSince.Add(-slack)) {
					return nil
				}
			}
			return errors.New("the INBOX has no new notice")
		})
	})
}
