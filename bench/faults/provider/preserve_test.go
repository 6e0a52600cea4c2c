//go:build e2e

package provider

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab/customer"
	"altmail.se/altmail/cluster/testkit"
)

// A preserved user expunges, purges and closes the account, and the export still has all mail. After
// the date the account is erased, and neither the bucket nor a disk has its mail.
func TestLawfulRequest(t *testing.T) {
	t.Parallel()
	o := Options{Bin: buildProgram(t), Dir: t.TempDir(), Seed: *seed, Progress: io.Discard}
	if *trace {
		o.Progress = t.Output()
	}
	err := playScript(t.Context(), o, nil, func(r *run) error {
		r.beginStep(1, "lawful request")
		err := r.playAction(action{play: (*run).resistOrder})
		if err != nil {
			return err
		}
		r.beginStep(2, "end")
		return r.verifyEnd()
	})
	testkit.NoError(t, err)
}

// resistOrder preserves an account whose user then destroys all that the user can.
func (r *run) resistOrder(a *account) error {
	const messages = 3
	a.keep = 3 * day
	a.preservedUntil = r.pickDate(20)
	err := r.runCommand("account", "set", a.address, "--undelete", formatDays(a.keep))
	if err != nil {
		return err
	}
	err = r.runCommand("account", "preserve", a.address,
		"--until", a.preservedUntil.Format(time.DateOnly), "--reason", "an order")
	if err != nil {
		return err
	}
	for range messages {
		err = r.deliverMail(a)
		if err != nil {
			return err
		}
		err = r.expungeMail(a)
		if err != nil {
			return err
		}
	}
	err = r.purgeAndCloseOnPage(a)
	if err != nil {
		return err
	}
	for _, step := range []func() error{r.observeAccounts, func() error { return r.passDays(8) }, r.observeAccounts} {
		err = step()
		if err != nil {
			return err
		}
	}
	if !a.concealed {
		return errors.New("the account does not look erased")
	}
	if len(a.kept) == 0 {
		return errors.New("no delivery was acknowledged")
	}
	return r.verifyPreserved(a)
}

// purgeAndCloseOnPage purges the deleted mail and closes the account, as its user.
func (r *run) purgeAndCloseOnPage(a *account) error {
	var browser customer.Browser
	for _, path := range []string{"login", "undelete/purge", "data/close"} {
		_, err := browser.Open(r.ctx, r.node.Web, path, "address", a.address, "password", a.password)
		if err != nil {
			return fmt.Errorf("post %s: %w", path, err)
		}
	}
	a.dropHidden(r.readClock())
	r.model.closeAccount(a, "user", r.readClock())
	return nil
}
