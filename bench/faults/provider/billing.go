package provider

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"
)

// defaultSettings has the default of each setting that a run changes.
var defaultSettings = map[string]time.Duration{
	"remind_before": 7 * day, "read_only_after": 14 * day, "defer_after": 30 * day, "close_after": 60 * day, "undo_close": 7 * day,
}

// fields are the fields of a call.
type fields map[string]any

func newWebClient() *http.Client {
	// The nodes' certificates are self-signed, and the connections are on loopback.
	return &http.Client{
		Timeout:   patience,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
	}
}

// callAPI calls the API as the billing system, until the answer is not a temporary error.
func (r *run) callAPI(call string, f fields) (status int, answer []byte, err error) {
	body, err := json.Marshal(f)
	if err != nil {
		return 0, nil, err
	}
	err = r.awaitSuccess(call, func() error {
		url := "https://" + r.node.Web + "/altmail.admin.v1.Admin/" + call
		request, err := http.NewRequestWithContext(r.ctx, http.MethodPost, url, bytes.NewReader(body))
		if err != nil {
			return finalError{err}
		}
		request.Header = http.Header{"Authorization": {"Bearer " + r.token}, "Content-Type": {"application/json"}}
		response, err := r.web.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		status = response.StatusCode
		answer, err = io.ReadAll(response.Body)
		if status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout {
			return errors.New(string(answer))
		}
		return err
	})
	return status, answer, err
}

// requireCall makes a call that must succeed.
func (r *run) requireCall(call string, f fields) error {
	status, answer, err := r.callAPI(call, f)
	if err == nil && status != http.StatusOK {
		return fmt.Errorf("%s gets %d: %s", call, status, answer)
	}
	return err
}

// pickDate returns a day that is one of the given numbers of days from today.
func (r *run) pickDate(days ...int) time.Time {
	return r.readClock().Truncate(day).AddDate(0, 0, pickOne(r, days))
}

func (r *run) countDaysUntil(date time.Time) int {
	return int(date.Sub(r.readClock().Truncate(day)) / day)
}

func describeSignUp(a *account, paidUntil time.Time) fields {
	return fields{
		"address": a.address, "customer": a.customer, "password": []byte(a.password),
		"plan": a.plan.name, "paid_until": paidUntil.Format(time.DateOnly),
	}
}

// signUp adds a customer. Most have an undelete time.
func (r *run) signUp() error {
	name := r.makeName("c")
	a := &account{
		customer:  name,
		address:   name + "@" + domain,
		password:  r.makeName(passwordPrefix),
		plan:      pickOne(r, plans),
		keep:      pickOne(r, []time.Duration{0, 3 * day, 10 * day, 45 * day}),
		filesInto: []string{inbox},
	}
	r.correctDate(a, r.pickDate(3, 30, 365), r.readClock())
	r.accounts = append(r.accounts, a)
	r.noteEvent(a, fmt.Sprintf("signs up, paid until %s, undelete time %s", a.paidUntil.Format(time.DateOnly), formatDays(a.keep)))
	err := r.requireCall("AddAccount", describeSignUp(a, a.paidUntil))
	if err != nil {
		return err
	}
	_, err = r.pipeCommand("", "account", "set", a.address, "--undelete", formatDays(a.keep))
	if err != nil {
		return err
	}
	return r.observeAccounts()
}

// repeatSignUp subscribes an existing customer again. The call must record the new date, or fail.
func (r *run) repeatSignUp(a *account) error {
	paidUntil := r.pickDate(30, 365)
	status, answer, err := r.callAPI("AddAccount", describeSignUp(a, paidUntil))
	if err != nil {
		return err
	}
	r.noteStep("paid until %s: %d", paidUntil.Format(time.DateOnly), status)
	switch status {
	case http.StatusOK:
		r.correctDate(a, paidUntil, r.readClock())
	case http.StatusConflict:
	default:
		return fmt.Errorf("AddAccount gets %d: %s", status, answer)
	}
	return nil
}

