package migrate

import (
	"fmt"
	"strings"
	"unicode"
)

// Kind classifies a Finding.
type Kind string

// The kinds of Finding.
const (
	Missing   Kind = "missing"   // a message or mailbox of the source is not in the account
	Different Kind = "different" // flags, content or subscriptions differ
	Extra     Kind = "extra"     // an imported message is no longer at the source
	NewUIDs   Kind = "new-uids"  // this run could not keep UIDs
	Note      Kind = "note"      // needs no action
)

// Finding is one line of the manifest. It never holds text of a message.
type Finding struct {
	Kind    Kind   `json:"kind"`
	Mailbox string `json:"mailbox,omitempty"`
	Message string `json:"message,omitempty"` // empty if it concerns the whole mailbox
	Reason  string `json:"reason"`
}

// String returns one line that is safe to print on a terminal.
func (f Finding) String() string {
	s := string(f.Kind)
	for _, part := range []string{f.Mailbox, f.Message, f.Reason} {
		if part != "" {
			s += ": " + part
		}
	}
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return '?'
		}
		return r
	}, s)
}

// Tally is the result for one mailbox.
type Tally struct {
	Name     string `json:"name"`
	Source   int    `json:"source"`    // messages at the source
	Here     int    `json:"here"`      // how many of them are in the account
	Bytes    int64  `json:"bytes"`     // size of those
	OnlyHere int    `json:"only_here"` // other messages in the mailbox, before removals
}

// Report is the result of a run.
type Report struct {
	Complete  int       `json:"complete"` // mailboxes from which nothing is missing
	Stored    int       `json:"stored"`   // messages stored in this run
	Bytes     int64     `json:"bytes"`
	Skipped   int       `json:"left_out"` // messages that are missing
	Changed   int       `json:"changed"`
	Removed   int       `json:"removed"`
	UIDLs     int       `json:"uidls"` // messages that have their former UIDL for POP3
	Mailboxes []Tally   `json:"mailboxes"`
	Findings  []Finding `json:"findings"`
}

// Count returns the number of findings of a kind.
func (r *Report) Count(kind Kind) (n int) {
	for _, f := range r.Findings {
		if f.Kind == kind {
			n++
		}
	}
	return n
}

// Clean reports whether all findings are notes.
func (r *Report) Clean() bool { return r.Count(Note) == len(r.Findings) }

func (r *run) recordFinding(kind Kind, mailbox, message, format string, args ...any) {
	f := Finding{Kind: kind, Mailbox: mailbox, Message: message, Reason: fmt.Sprintf(format, args...)}
	r.report.Findings = append(r.report.Findings, f)
	if r.o.Found != nil {
		r.o.Found(f)
	}
}
