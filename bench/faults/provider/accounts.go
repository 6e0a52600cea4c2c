package provider

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// scripts are the users' Sieve scripts, with the folders that they fill.
var scripts = []struct {
	text    string
	folders []string
}{
	{`keep;`, []string{inbox}},
	{`require ["fileinto", "mailbox"]; fileinto :create "Lists";`, []string{"Lists"}},
	{`require ["fileinto", "mailbox"]; fileinto :create "Work"; keep;`, []string{"Work", inbox}},
}

func (r *run) putScript(a *account) error {
	script := pickOne(r, scripts)
	ok, err := r.runUnless(!a.canChange(), script.text, "sieve", "put", a.address, "main", "--activate")
	if ok {
		r.noteStep("into %v", script.folders)
		a.filesInto = script.folders
	}
	return err
}

// changeShare shares the INBOX with another customer, or ends the share.
func (r *run) changeShare(a *account) error {
	guest := r.findAccount(a.sharedTo)
	if guest != nil {
		a.sharedTo = ""
		return r.runCommand("account", "share", a.address, inbox, guest.address, "--rights", "none")
	}
	guest = r.pickOther(a)
	ok, err := r.runUnless(!a.canChange() || a.locked || !guest.canLogIn(), "", "account", "share", a.address, inbox, guest.address, "--rights", "write")
	if ok {
		a.sharedTo = guest.customer
		a.notices++
	}
	return err
}

func (r *run) toggleLock(a *account) error {
	verb := "lock"
	if a.locked {
		verb = "unlock"
	}
	isForbidden := !a.locked && (a.isClosed() || a.isPreserved())
	ok, err := r.runUnless(isForbidden, a.password, "account", verb, a.address, "--password-file", "-")
	if ok {
		a.locked = !a.locked
	}
	return err
}

func (r *run) setUndeleteTime(a *account) error {
	keep := pickOne(r, []time.Duration{0, 3 * day, 10 * day, 45 * day})
	ok, err := r.runUnless(a.isClosed(), "", "account", "set", a.address, "--undelete", formatDays(keep))
	if ok {
		a.keep = keep
	}
	return err
}

func formatDays(d time.Duration) string {
	if d == 0 {
		return "0s"
	}
	return fmt.Sprintf("%dd", d/day)
}

// undeleteMail brings all hidden mail back. The operator first lifts a quota.
func (r *run) undeleteMail(a *account) error {
	if a.quota > 0 {
		err := r.changeQuota(a, 0)
		if err != nil {
			return err
		}
	}
	// No message of the run is a draft or is uploaded twice, so the default must leave none out.
	scope := "--since=1000d"
	if len(a.mail)%4 == 0 {
		scope = "--all"
	}
	ok, err := r.runUnless(a.isClosed(), "", "account", "undelete", a.address, scope)
	if !ok {
		return err
	}
	for i := range a.mail {
		a.mail[i].deleted = time.Time{}
	}
	return r.readMail(a)
}

func (r *run) purgeMail(a *account) error {
	a.dropHidden(r.readClock())
	return r.runCommand("account", "deleted", "purge", a.address)
}

// setQuota lifts a quota, or sets one that the account has nearly reached.
func (r *run) setQuota(a *account) error {
	if a.quota > 0 {
		return r.changeQuota(a, 0)
	}
	return r.changeQuota(a, a.countVisible()+1+r.rng.IntN(3))
}

func (r *run) changeQuota(a *account, messages int) error {
	ok, err := r.runUnless(a.isClosed(), "", "account", "set", a.address, "--quota", "1GiB", "--quota-messages", fmt.Sprint(messages))
	if ok {
		a.quota = messages
		a.hadQuota = a.hadQuota || messages > 0
		a.notices += quotaNotices
	}
	return err
}

func (r *run) renameAccount(a *account) error {
	address := r.makeName("renamed") + "@" + domain
	ok, err := r.runUnless(a.isClosed(), "", "account", "rename", a.address, address)
	if ok {
		a.address = address
	}
	return err
}

// resetPassword gives an account a new password. It may first treat the account as stolen.
func (r *run) resetPassword(a *account) error {
	if a.isOpen() && !a.locked && r.rng.IntN(2) == 0 {
		err := r.runCommand("account", "reset", a.address, "--stolen")
		if err != nil {
			return err
		}
		a.sharedTo = ""
		a.filesInto = []string{inbox}
	}
	password := r.makeName(passwordPrefix)
	args := []string{"account", "passwd", a.address, "--password-file", "-"}
	if a.locked {
		former, err := r.writeFile("former", a.password)
		if err != nil {
			return err
		}
		args = append(args, "--former-file", former)
	}
	ok, err := r.runUnless(a.isClosed(), password, args...)
	if ok {
		a.password = password
	}
	return err
}

func (r *run) suspendAccount(a *account) error {
	a.closedSuspended = false
	a.suspended = true
	return r.runCommand("account", "suspend", a.address)
}

func (r *run) resumeAccount(a *account) error {
	ok, err := r.runUnless(a.isClosed(), "", "account", "resume", a.address)
	if ok {
		a.suspended = false
	}
	return err
}

func (r *run) closeAccount(a *account) error {
	r.model.closeAccount(a, byOperator, r.readClock())
	a.closedSuspended = a.suspended
	a.paidSince = false
	return r.runCommand("account", "close", a.address, "--yes")
}

// reopenAccount undoes a close. An account that non-payment closed begins again with a reminder.
func (r *run) reopenAccount(a *account) error {
	if a.step == stepClosed {
		a.step = stepNone
	}
	a.clearClosure()
	err := r.runCommand("account", "reopen", a.address)
	if err != nil {
		return err
	}
	return r.readMail(a)
}

func (r *run) eraseAccount(a *account) error {
	ok, err := r.runUnless(a.isPreserved(), "", "account", "close", a.address, "--now", "--yes")
	if !ok {
		return err
	}
	a.erased = true
	return r.verifyErased(a)
}

// verifyErased checks that the cluster no longer knows an account.
func (r *run) verifyErased(a *account) error {
	shown, err := r.showAccount(a)
	if err == nil && !shown.isErased() {
		err = fmt.Errorf("the account must be erased, but is %+v", shown)
	}
	return blameAccount(a, err)
}

// listRevived returns a part of the command that ends each password, token and share that is valid
// in the restored model, but was ended in the lost one.
func listRevived(restored, lost *model) []string {
	var commands []string
	if restored.token != lost.token {
		commands = append(commands, "token remove")
	}
	for _, a := range restored.listLiving() {
		later := lost.findAccount(a.customer)
		if later != nil && later.password != a.password {
			commands = append(commands, "account reset")
		}
		if later != nil && restored.findAccount(a.sharedTo) != nil && later.sharedTo != a.sharedTo {
			commands = append(commands, "account share")
		}
	}
	return commands
}

// verifyWarnings checks that the output of a restore names each of the commands.
func verifyWarnings(output string, commands []string) error {
	missing := slices.DeleteFunc(commands, func(command string) bool { return strings.Contains(output, command) })
	if len(missing) > 0 {
		return fmt.Errorf("the restore revives access, but does not name %q:\n%s", missing, output)
	}
	return nil
}
