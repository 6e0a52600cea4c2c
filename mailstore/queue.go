package mailstore

import (
	"encoding/binary"
	"encoding/hex"
	"strconv"

	"altmail.se/altmail/cluster"
)

// EntryID identifies an entry of the outbound queue: one message for some recipients
// of one domain. It holds 6 bytes of state time in milliseconds, the first 8 bytes of
// the submission's operation id, and the entry's number within the message.
type EntryID [16]byte

// NewEntryID returns the id of the nth entry of an operation at state time ms.
func NewEntryID(ms uint64, op cluster.OpID, n uint16) (id EntryID) {
	binary.BigEndian.PutUint64(id[:], ms<<16)
	copy(id[6:14], op[:])
	binary.BigEndian.PutUint16(id[14:], n)
	return id
}

// QueueID returns the message's name in SMTP replies, Received fields and logs.
func (id EntryID) QueueID() string { return hex.EncodeToString(id[6:12]) }

// String returns the queue id and the entry's number, as in "5f3c9a01b2c4-1".
func (id EntryID) String() string {
	return id.QueueID() + "-" + strconv.Itoa(int(binary.BigEndian.Uint16(id[14:])))
}

// Hold is the reason why an entry is not sent. The values are stored.
type Hold uint8

// The reasons for a hold.
const (
	NotHeld       Hold = 0
	HoldOperator  Hold = 1 // the operator held the entry or froze its account
	HoldLimit     Hold = 2 // the account exceeded a daily limit
	HoldStolen    Hold = 3 // the account shows signs of theft
	HoldRestored  Hold = 4 // the entry comes from a backup or a recovered node
	HoldCrashed   Hold = 5 // three attempts in a row ended without a result
	HoldSpam      Hold = 6 // a filter takes the message for spam
	HoldSuspended Hold = 7 // the operator suspended the account

	Holds = 8 // the number of values
)

func (h Hold) String() string {
	names := [Holds]string{
		NotHeld:       "",
		HoldOperator:  "operator",
		HoldLimit:     "daily limit",
		HoldStolen:    "suspected theft",
		HoldRestored:  "restored",
		HoldCrashed:   "attempts without a result",
		HoldSpam:      "suspected spam",
		HoldSuspended: "suspended account",
	}
	return names[h]
}

// DailyLimit is a set of an account's daily sending limits. The values are stored.
type DailyLimit uint8

// The daily limits.
const (
	LimitRecipients    DailyLimit = 1
	LimitNewRecipients DailyLimit = 2

	AllLimits = LimitRecipients | LimitNewRecipients
)

// String returns the names of the settings.
func (l DailyLimit) String() string {
	names := [AllLimits + 1]string{
		LimitRecipients:    "recipients_per_day",
		LimitNewRecipients: "new_recipients_per_day",
		AllLimits:          "recipients_per_day and new_recipients_per_day",
	}
	return names[l]
}

// SendStatus is the state of one recipient of an entry. The values are stored.
type SendStatus uint8

// The states of a recipient. Only Pending changes.
const (
	Pending   SendStatus = 0
	Delivered SendStatus = 1
	Failed    SendStatus = 2 // bounced, or deleted by the operator
)

func (s SendStatus) String() string { return [...]string{"pending", "delivered", "failed"}[s] }

// Schedule holds the fields of an entry that decide when, and on which node, it is
// sent next. Times are state time in milliseconds since the Unix epoch.
type Schedule struct {
	ID      EntryID
	Account AccountID
	Created uint64
	// Released is the time of the last release from a hold, or 0.
	Released uint64
	// Due is the earliest time of the next attempt. During an attempt it is the time
	// at which another node may take over.
	Due uint64
	// Node accepted the message or made the last attempt. It goes first, unless
	// Passes is above zero.
	Node cluster.NodeID
	// Passes counts the consecutive times that a node left the entry to the others.
	Passes  uint32
	Hold    Hold
	Limit   DailyLimit // that held the entry when it was queued, or 0
	Urgent  bool       // the operator asked for an attempt, even if the destination is down
	Noticed bool       // the sender has got the delay notice
	Done    bool       // no recipient is pending
	// Attempts counts the attempts and is the number of the last one.
	Attempts uint32
	// Sending is true until the last attempt has a result, and HasPermit if that attempt
	// may send the final dot.
	Sending, HasPermit bool
	Lost               uint32 // consecutive attempts without a result, before the last one
}

// Since returns the start of the entry's lifetime and of its retry schedule.
func (s *Schedule) Since() uint64 { return max(s.Created, s.Released) }

// Envelope is the SMTP envelope of an entry (RFC 5321 section 2.3.1). It is stored
// sealed, as JSON; the field names are frozen.
type Envelope struct {
	From string `json:"from"` // "" is the null sender, which gets no notices
	// Forwarded is the local address that the message was forwarded from, or "".
	Forwarded string `json:"forwarded,omitempty"`
	// Report marks a message of the cluster itself. Its failures do not count against the
	// account, and its recipients only if it is a warning to the account's targets.
	Report bool `json:"report,omitempty"`
	// Sole is set if the account kept no copy of a forwarded message. If sending fails,
	// the account gets the message instead of a notice.
	Sole bool `json:"sole,omitempty"`
	// Automatic is set for a vacation reply or a notification of a Sieve script.
	Automatic bool `json:"automatic,omitempty"`
	// Prefix holds header fields that are sent before the stored message.
	Prefix []byte `json:"prefix,omitempty"`
	// Rewrite, if not nil, changes the header of a forwarded message on its way to another
	// server.
	Rewrite *Rewrite `json:"rewrite,omitempty"`

	EightBit    bool `json:"8bit,omitempty"`         // RFC 6152
	UTF8        bool `json:"utf8,omitempty"`         // RFC 6531, because of the header or the sender
	RequireTLS  bool `json:"require_tls,omitempty"`  // RFC 8689 section 4.1
	TLSOptional bool `json:"tls_optional,omitempty"` // RFC 8689 section 3

	Ret   string `json:"ret,omitempty"`   // RFC 3461 section 4.3
	EnvID string `json:"envid,omitempty"` // RFC 3461 section 4.4

	To []Addressee `json:"to"`
}

// RenamedPrefix is put before the names of the fields in Rewrite.Renamed.
const RenamedPrefix = "X-Original-"

// Rewrite is a change to the header of a queued message. Its JSON names are frozen.
type Rewrite struct {
	// Fields are sent between Envelope.Prefix and the stored message.
	Fields []byte `json:"fields"`
	// Renamed holds the offsets of fields in the stored message, in bytes and ascending.
	Renamed []int64 `json:"renamed,omitempty"`
}

// Addressee is one recipient of an Envelope.
type Addressee struct {
	Address  string   `json:"address"`
	Original string   `json:"orcpt,omitempty"`  // RFC 3461 section 4.2
	Notify   []string `json:"notify,omitempty"` // RFC 3461 section 4.1
}

// Reply is the last result for a recipient. It is stored sealed, as JSON.
type Reply struct {
	Code   string `json:"code,omitempty"`   // enhanced status code (RFC 3463)
	Remote string `json:"remote,omitempty"` // the host that was asked
	Text   string `json:"text,omitempty"`   // its reply, or the local reason
}
