package provider

import (
	"fmt"

	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

// silentLeaps add up to the 70 days for which the webhook fails. After the first, each renewal is overdue.
// Each of the others would allow a step of non-payment.
var silentLeaps = []int{periodDays + 4, 18, 18}

// isHeldBySilence reports whether missing events keep an account from all automatic steps.
func (r *run) isHeldBySilence(a *account) bool {
	dependsOnPayment := a.isOpen() || a.closedBy == byNonPayment || a.closedBy == bySignUp
	return dependsOnPayment && (r.webhookBroken || a.awaitsRenewal(r.readClock()))
}

// breakWebhook gives the cluster a wrong secret for 70 days, while Stripe goes on charging. The operator
// must be warned, nobody may be reminded or restricted, and an import must make all dates right.
func (r *run) breakWebhook(a *account) error {
	err := r.prepareSubscribers(a)
	if err != nil {
		return err
	}
	subscriptions := map[*account]*subscription{}
	for _, b := range r.listLiving() {
		subscriptions[b] = r.findSubscription(b)
	}
	err = r.setWebhookSecret("whsec_of_another_endpoint")
	if err != nil {
		return err
	}
	r.webhookBroken = true
	for _, days := range silentLeaps {
		err = r.passSilentDays(days)
		if err != nil {
			return err
		}
	}
	for _, use := range []func(*account) error{r.deliverMail, r.appendMail} {
		err = use(a)
		if err != nil {
			return blameAccount(a, err)
		}
	}
	err = r.setWebhookSecret(webhookSecret)
	if err != nil {
		return err
	}
	r.webhookBroken = false
	return r.catchUp(subscriptions)
}

// prepareSubscribers makes subscribers of two accounts. Nothing but its renewals keeps the given one from
// the steps of non-payment.
func (r *run) prepareSubscribers(a *account) error {
	r.noteStep("%s", a.customer)
	err := r.reviveAccount(a, r.pickDate(10))
	if err != nil {
		return err
	}
	for _, b := range []*account{a, pickOne(r, r.listOthers(a))} {
		err = r.paySubscription(b)
		if err != nil {
			return blameAccount(b, err)
		}
	}
	err = r.resumeErasure(nil)
	if err != nil {
		return err
	}
	return r.observeAccounts()
}

// passSilentDays passes time during which the webhook refuses Stripe's events.
func (r *run) passSilentDays(days int) error {
	err := r.moveClocks(days)
	if err != nil {
		return err
	}
	for _, a := range r.listLiving() {
		r.endPeriods(a)
		for _, e := range r.listMissing(a) {
			err = r.verifyRefused(e, "400")
			if err != nil {
				return err
			}
		}
	}
	err = r.awaitSilence(true)
	if err != nil {
		return err
	}
	return r.observeAccounts()
}

// awaitSilence waits until the cluster warns of Stripe's silence and holds all steps, or does neither.
func (r *run) awaitSilence(want bool) error {
	err := r.awaitCondition("renewals_overdue", want)
	if err != nil {
		return err
	}
	return r.awaitSuccess("the sweep to follow the overdue renewals", func() error {
		status, err := r.showBilling()
		if err == nil && status.StepsHeld != want {
			return fmt.Errorf("steps_held is %t", status.StepsHeld)
		}
		return err
	})
}

// catchUp imports the missed events and the list of subscriptions, in either order and twice. The first
// import must make all dates right, and the others must change nothing.
func (r *run) catchUp(subscriptions map[*account]*subscription) error {
	var events, listed [][]byte
	for _, a := range r.listLiving() {
		a.stepSince = r.readClock() // each step is announced again, and gets its whole time
		a.notices++
		s := subscriptions[a]
		if s == nil {
			continue
		}
		events = append(events, r.exportMissing(a)...)
		listed = append(listed, s.exportState())
		r.applyMissing(a)
		if s.status == active {
			a.settlePayments() // the list has merged their periods
		}
	}
	exports := [][][]byte{events, listed, events, listed}
	if r.rng.IntN(2) == 0 {
		r.noteStep("the list of subscriptions comes first")
		exports = [][][]byte{listed, listed, events, events}
	}
	for _, objects := range exports {
		err := r.importObjects(objects)
		if err != nil {
			return err
		}
		err = r.awaitSilence(false)
		if err != nil {
			return err
		}
		err = r.observeAccounts()
		if err != nil {
			return err
		}
	}
	return nil
}

// exportState returns the subscription as Stripe lists it.
func (s *subscription) exportState() []byte {
	current := stripetest.Invoice{Price: s.invoice.plan.formatPrice(), End: s.invoice.last}
	if s.status == pastDue {
		current.End = current.End.Add(periodDays * day)
	}
	current.Start = current.End.Add(-periodDays * day)
	return s.ListSubscription(s.status, s.endsWithPeriod, current)
}
