package audit

import (
	"bytes"
	"encoding/json"
	"errors"
	"strings"
	"time"
	"unicode"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
)

// Outcome is the state of an action when its record was written.
type Outcome string

// The outcomes.
const (
	// Done means that the record was committed with the change, or after the action ended.
	Done Outcome = "done"
	// Begun means that the record preceded the action. If no record follows, the action succeeded.
	Begun Outcome = "begun"
	// Failed means that the action was refused, or ended by an error. Where the outcome of a
	// change is not known, Detail says unavailable.
	Failed Outcome = "failed"
)

// Who identifies the requester. The zero value is the node itself.
type Who struct {
	// User is the system user connected to the node's socket.
	User string `json:"user,omitempty"`
	// Login is the user who logged in to the node's system, if known and different from
	// User. sudo and su do not change it.
	Login string `json:"login,omitempty"`
	// Grant is the name of the backup grant that was shown.
	Grant string `json:"grant,omitempty"`
	// Token is the name of the API token that was shown.
	Token string `json:"token,omitempty"`
}

func (w Who) String() string {
	switch {
	case w.Grant != "":
		return "grant " + w.Grant
	case w.Token != "":
		return "token " + w.Token
	case w.User == "":
		return "node"
	case w.Login != "":
		return w.Login + " as " + w.User
	}
	return w.User
}

// Event is the content of a record. It never contains a password, a key or any part of
// a message.
type Event struct {
	Who
	// Verb names the action: noun and verb, as on the command line.
	Verb string `json:"verb"`
	// Account is the affected account, or 0.
	Account mailstore.AccountID `json:"account,omitempty,string"`
	// Object is the name that the target had then: an address, a node, a grant.
	Object string `json:"object,omitempty"`
	// Detail holds further information, such as accepted risks or the reason for a
	// failure.
	Detail  string  `json:"detail,omitempty"`
	Outcome Outcome `json:"outcome"`
}

// Record is an event in the log.
type Record struct {
	Event
	Seq  uint64
	Time time.Time // by the clock that all nodes share
	Node cluster.NodeID
	// Mark is set in a record that has no event: the cluster was recovered or
	// restored here, and records with numbers before it may be lost.
	Mark bool
}

const (
	// maxText bounds the texts of an event, in bytes.
	maxText = 512
	// pad is the multiple to which events are padded, because sealing does not hide
	// lengths.
	pad = 64
)

// encode returns the bytes that are sealed. docs/formats/mailstore.md describes them.
func (e *Event) encode() ([]byte, error) {
	c := *e
	for _, s := range []*string{&c.User, &c.Login, &c.Grant, &c.Token, &c.Verb, &c.Object, &c.Detail} {
		*s = sanitizeText(*s)
	}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false) // which would make a text six times as long
	if err := enc.Encode(&c); err != nil {
		return nil, err
	}
	for b.Len()%pad != 0 {
		b.WriteByte(' ')
	}
	return b.Bytes(), nil
}

// errEvent means that the decrypted bytes are not an event.
var errEvent = errors.New("invalid audit record")

func decode(b []byte) (e Event, err error) {
	if err := json.Unmarshal(b, &e); err != nil || e.Verb == "" {
		return Event{}, errEvent // the parser's error could quote it
	}
	// Sanitize for the terminal, whatever the node that wrote the record has put in.
	for _, s := range []*string{&e.User, &e.Login, &e.Grant, &e.Token, &e.Verb, &e.Object, &e.Detail, (*string)(&e.Outcome)} {
		*s = sanitizeText(*s)
	}
	return e, nil
}

// sanitizeText makes a text one line that is safe to show, and not too long.
func sanitizeText(s string) string {
	s = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, strings.ToValidUTF8(s, "?"))
	if len(s) > maxText {
		s = strings.ToValidUTF8(s[:maxText], "")
	}
	return s
}
