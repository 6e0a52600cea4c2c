package provider

import (
	"errors"
	"fmt"
	"slices"

	"altmail.se/altmail/bench/lab/client"
)

// The subjects of the notices about quotas and expiry.
const (
	nearlyFullNotice = "Your mail account is nearly full"
	fullNotice       = "Your mail account is full"
	expiryNotice     = "Your mail account empties Trash by itself"
)

// quotaNotices is the most notices that the model expects from one quota.
const quotaNotices = 4

// countSubject returns how many messages of a folder have a subject.
func (r *run) countSubject(a *account, folder, subject string) (int, error) {
	var n int
	err := r.retryTemporary("the list of "+folder, func() error {
		n = 0
		return r.useIMAP(a, func(c *client.IMAP) error {
			all, err := r.fetchFolder(c, folder, headerSection)
			for _, item := range all {
				if client.Header(item.Data, "Subject") == subject {
					n++
				}
			}
			return err
		})
	})
	return n, err
}

// awaitSubject waits until a folder has a given number of messages with a subject.
func (r *run) awaitSubject(a *account, folder, subject string, want int) error {
	return r.awaitSuccess(fmt.Sprintf("%d of %q in %s", want, subject, folder), func() error {
		n, err := r.countSubject(a, folder, subject)
		if err != nil {
			return finalError{err}
		}
		if n != want {
			return fmt.Errorf("there are %d", n)
		}
		return nil
	})
}

// fillAccount lowers an account's quota to its use, and sends it mail through each node. The user
// must get one notice, and must still be able to delete.
func (r *run) fillAccount(a *account) error {
	if !a.hasMail() {
		return nil
	}
	// After an earlier quota, the notice may have been given already.
	isFirst := !a.hadQuota
	err := r.changeQuota(a, a.countVisible())
	if err != nil {
		return err
	}
	for _, n := range r.listRunning() {
		err = r.deliverThrough(n, a)
		if err != nil {
			return err
		}
	}
	if isFirst {
		err = r.awaitSubject(a, inbox, fullNotice, 1)
		if err != nil {
			return err
		}
	}
	return r.deleteByCopy(a)
}

// deleteByCopy deletes a message as a client without MOVE does: it copies the message to Trash, and
// expunges it. That works in a full account too, and in a read-only one.
func (r *run) deleteByCopy(a *account) error {
	return r.useMessage(a, func(c *client.IMAP, m message, uid string) error {
		if m.folder == trash {
			return nil
		}
		_, answer := c.Copy(false, uid, trash)
		o, err := r.judgeCopyToTrash(a, m, answer)
		a.addMessage(m.name, trash, o)
		if err != nil || o != done {
			return err
		}
		return r.expungeSelected(c, a, m, uid)
	})
}

// judgeCopyToTrash is judgeAnswer for a copy to Trash. That may be refused only for a message with
// several copies, in an account that uses twice its quota.
func (r *run) judgeCopyToTrash(a *account, m message, answer error) (outcome, error) {
	reply, ok := errors.AsType[*client.ReplyError](answer)
	if !ok || reply.Code != "OVERQUOTA" {
		return r.judgeAnswer(answer, "")
	}
	shown, err := r.showAccount(a)
	if err != nil {
		return refused, err
	}
	copies := a.countMail(func(other message) bool { return other.name == m.name })
	if a.quota == 0 || shown.UsedMessages < 2*a.quota || copies < 2 {
		return refused, fmt.Errorf("%d messages with a quota of %d: %w", shown.UsedMessages, a.quota, answer)
	}
	r.noteStep("the allowance is used up")
	return refused, nil
}

// expireTrash adds a message and deletes one, and lets Trash empty itself. The user must get a notice, and the
// messages must be hidden as if the user had expunged them.
func (r *run) expireTrash(a *account) error {
	err := r.appendMail(a)
	if err != nil {
		return err
	}
	err = r.deleteByCopy(a)
	if err != nil {
		return err
	}
	inTrash := a.countMail(func(m message) bool { return m.isIn(trash) && !m.unsure })
	if inTrash == 0 || r.paused || !a.canChange() {
		return nil
	}
	notices, err := r.countSubject(a, inbox, expiryNotice)
	if err != nil {
		return err
	}
	a.notices++
	err = r.runCommand("account", "set", a.address, "--expire-trash", "1s")
	if err != nil {
		return err
	}
	err = r.awaitEmptyTrash(a)
	if err != nil {
		return err
	}
	err = r.runCommand("account", "set", a.address, "--expire-trash", "0")
	if err != nil {
		return err
	}
	err = r.awaitSubject(a, inbox, expiryNotice, notices+1)
	if err != nil {
		return err
	}
	return r.readMail(a)
}

// awaitEmptyTrash waits until expiry has expunged all messages of Trash, and records that.
func (r *run) awaitEmptyTrash(a *account) error {
	for _, m := range slices.Clone(a.mail) {
		if !m.isIn(trash) {
			continue
		}
		err := r.awaitSubject(a, trash, m.name, 0)
		if err != nil {
			return err
		}
		a.expungeMessage(m.name, trash, done, r.readClock())
		if m.unsure { // it may never have been there
			a.doubtHidden(m.name)
		}
	}
	return nil
}
