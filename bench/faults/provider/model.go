package provider

import (
	"maps"
	"slices"
	"time"
)

const day = 24 * time.Hour

// model is what the cluster must hold. A restore replaces it with an earlier copy.
type model struct {
	accounts  []*account
	strangers []*account               // they have signed up on the page, and have never paid
	settings  map[string]time.Duration // of the table accounts, by key
	members   []string                 // the customers of groupAddress, also erased ones
	token     string                   // the billing system's secret
	paused    bool                     // no automatic step is taken
}

// unpaidStep is a step of non-payment.
type unpaidStep int

const (
	stepNone unpaidStep = iota
	stepReminder
	stepReadOnly
	stepDeferred
	stepClosed
)

// stepNames are the names of the steps in commands and in the API.
var stepNames = []string{"", "reminder", "read-only", "deferred", "closed"}

// The values of account.closedBy.
const (
	byOperator   = "operator"
	byNonPayment = "non-payment"
	bySignUp     = "sign-up"
)

// account is one customer.
type account struct {
	customer  string // the billing system's reference, which never changes
	address   string
	password  string
	suspended bool
	locked    bool
	optedOut  bool // of training the spam filter
	erased    bool
	quota     int           // in messages; 0 is no limit
	keep      time.Duration // the undelete time
	hadQuota  bool
	notices   int      // at most so many have come so far, beside those about payments
	filesInto []string // the folders that get incoming mail
	domain    ownDomain
	sharedTo  string // the customer who may write to the INBOX
	mail      []message

	oldMail       []message // at its old provider; all of it has been imported
	forgotImports bool      // a restore came after the last import

	paidUntil time.Time // the last paid day
	step      unpaidStep
	stepSince time.Time

	plan        plan
	settled     []paidDay // what the account had before its payments
	payments    []payment
	refunded    []string // ids of payments
	renews      bool
	renewing    payment // the invoice at whose end Stripe must report a payment or a failure, or zero
	knownEvents int     // how many of its payer's events the cluster has

	closedBy        string
	closedAt        time.Time
	announced       time.Time // no erasure may come earlier
	closedSuspended bool      // the operator closed it after the suspension
	paidSince       bool      // a payment came after the operator's last close

	preservedUntil time.Time // the last day of its preservation, or zero
	kept           []string  // the messages that its export must have until then
	concealed      bool      // it only looks erased, because it was preserved when that was due
}

// message is one copy of a message in one folder.
type message struct {
	name    string
	folder  string
	deleted time.Time // zero unless undelete hides the message
	unsure  bool      // an operation with an unknown outcome has touched it
}

func (m message) isHidden() bool {
	return !m.deleted.IsZero()
}

func (m message) isIn(folder string) bool {
	return !m.isHidden() && m.folder == folder
}

func (m *model) copyModel() *model {
	c := *m
	c.settings = maps.Clone(m.settings)
	c.members = slices.Clone(m.members)
	c.accounts = copyAccounts(m.accounts)
	c.strangers = copyAccounts(m.strangers)
	return &c
}

func copyAccounts(accounts []*account) []*account {
	var copies []*account
	for _, a := range accounts {
		copied := *a
		copied.mail = slices.Clone(a.mail)
		copied.oldMail = slices.Clone(a.oldMail)
		copied.kept = slices.Clone(a.kept)
		copied.payments = slices.Clone(a.payments)
		copied.refunded = slices.Clone(a.refunded)
		copies = append(copies, &copied)
	}
	return copies
}

// listLiving returns the accounts that are not erased.
func (m *model) listLiving() []*account {
	return slices.DeleteFunc(slices.Clone(m.accounts), func(a *account) bool { return a.erased })
}

// listOthers is listLiving without one account.
func (m *model) listOthers(a *account) []*account {
	return slices.DeleteFunc(m.listLiving(), func(b *account) bool { return b == a })
}

// findAccount returns the account of a customer, or nil if there is none or it is erased.
func (m *model) findAccount(customer string) *account {
	for _, a := range m.listLiving() {
		if a.customer == customer {
			return a
		}
	}
	return nil
}

// holdsBody reports whether one of the accounts that count certainly has a message: visible, hidden or
// preserved.
func (m *model) holdsBody(name string, counts func(*account) bool) bool {
	for _, a := range m.listLiving() {
		if counts(a) && a.countMail(func(m message) bool { return m.name == name && !m.unsure }) > 0 {
			return true
		}
	}
	return slices.ContainsFunc(m.accounts, func(a *account) bool { return counts(a) && slices.Contains(a.kept, name) })
}

func (a *account) isClosed() bool    { return a.closedBy != "" }
func (a *account) isSuspended() bool { return a.suspended }
func (a *account) isOpen() bool      { return !a.isClosed() }
func (a *account) isUnpaid() bool    { return a.step != stepNone }
func (a *account) isSharing() bool   { return a.sharedTo != "" }
func (a *account) canLogIn() bool    { return !a.erased && !a.isClosed() && !a.suspended }
func (a *account) canChange() bool   { return a.canLogIn() && a.step < stepReadOnly }
func (a *account) hasMail() bool     { return a.canLogIn() && a.countVisible() > 0 }
func (a *account) hasHidden() bool   { return a.countMail(message.isHidden) > 0 }

