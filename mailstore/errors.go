package mailstore

import (
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
)

// Reasons for refusing a mail operation. The read and write APIs return these
// (wrapped); each protocol maps them to its own replies in one place.
var (
	ErrNoAccount     = errors.New("no such account")
	ErrNoAddress     = errors.New("no such address")
	ErrSuspended     = errors.New("account suspended")
	ErrReadOnly      = fmt.Errorf("%w: the account is unpaid and read-only, or closed", ErrNotPermitted)
	ErrAppPassword   = fmt.Errorf("%w: an app password cannot give others access to mail, or a copy of it", ErrNotPermitted)
	ErrLoginsClosed  = errors.New("logins are closed until the operator opens them")
	ErrImporting     = errors.New("an import of INBOX is unfinished")
	ErrLocked        = errors.New("locked with its owner's password")
	ErrNoMailbox     = errors.New("no such mailbox")
	ErrMailboxExists = errors.New("mailbox exists")
	ErrBadName       = errors.New("mailbox name not allowed")
	ErrNotPermitted  = errors.New("not permitted")
	ErrOverQuota     = errors.New("over quota")
	ErrTooBig        = errors.New("message too big")
	ErrLimit         = errors.New("a limit is reached")
	ErrConflict      = errors.New("changed meanwhile")
	ErrExpired       = errors.New("operation too old to be executed")
	ErrExpunged      = errors.New("message was expunged")
	ErrDamaged       = errors.New("stored bytes are damaged")
	ErrLost          = fmt.Errorf("%w: its body is lost", ErrDamaged)                      // only the operator declares that (O8)
	ErrBucket        = fmt.Errorf("%w: the bucket does not supply it", cluster.ErrNotHere) // unavailable, not lost (O8)
	ErrExists        = errors.New("already exists")
)

// ErrDamagedRecord means that a record of the cluster cannot be opened or decoded. It is no ErrDamaged,
// after which work on many accounts leaves out one and goes on.
var ErrDamagedRecord = errors.New("a record of the cluster is damaged")

// ClosedError is the ErrSuspended of an account that is closed and not erased yet. Its user cannot
// read the mail that announces the erasure, so a login with the right password gets this text. A
// restriction never blocks its own notice (H28).
type ClosedError struct {
	// Erasure is the earliest time of the erasure in the user's zone, or zero if none is planned.
	Erasure time.Time
	// Pending means that the account has never been open, and waits for its first payment.
	Pending bool
	// Unpaid means that a payment opens the account.
	Unpaid bool
}

func (e *ClosedError) Error() string {
	if e.Pending {
		return "Account opens with its first payment; log in to your provider's web page to pay"
	}
	if e.Erasure.IsZero() {
		return "Account is closed; your provider can reopen it"
	}
	erasure := e.Erasure.Format("2006-01-02 15:04 MST")
	return "Account is closed, and its mail will be erased after " + erasure +
		"; until then your provider can reopen it"
}

func (e *ClosedError) Unwrap() error { return ErrSuspended }
