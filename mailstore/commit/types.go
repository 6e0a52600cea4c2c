package commit

import (
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Message is what a front end wants stored: raw bytes, indexed once.
type Message struct {
	// Raw are the bytes that all recipients share. They must not change until the call
	// returns.
	Raw       []byte
	HeaderLen int    // offset of the body in Raw
	Summary   []byte // message.Index encoding of Raw, sealed for each account
	Notes     []byte // message.Notes encoding, sealed with Raw; empty up to SmallMessage

	// These fields are for threading, and are hashed for each account. MessageID and
	// References are without angle brackets, Subject is the base subject of
	// RFC 5256 section 2.1.
	MessageID  string
	References []string
	Subject    string

	Arrival mailstore.Arrival // for the trace
}

// Placement is what a mailbox adds to a message.
type Placement struct {
	Flags    mailstore.Flags
	Keywords []string
	// InternalDate is kept in seconds with its zone.
	InternalDate time.Time
}

// Recipient is one account that a message is delivered to.
type Recipient struct {
	Account mailstore.AccountID
	// Group is lookup's Target.Group. It is informational; delivery uses the account's
	// actual group.
	Group cluster.GroupID
	// Mailbox is the name of the target, "" for INBOX. A mailbox that does
	// not exist when the message is stored becomes INBOX.
	Mailbox string
	// Prefix are header lines for this recipient alone, each ended by CRLF, that come
	// before the shared bytes (H13).
	Prefix []byte
	Placement
	// Forward, if not nil, also queues the message for the outside. The account keeps
	// its copy in any case.
	Forward *Outgoing
	// Filter, if not nil, may replace the copy described above by other actions.
	Filter Filter
	// Submitted is set if the account itself submits the message. Each copy that it sends on then
	// counts like its own mail.
	Submitted bool
	// Queued is set by Deliver and Send if mail that the account sends on has an alert.
	Queued Queued
	// LeftOut is set by Deliver and Send if a target of a redirect or of Forward gets no copy, unless
	// Forward.Err reports that. The account then has the message.
	LeftOut bool

	// The trace records the envelope recipients, whether the message was judged as junk, and a
	// remark that quotes nothing of the message.
	Addresses []string
	Junk      bool
	Note      string
	// Sender is the account that submits the message, or 0. If it is in the same group, Deliver
	// gives it an event too, and sets SenderTraced.
	Sender       mailstore.AccountID
	SenderTraced bool
}

// AppendMessage is one message of an Append.
type AppendMessage struct {
	Message
	Placement
}

// Appended reports where messages were stored (RFC 4315 APPENDUID).
type Appended struct {
	Mailbox     mailstore.MailboxID
	UIDValidity uint32
	UIDs        []mailstore.UID
	ModSeq      mailstore.ModSeq
}

// Mode says what a FlagChange does.
type Mode uint8

// The modes of a flag change.
const (
	Set Mode = iota
	Add
	Remove
)

// FlagChange is one change of flags for many messages.
type FlagChange struct {
	Mode     Mode
	Flags    mailstore.Flags
	Keywords []string
	// UnchangedSince leaves messages with a greater MODSEQ alone (RFC 7162
	// section 3.1.3); nil is no condition.
	UnchangedSince *mailstore.ModSeq
}

// StoreResult is what a flag change did.
type StoreResult struct {
	Changed  []mailstore.UID // flags differ now
	Modified []mailstore.UID // failed UnchangedSince
	// ModSeq is the highest modification sequence given.
	ModSeq mailstore.ModSeq
	// Steps is the number of modification sequences that the change used.
	Steps int
}

// Copied reports which messages were copied to which UIDs (RFC 4315 COPYUID).
type Copied struct {
	Mailbox      mailstore.MailboxID // the destination
	UIDValidity  uint32
	Source, Dest []mailstore.UID   // of equal length, pairwise
	Expunged     []mailstore.Range // from the source, when moved
	ModSeq       mailstore.ModSeq
}

// AddAccount describes a new account.
type AddAccount struct {
	// ID is a result of NewAccountID, or 0 for any.
	ID       mailstore.AccountID
	Address  string
	Password []byte
	// Verifier is a stored password record in the text of crypto/passwd, in
	// place of Password (import).
	Verifier                  string
	QuotaBytes, QuotaMessages uint64 // 0 means no limit
	// Invite, in place of a password, makes one that logs in nowhere.
	Invite bool
	// Distinct refuses an address that looks like one of another account, as mailstore.ErrExists.
	Distinct bool
	Terms    lookup.Terms
}