// recordPayment lets the billing system report a payment, which may be an old one. A subscriber pays at Stripe.
func (r *run) recordPayment(a *account) error {
	if r.findSubscription(a) != nil {
		return r.paySubscription(a)
	}
	paidUntil := r.pickDate(-20, 10, 30, 90)
	r.noteStep("until %s", paidUntil.Format(time.DateOnly))
	if paidUntil.After(a.paidUntil) {
		r.correctDate(a, paidUntil, r.readClock())
	}
	return r.requireCall("SetTerms", fields{"address": a.address, "paid_until": paidUntil.Format(time.DateOnly), "only_later": true})
}

// stopPaying lets the operator set a last paid day that has passed or is near.
func (r *run) stopPaying(a *account) error {
	return r.setPaidUntil(a, r.pickDate(-70, -20, 2))
}

// setPaidUntil lets the operator end an account's subscription and set its date.
func (r *run) setPaidUntil(a *account, paidUntil time.Time) error {
	err := r.endSubscription(a)
	if err != nil {
		return err
	}
	r.correctDate(a, paidUntil, r.readClock())
	return r.runCommand("account", "set", a.address, "--paid-until", paidUntil.Format(time.DateOnly))
}

// setStep lets the operator put a customer who has not paid for long into a step.
func (r *run) setStep(a *account) error {
	err := r.endSubscription(a)
	if err != nil {
		return err
	}
	paidUntil := r.pickDate(-70, -20)
	step := pickOne(r, []unpaidStep{stepReadOnly, stepReadOnly, stepDeferred, stepDeferred, stepClosed})
	r.correctDate(a, paidUntil, r.readClock())
	r.enterStep(a, step, r.readClock())
	return r.runCommand("account", "set", a.address, "--paid-until", paidUntil.Format(time.DateOnly), "--step", stepNames[step])
}

// fetchInStep lets a customer use POP3 right after setStep. Few accounts stay long in a step, so the
// two actions would rarely meet.
func (r *run) fetchInStep(a *account) error {
	err := r.setStep(a)
	if err != nil {
		return err
	}
	err = r.observeAccounts()
	if err != nil {
		return err
	}
	return r.fetchByPOP3(a)
}

// replaceToken revokes the billing system's token and gives it a new one.
func (r *run) replaceToken(*account) error {
	err := r.runCommand("token", "remove", "billing")
	if err != nil {
		return err
	}
	status, _, err := r.callAPI("ListPlans", fields{})
	if err != nil {
		return err
	}
	if status != http.StatusUnauthorized {
		return fmt.Errorf("a revoked token gets %d", status)
	}
	return r.addToken()
}

func (r *run) addToken() (err error) {
	r.token, err = r.pipeCommand("", "token", "add", "billing", "--scope", "read,accounts")
	return err
}

func (r *run) changeSetting(*account) error {
	if r.rng.IntN(2) == 0 {
		return r.setSetting("undo_close", pickOne(r, []time.Duration{0, 2 * day, 7 * day, 40 * day}))
	}
	return r.setSetting("close_after", pickOne(r, []time.Duration{0, 35 * day, 60 * day, 150 * day}))
}

func (r *run) setSetting(key string, value time.Duration) error {
	r.settings[key] = value
	return r.runCommand("config", "set", "accounts."+key, formatDays(value))
}

func (r *run) pauseErasure(*account) error {
	r.paused = true
	return r.runCommand("erasure", "pause")
}

func (r *run) resumeErasure(*account) error {
	r.paused = false
	return r.runCommand("erasure", "resume", "--yes")
}

func (r *run) passSomeTime(*account) error {
	return r.passDays(pickOne(r, []int{1, 4, 8, 17, 31}))
}

// passDays passes time. It stops on each day on which Stripe has something to report.
func (r *run) passDays(days int) error {
	for days > 0 {
		leap := r.countDaysToRenewal(days)
		days -= leap
		err := r.moveClocks(leap)
		if err != nil {
			return err
		}
		err = r.observeAccounts()
		if err != nil {
			return err
		}
		err = r.renewSubscriptions()
		if err != nil {
			return err
		}
	}
	return nil
}

// moveClocks moves all clocks ahead. The further minutes keep them away from every deadline. In a long run
// those add up, so the hours around midnight are skipped.
func (r *run) moveClocks(days int) error {
	r.noteStep("%d days pass", days)
	r.offset += time.Duration(days)*day + 2*slack
	if r.readClock().Hour() >= 22 {
		r.offset += 3 * time.Hour
	}
	return r.setClocks()
}
