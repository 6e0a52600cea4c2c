package lookup

import (
	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
)

// Status is the lifecycle stage of an account.
type Status uint8

// The statuses of an account. From Closing on, it has no logins and takes no mail.
const (
	Opening   Status = 1 // its mail group does not know it yet
	Active    Status = 2
	Suspended Status = 3 // takes mail; no logins, no changes
	Closing   Status = 4 // its erasure has begun
	Closed    Status = 5
	// Reopenable is closed and not yet erased. The directory stores it as StepClosed, beside
	// the status that the account returns to.
	Reopenable Status = 6
)

// Target is where mail to an address goes.
type Target struct {
	Account mailstore.AccountID
	Group   cluster.GroupID
	Status  Status
	Step    Step
	Address string // as it was added, not as it was asked for
	// Refusal is set by ListMembers for a closed account. It is the error of Route for its own address.
	Refusal error
}

// Quota is what an account uses and may use. A limit of 0 is none.
type Quota struct {
	UsedBytes, LimitBytes       uint64
	UsedMessages, LimitMessages uint64
}

// NearlyFull is the part of its quota from which an account is nearly full.
const NearlyFull = 0.9

// MeasureUse returns the part of the quota that is used, in bytes or in messages, whichever is greater.
func (q Quota) MeasureUse() float64 {
	var use float64
	if q.LimitBytes > 0 {
		use = float64(q.UsedBytes) / float64(q.LimitBytes)
	}
	if q.LimitMessages > 0 {
		use = max(use, float64(q.UsedMessages)/float64(q.LimitMessages))
	}
	return use
}

// Changes is what changed in a mailbox since a modification sequence.
type Changes struct {
	// HighestModSeq and UIDNext are those of the view.
	HighestModSeq mailstore.ModSeq
	UIDNext       mailstore.UID
	// RecentFrom is the first UID that no session has seen as \Recent.
	RecentFrom mailstore.UID
	// Messages are those with a greater MODSEQ, new ones included, by UID.
	Messages []mailstore.Message
	// Vanished are the UIDs expunged since, in order; a superset is allowed
	// for the distant past (RFC 7162 section 3.2.10.2).
	Vanished []mailstore.Range
	// Reset is set if the mailbox was replaced and must be read again in full.
	Reset bool
}
