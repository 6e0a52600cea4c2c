package mailstore

// TraceRing is a class of trace events. An account keeps a bounded number of each class per
// hour, so that a flood of one class removes no event of another. The values are stored.
type TraceRing uint8

// The rings.
const (
	RingReceived TraceRing = 0
	RingSent     TraceRing = 1
	RingRefused  TraceRing = 2

	TraceRings = 3 // the number of values
)

// TraceOutcome is what happened to a message. The values are stored.
type TraceOutcome uint8

// The outcomes.
const (
	TraceDelivered    TraceOutcome = 0
	TraceJunk         TraceOutcome = 1
	TraceDiscarded    TraceOutcome = 2 // by a script
	TraceRedirected   TraceOutcome = 3 // by a script that kept no copy
	TraceRejected     TraceOutcome = 4 // by a script
	TraceRefused      TraceOutcome = 5
	TraceDeferred     TraceOutcome = 6 // by this cluster or by another server
	TraceQueued       TraceOutcome = 7
	TraceForwarded    TraceOutcome = 8
	TraceReplied      TraceOutcome = 9 // a vacation reply or a notification
	TraceBounced      TraceOutcome = 10
	TraceNotForwarded TraceOutcome = 11
	TraceDropped      TraceOutcome = 12 // a node has left out Count events

	TraceOutcomes = 13 // the number of values
)

func (o TraceOutcome) String() string {
	return [TraceOutcomes]string{
		"delivered", "junk", "discarded", "redirected", "rejected", "refused", "deferred",
		"queued", "forwarded", "replied", "bounced", "not forwarded", "dropped",
	}[o]
}

// TraceSkip is the reason why apply did not queue a script's message. The values are stored.
type TraceSkip uint8

// The reasons.
const (
	NotSkipped   TraceSkip = 0
	SkipRepeated TraceSkip = 1 // it was sent before
	SkipLimit    TraceSkip = 2 // a limit is reached, or the account may not send

	TraceSkips = 3 // the number of values
)

// Arrival says where a message came from.
type Arrival struct {
	Service string // mx, submission, lmtp, sendmail, queue, or empty for the cluster's own mail
	Remote  string // the client's address, or the server that answered
	From    string // the envelope sender
	Author  string // the address in the From field, if it is another one
}

// TraceEvent is the sealed part of an event of the trace. It belongs to one account, or to
// none if the recipient is unknown. It never holds a subject or other content.
type TraceEvent struct {
	Time    int64 // ms since the Unix epoch, by the clock of Node
	Outcome TraceOutcome
	// Outgoing is set if the account sends the message, and Caused if an incoming message
	// with the same ID made it do so.
	Outgoing, Caused bool
	// Mirror marks the sender's copy of an event that a local recipient has too.
	Mirror bool
	Count  uint64 // for TraceDropped

	Arrival
	ID          string // the queue id
	Node        string // its name
	MessageHash string // a keyed hash of the Message-ID, or empty
	Entry       string // the bytes of the EntryID of a message that was queued
	Detail      string
	To          []string
}
