package faults

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"altmail.se/altmail/bench/lab/client"
)

// Outcome is the result of an operation as the client saw it.
type Outcome int

// The outcomes. Unknown: the connection was lost or the answer says that it
// may have happened.
const (
	Answered Outcome = iota
	Refused
	Unknown
)

// History records the operations of a run's clients, their outcomes and later
// observations. It is safe for concurrent use.
type History struct {
	mu   sync.Mutex
	msgs map[string]*record // by id
	// uids maps each mailbox's UIDs to messages. A mapping must never change.
	uids     map[string]map[uint32]string
	validity map[string]uint32
	next     int
}

type record struct {
	mailbox string
	outcome Outcome
	// flags is the result of the last acknowledged STORE; maybe is the possible result
	// of an unanswered one.
	flags, maybe []string
	inDoubt      bool
}

// NewHistory returns an empty History.
func NewHistory() *History {
	return &History{msgs: map[string]*record{}, uids: map[string]map[uint32]string{}, validity: map[string]uint32{}}
}

// New makes a message for a mailbox: its id and its bytes. It counts as Unknown until
// Done.
func (h *History) New(mailbox string, size int) (id string, raw []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.next++
	id = fmt.Sprintf("m%06d", h.next)
	h.msgs[id] = &record{mailbox: mailbox, outcome: Unknown}
	return id, client.Octets(id, size)
}

// Done records how storing a message ended.
func (h *History) Done(id string, o Outcome) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.msgs[id].outcome = o
}

// Storing records that a STORE is about to set a message's flags.
func (h *History) Storing(id string, flags []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.msgs[id]
	r.maybe = slices.Sorted(slices.Values(flags))
	r.inDoubt = true
}

// Stored records how that STORE ended.
func (h *History) Stored(id string, o Outcome) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.msgs[id]
	switch o {
	case Answered:
		r.flags, r.inDoubt = r.maybe, false
	case Refused:
		r.inDoubt = false
	}
}

// InDoubt reports whether the message has an unanswered STORE. Further STOREs would
// hide its outcome.
func (h *History) InDoubt(id string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.msgs[id].inDoubt
}

// Seen is one message as a client found it.
type Seen struct {
	UID   uint32
	Flags []string // without \Recent
	Raw   []byte
}

// Verify compares a mailbox, listed in sequence number order, with the history.
func (h *History) Verify(mailbox string, validity uint32, seen []Seen) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	var errs []error
	bad := func(format string, a ...any) {
		if len(errs) < 20 {
			errs = append(errs, fmt.Errorf("%s: "+format, append([]any{mailbox}, a...)...))
		}
	}
	if v, ok := h.validity[mailbox]; ok && v != validity {
		bad("UIDVALIDITY changed from %d to %d", v, validity)
	}
	h.validity[mailbox] = validity
	if h.uids[mailbox] == nil {
		h.uids[mailbox] = map[uint32]string{}
	}
	known := h.uids[mailbox]
	times := map[string]int{}
	var last uint32
	for _, s := range seen {
		if s.UID <= last {
			bad("UID %d comes after UID %d", s.UID, last)
		}
		last = s.UID
		id, damage := client.Judge(s.Raw, true)
		r := h.msgs[id]
		if r == nil {
			bad("UID %d is a message nobody sent (%q)", s.UID, id)
			continue
		}
		if was, ok := known[s.UID]; ok && was != id {
			bad("UID %d was %s and is now %s", s.UID, was, id)
		}
		known[s.UID] = id
		times[id]++
		if times[id] > 1 {
			bad("%s is there %d times", id, times[id])
		}
		if r.outcome == Refused {
			bad("%s was refused and is there", id)
		}
		if r.mailbox != mailbox {
			bad("%s belongs into %s", id, r.mailbox)
		}
		if damage != "" {
			bad("%s: bytes differ: %s", id, damage)
		}
		flags := slices.Sorted(slices.Values(s.Flags))
		if !slices.Equal(flags, r.flags) && !(r.inDoubt && slices.Equal(flags, r.maybe)) {
			bad("%s has flags %v, answered were %v (in doubt %v: %v)", id, flags, r.flags, r.inDoubt, r.maybe)
		}
	}
	for id, r := range h.msgs {
		if r.mailbox == mailbox && r.outcome == Answered && times[id] == 0 {
			bad("%s was answered and is lost", id)
		}
	}
	return errors.Join(errs...)
}

// Count returns how many messages ended in each way.
func (h *History) Count() (answered, refused, unknown int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range h.msgs {
		switch r.outcome {
		case Answered:
			answered++
		case Refused:
			refused++
		default:
			unknown++
		}
	}
	return
}
