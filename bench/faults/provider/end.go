package provider

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// lifetimeDays is the paid time of a customer who outlasts the run.
const lifetimeDays = 5000

// verifyEnd ends all faults, lets every unpaid or closed account run out, and checks what remains.
func (r *run) verifyEnd() error {
	steps := []func() error{
		r.startAll, r.observeAccounts, r.verifyAllMail, r.endSubscriptions, r.keepOneCustomer, r.awaitErasures,
		r.verifySurvivors, r.verifyDomains, r.awaitHealthy, r.verifyBucket, r.verifyDisks,
	}
	for _, step := range steps {
		err := step()
		if err != nil {
			return err
		}
	}
	if r.unknowns > 5+r.operations/4 {
		return fmt.Errorf("%d of %d operations had an unknown outcome", r.unknowns, r.operations)
	}
	return r.drillBackup(nil)
}

func (r *run) verifyAllMail() error {
	for _, a := range r.listLiving() {
		err := r.readMail(a)
		if err != nil {
			return err
		}
	}
	return r.verifyAllPreserved(nil)
}

func (r *run) endSubscriptions() error {
	for _, a := range r.listLiving() {
		err := r.endSubscription(a)
		if err != nil {
			return blameAccount(a, err)
		}
	}
	return nil
}

// keepOneCustomer lets the oldest customer pay for good, and get all hidden mail back.
func (r *run) keepOneCustomer() error {
	living := r.listLiving()
	if len(living) == 0 {
		return nil
	}
	err := r.reviveAccount(living[0], r.pickDate(lifetimeDays))
	if err != nil {
		return err
	}
	return blameAccount(living[0], r.undeleteMail(living[0]))
}

// reviveAccount ends all that keeps a user out, and sets the last paid day.
func (r *run) reviveAccount(a *account, paidUntil time.Time) error {
	err := r.setPaidUntil(a, paidUntil)
	if err != nil {
		return blameAccount(a, err)
	}
	err = r.reopenAccount(a)
	if err != nil {
		return blameAccount(a, err)
	}
	return blameAccount(a, r.resumeAccount(a))
}

// awaitErasures passes time under the default settings, until only the customers remain who have
// paid or are suspended.
func (r *run) awaitErasures() error {
	for _, key := range []string{"close_after", "undo_close"} {
		err := r.setSetting(key, defaultSettings[key])
		if err != nil {
			return err
		}
		err = r.observeAccounts()
		if err != nil {
			return err
		}
	}
	err := r.resumeErasure(nil)
	if err != nil {
		return err
	}
	err = r.observeAccounts()
	if err != nil {
		return err
	}
	// The first leap ends every paid time. Each further one is longer than any interval.
	first := 400
	for _, a := range r.listLiving() {
		if left := r.countDaysUntil(a.paidUntil); left < lifetimeDays {
			first = max(first, left+1)
		}
	}
	for _, days := range []int{first, 50, 50, 50, 50, 50, 50} {
		err = r.passDays(days)
		if err != nil || r.findDoomed() == nil {
			return err
		}
	}
	return blameAccount(r.findDoomed(), errors.New("the account is unpaid or closed, but is never erased"))
}

// findDoomed returns an account that is yet to be erased, or nil.
func (r *run) findDoomed() *account {
	for _, a := range r.accounts {
		if a.concealed {
			return a
		}
	}
	for _, a := range slices.Concat(r.listLiving(), r.listPending()) {
		isKept := a.paidSince || (a.suspended && !a.closedSuspended)
		if !isKept && (a.isClosed() || a.paidUntil.Before(r.readClock())) {
			return a
		}
	}
	return nil
}

// verifySurvivors checks that erased accounts and expired mail are gone, and that all else is there.
func (r *run) verifySurvivors() error {
	for _, a := range r.accounts {
		if a.erased {
			err := r.verifyErased(a)
			if err != nil {
				return err
			}
			continue
		}
		err := r.reviveAccount(a, r.pickDate(lifetimeDays))
		if err != nil {
			return err
		}
		err = r.undeleteMail(a)
		if err != nil {
			return blameAccount(a, err)
		}
	}
	return nil
}

// countBodies returns how many bodies the accounts need at most. Copies of a message share one within
// a mail group. A forwarded copy has further header fields, and so a body of its own.
func (r *run) countBodies() (int, error) {
	postmaster, err := r.showAccount(&account{address: r.cluster.Account.Address})
	if err != nil {
		return 0, err
	}
	unshared := postmaster.UsedMessages
	type body struct {
		group int
		name  string
	}
	bodies := map[body]bool{}
	for _, a := range r.listLiving() {
		shown, err := r.showAccount(a)
		if err != nil {
			return 0, err
		}
		subjects, err := r.listSubjects(a)
		if err != nil {
			return 0, err
		}
		for _, subject := range subjects {
			if isNotice(subject) || slices.Contains(r.forwarded, subject) {
				unshared++
			} else {
				bodies[body{shown.Group, subject}] = true
			}
		}
	}
	return unshared + len(bodies), nil
}

// verifyBucket waits until the cluster and its folder in the bucket hold no body of deleted mail.
func (r *run) verifyBucket() error {
	err := r.awaitOffloading(nil)
	if err != nil {
		return err
	}
	needed, err := r.countBodies()
	if err != nil {
		return err
	}
	return r.awaitSuccess("deleted mail to leave the bucket", func() error {
		status, err := r.cluster.ReadBucketStatus(r.ctx, r.node)
		if err != nil {
			return err
		}
		objects, err := r.store.ListBodies(r.ctx, status.Prefix)
		if err != nil {
			return err
		}
		if len(objects) == status.Offloaded && len(status.Missing) == 0 && status.Offloaded+status.Local <= needed {
			return nil
		}
		return fmt.Errorf("the accounts need %d bodies, the bucket has %d, and the status is %+v", needed, len(objects), status)
	})
}

// verifyDisks checks that each node is consistent, equals the others, and has erased deleted data.
func (r *run) verifyDisks() error {
	for _, r.node = range r.cluster.Nodes {
		_, err := r.pipeCommand("", "check", "--bodies")
		if err != nil {
			return err
		}
		err = r.awaitSuccess("check --erased at "+r.node.Name, func() error {
			_, err := r.pipeCommand("", "check", "--erased")
			return err
		})
		if err != nil {
			return err
		}
	}
	return r.cluster.Compare(r.ctx, r.node)
}