func (a *account) takesAllMail() bool  { return a.canChange() && a.quota == 0 }
func (a *account) hasPaidStripe() bool { return a.knownEvents > 0 }
func (a *account) hasPayments() bool   { return len(a.payments) > 0 }
func (a *account) isRenewing() bool    { return a.renews }

func (a *account) countMail(match func(message) bool) int {
	n := 0
	for _, m := range a.mail {
		if match(m) {
			n++
		}
	}
	return n
}

// countVisible counts the messages that are certainly in a folder.
func (a *account) countVisible() int {
	return a.countMail(func(m message) bool { return !m.isHidden() && !m.unsure })
}

// addMessage records a message that an operation stored, or may have stored.
func (a *account) addMessage(name, folder string, o outcome) {
	if o != refused {
		a.mail = append(a.mail, message{name: name, folder: folder, unsure: o == unknown})
	}
	if o == done {
		a.keepMessage(name)
	}
}

// removeMessage records that one copy of a message left a folder, or may have left it.
func (a *account) removeMessage(name, folder string, o outcome) {
	i := slices.IndexFunc(a.mail, func(m message) bool { return m.name == name && m.isIn(folder) })
	switch {
	case i < 0 || o == refused:
	case o == unknown:
		a.mail[i].unsure = true
	default:
		a.mail = slices.Delete(a.mail, i, i+1)
	}
}

// expungeMessage is removeMessage, but hides the message unless a folder has another copy.
func (a *account) expungeMessage(name, folder string, o outcome, now time.Time) {
	a.removeMessage(name, folder, o)
	visible := a.countMail(func(m message) bool { return m.name == name && !m.isHidden() && !m.unsure })
	if o == refused || a.keep == 0 || visible > 0 {
		return
	}
	// The copy in a folder that was deleted a moment ago may still count as visible.
	others := a.countMail(func(m message) bool { return m.name == name })
	a.mail = append(a.mail, message{name: name, folder: folder, deleted: now, unsure: others > 0})
	a.limitHidden()
}

// deleteFolder hides all messages of a folder, also those that have a copy elsewhere.
func (a *account) deleteFolder(folder string, o outcome, now time.Time) {
	for _, m := range slices.Clone(a.mail) {
		if o == refused || !m.isIn(folder) {
			continue
		}
		if a.keep > 0 {
			a.mail = append(a.mail, message{
				name:    m.name,
				folder:  folder,
				deleted: now,
				unsure:  m.unsure || o == unknown,
			})
		}
	}
	for i := range a.mail {
		if o == unknown && a.mail[i].isIn(folder) {
			a.mail[i].unsure = true
		}
	}
	if o == done {
		a.mail = slices.DeleteFunc(a.mail, func(m message) bool { return m.isIn(folder) })
	}
	a.limitHidden()
}

// limitHidden records that hidden mail beyond twice the quota is dropped. Notices count too, and
// the model does not know how many of them are hidden.
func (a *account) limitHidden() {
	const mostNotices = 6
	if a.quota == 0 || a.countMail(message.isHidden)+mostNotices+a.notices <= 2*a.quota {
		return
	}
	for i := range a.mail {
		if a.mail[i].isHidden() {
			a.mail[i].unsure = true
		}
	}
}

// doubtHidden records that the hidden copies of a message may not exist.
func (a *account) doubtHidden(name string) {
	for i := range a.mail {
		if a.mail[i].name == name && a.mail[i].isHidden() {
			a.mail[i].unsure = true
		}
	}
}

// dropHidden forgets the hidden messages that were deleted before a time.
func (a *account) dropHidden(before time.Time) {
	a.mail = slices.DeleteFunc(a.mail, func(m message) bool { return m.isHidden() && !m.deleted.After(before) })
}

// enterStep moves an account to a step of non-payment. It does not undo a close by the operator.
func (m *model) enterStep(a *account, step unpaidStep, now time.Time) {
	if a.step == step {
		return
	}
	a.step = step
	a.stepSince = now
	if step == stepClosed {
		m.closeAccount(a, byNonPayment, now)
	} else if a.closedBy == byNonPayment {
		a.clearClosure()
	}
}

// closeAccount records a close. A second close keeps the time of the first.
func (m *model) closeAccount(a *account, by string, now time.Time) {
	if !a.isClosed() {
		a.closedAt = now
		a.announced = now
		// Without close_after, the close of an unpaid account names no date.
		if by == byOperator || m.settings["close_after"] > 0 {
			a.announced = now.Add(m.settings["undo_close"])
		}
	}
	if a.closedBy != byOperator {
		a.closedBy = by
	}
}

func (a *account) clearClosure() {
	a.closedBy = ""
	a.closedSuspended = false
	a.paidSince = false
}

// recordPayment records a last paid day. A new one ends all steps of non-payment, and a payment keeps
// an account that the operator has closed.
func (m *model) recordPayment(a *account, paidUntil, now time.Time) {
	if paidUntil.Equal(a.paidUntil) {
		return
	}
	isPayment := paidUntil.After(a.paidUntil) && paidUntil.Add(day).After(now)
	a.paidUntil = paidUntil
	m.enterStep(a, stepNone, now)
	if isPayment && a.isClosed() {
		a.paidSince = true
	}
}
