package trace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// Event is what happened to a message for one recipient.
type Event struct {
	Time    time.Time `json:"time"`
	ID      string    `json:"id"`
	From    string    `json:"from"`             // the envelope sender; empty for a bounce or a notice
	Author  string    `json:"author,omitempty"` // the address in the From field, if it is another one
	To      string    `json:"to"`
	Outcome string    `json:"outcome"`
	Detail  string    `json:"detail"`
	// Outgoing is set for mail that the account sent or forwarded.
	Outgoing  bool     `json:"outgoing"`
	Mailboxes []string `json:"mailboxes,omitempty"` // that got the message, by their present names
	Remote    string   `json:"remote,omitempty"`    // the client, or the server that answered
	Service   string   `json:"service,omitempty"`

	Node    string `json:"-"`
	Account string `json:"-"` // its main address
}

// Query selects the events that match all fields that are set.
type Query struct {
	// To and From are an address or a domain with its subdomains. An address includes its
	// subaddresses. From is compared with the envelope and the From field; "<>" is the null sender.
	To, From string
	// Recipient and Sender make To and From match all incoming and outgoing mail of an account.
	Recipient, Sender mailstore.AccountID
	ID                string // a queue id or a Message-ID
	Since             time.Time
	// Narrow lets the search read only the accounts that To and From lead to, if there are any.
	Narrow bool

	// Owner restricts the search to what the user of an account may see. Text is then looked
	// for in senders, recipients and ids.
	Owner *lookup.Account
	Text  string

	Keep  time.Duration // how long events are kept
	Limit int           // only the newest events, or all if it is 0
}

// Result is the answer to a Query.
type Result struct {
	Events []Event // oldest first
	More   bool    // older ones are left out
	// Narrowed is set if only some accounts were read, so that others may have further events.
	Narrowed bool
	// Oldest is the time from which the trace has events, or zero if it has none.
	Oldest time.Time
	// Dropped counts the events that nodes have left out, and Replaced the hours in which a
	// concerned account had more than it keeps.
	Dropped, Replaced uint64
}

// match is an event with the recipients that were asked for.
type match struct {
	*lookup.Traced
	to []string
}

// story names the events of one message in one account.
type story struct {
	account mailstore.AccountID
	id      string
}

func findStory(e *lookup.Traced) story {
	if e.Owner == nil {
		return story{}
	}
	return story{e.Owner.ID(), e.ID}
}

var queueID = regexp.MustCompile(`^([0-9a-f]{12})(-[0-9]{1,5})?$`)

// search is a running Query.
type search struct {
	Query
	Result
	queueID string
	found   []match
}

// newSearch brings the conditions of a query into the form in which they are compared.
func newSearch(q Query) *search {
	s := &search{Query: q}
	s.To = foldAddress(q.To)
	s.From = foldAddress(q.From)
	s.Text = strings.ToLower(q.Text)
	s.ID = strings.Trim(q.ID, "<> ")
	if m := queueID.FindStringSubmatch(strings.ToLower(s.ID)); m != nil {
		s.queueID = m[1]
	}
	return s
}

// accountHour names one hour of an account's events.
type accountHour struct {
	account mailstore.AccountID
	hour    int64
}

// Search answers a query from the state after a read index. It reads all events of the
// period, unless the query has an Owner or is narrowed.
func Search(ctx context.Context, r *lookup.Reader, q Query) (_ Result, err error) {
	s := newSearch(q)
	replaced := map[accountHour]bool{}
	scan := lookup.TraceScan{
		Account: q.Owner,
		Keep:    q.Keep,
		Since:   q.Since,
		Enough: func() bool {
			s.trimMatches()
			return s.More
		},
	}
	if q.Narrow {
		scan.Among, err = s.findConcerned(ctx, r)
		if err != nil {
			return Result{}, err
		}
		s.Narrowed = len(scan.Among) > 0
	}
	s.Oldest, err = r.ScanTrace(ctx, scan, func(e *lookup.Traced) {
		account := findStory(e).account
		if e.Replaced && (q.Recipient == 0 || account == q.Recipient) {
			replaced[accountHour{account, e.Time / time.Hour.Milliseconds()}] = true
		}
		if e.Outcome == mailstore.TraceDropped {
			if e.Time >= q.Since.UnixMilli() {
				s.Dropped += e.Count
			}
		} else if s.matchesMessage(e) {
			s.addMatch(e, s.selectRecipients(e))
		}
	})
	if err != nil {
		return Result{}, err
	}
	s.Replaced = uint64(len(replaced))
	if err := s.addSequels(ctx, r, scan); err != nil {
		return Result{}, err
	}

	s.trimMatches()
	for _, m := range s.found {
		s.Events, err = appendEvents(ctx, r, s.Events, m, q.Owner != nil)
		if err != nil {
			return Result{}, err
		}
	}
	slices.SortStableFunc(s.Events, func(a, b Event) int { return a.Time.Compare(b.Time) })
	if extra := len(s.Events) - q.Limit; q.Limit > 0 && extra > 0 {
		s.Events = s.Events[extra:]
		s.More = true
	}
	return s.Result, nil
}

// ScanAccount calls fn for all events that the user of an account may see, newest first. It keeps
// only one hour's events in memory, and holds no view while fn runs.
func ScanAccount(
	ctx context.Context, r *lookup.Reader, a *lookup.Account, keep time.Duration, fn func(Event) error,
) error {
	s := &search{Query: Query{Owner: a}}
	var failed error
	scan := lookup.TraceScan{
		Account: a,
		Keep:    keep,
		Enough: func() bool { // called between two hours
			if failed == nil {
				failed = s.passMatches(ctx, r, fn)
			}
			return failed != nil
		},
	}
	_, err := r.ScanTrace(ctx, scan, func(e *lookup.Traced) { s.addMatch(e, s.selectRecipients(e)) })
	if err != nil {
		return err
	}
	if failed != nil {
		return failed
	}
	return s.passMatches(ctx, r, fn)
}

// ScanPreserved is ScanAccount for the events that have expired while the account was preserved. They
// come in the order of their hours.
func ScanPreserved(ctx context.Context, r *lookup.Reader, a *lookup.Account, fn func(Event) error) error {
	s := &search{Query: Query{Owner: a}}
	return a.ScanPreservedTrace(ctx, func(e *lookup.Traced) error {
		s.addMatch(e, s.selectRecipients(e))
		return s.passMatches(ctx, r, fn)
	})
}

// passMatches calls fn for the events of the matches so far, newest first, and forgets them.
func (s *search) passMatches(ctx context.Context, r *lookup.Reader, fn func(Event) error) error {
	s.trimMatches()
	for _, m := range slices.Backward(s.found) {
		var err error
		s.Events, err = appendEvents(ctx, r, s.Events[:0], m, true)
		if err != nil {
			return err
		}
		for _, e := range slices.Backward(s.Events) {
			if err := fn(e); err != nil {
				return err
			}
		}
	}
	s.found = s.found[:0]
	return nil
}

// addSequels adds what became of the matching messages in the queue. Those events lack the header's
// fields, and forwarded mail has another envelope.
func (s *search) addSequels(ctx context.Context, r *lookup.Reader, scan lookup.TraceScan) error {
	isIncoming := map[story]bool{}
	accounts := map[mailstore.AccountID]bool{}
	for _, m := range s.found {
		if k := findStory(m.Traced); k.id != "" {
			isIncoming[k] = isIncoming[k] || !m.Outgoing
			accounts[k.account] = true
		}
	}
	matchesAll := s.To == "" && s.From == "" && s.ID == "" && s.Text == ""
	if len(accounts) == 0 || matchesAll {
		return nil
	}
	s.trimMatches()
	// A forwarded copy may be queued just before the delivery.
	scan.Since = time.UnixMilli(s.found[0].Time).Add(-time.Minute)
	scan.Enough = nil
	scan.Wants = func(a mailstore.AccountID, ring mailstore.TraceRing) bool {
		return ring == mailstore.RingSent && accounts[a]
	}
	_, err := r.ScanTrace(ctx, scan, func(e *lookup.Traced) {
		incoming, known := isIncoming[findStory(e)]
		if !known {
			return
		}
		to := s.selectRecipients(e)
		if s.matchesMessage(e) && len(to) > 0 {
			return // the first scan has it
		}
		if incoming && e.Caused {
			to = e.To
		}
		s.addMatch(e, to)
	})
	return err
}

func (s *search) addMatch(e *lookup.Traced, to []string) {
	isSecondCopy := e.Mirror && s.Owner == nil
	if len(to) == 0 || e.Time < s.Since.UnixMilli() || isSecondCopy {
		return
	}
	s.found = append(s.found, match{e, to})
	if s.Limit > 0 && len(s.found) > 2*s.Limit {
		s.trimMatches()
	}
}

// trimMatches sorts the matches and keeps the newest.
func (s *search) trimMatches() {
	slices.SortFunc(s.found, func(a, b match) int {
		return cmp.Or(cmp.Compare(a.Time, b.Time), cmp.Compare(a.Ring, b.Ring), cmp.Compare(a.Number, b.Number))
	})
	if extra := len(s.found) - s.Limit; s.Limit > 0 && extra > 0 {
		s.found = slices.Delete(s.found, 0, extra)
		s.More = true
	}
}

// matchesMessage applies the conditions that do not concern the recipient.
func (s *search) matchesMessage(e *lookup.Traced) bool {
	switch {
	case s.queueID != "" && e.ID != s.queueID:
		return false
	case s.queueID == "" && s.ID != "" && !hasMessageID(e, s.ID):
		return false
	case s.Query.From == "":
		return true
	case s.From == "<>":
		return e.From == ""
	}
	if matchesAddress(s.From, e.From) || matchesAddress(s.From, e.Author) {
		return true
	}
	return s.Sender != 0 && e.Outgoing && !e.Caused && findStory(e).account == s.Sender
}

// hasMessageID reports whether an event is about the message with a Message-ID.
func hasMessageID(e *lookup.Traced, id string) bool {
	return e.MessageHash != "" && e.Owner != nil && e.MessageHash == e.Owner.Keys().TraceHash(id)
}

// selectRecipients returns the recipients of an event that match. An event before RCPT has one
// empty recipient.
func (s *search) selectRecipients(e *lookup.Traced) (to []string) {
	all := e.To
	if len(all) == 0 {
		all = []string{""}
	}
	hasText := func(field string) bool { return strings.Contains(strings.ToLower(field), s.Text) }
	isOwn := s.Recipient != 0 && !e.Outgoing && findStory(e).account == s.Recipient
	for _, address := range all {
		if s.To != "" && !isOwn && !matchesAddress(s.To, address) {
			continue
		}
		if s.Text == "" || slices.ContainsFunc([]string{address, e.From, e.Author, e.ID}, hasText) {
			to = append(to, address)
		}
	}
	return to
}

// foldAddress returns the form in which an address or a domain is compared.
func foldAddress(s string) string {
	s = strings.TrimSpace(s)
	if s == "" || s == "<>" {
		return s
	}
	s = strings.Trim(s, "<>")
	local, domain, _ := address.Cut(s)
	local = strings.ReplaceAll(local, `"`, "")
	if _, key, err := address.ParseParts(local, domain); err == nil {
		return key
	}
	if clean, err := address.CleanDomain(domain); err == nil && local == "" {
		return clean
	}
	return strings.ToLower(s)
}

// matchesAddress compares an address with a pattern from foldAddress.
func matchesAddress(pattern, addr string) bool {
	addr = foldAddress(addr)
	if addr == pattern {
		return true
	}
	local, domain, ok := address.Split(addr)
	if !ok {
		return false
	}
	isInDomain := domain == pattern || strings.HasSuffix(domain, "."+pattern)
	return isInDomain || address.CutSubaddress(local)+"@"+domain == pattern
}

var skipTexts = [mailstore.TraceSkips]string{
	mailstore.SkipRepeated: "it was sent before",
	mailstore.SkipLimit:    "a limit is reached, or sending or forwarding is stopped",
}

// appendEvents appends one Event for each recipient of a match.
func appendEvents(ctx context.Context, r *lookup.Reader, list []Event, m match, forUser bool) ([]Event, error) {
	e := Event{
		Time:     time.UnixMilli(m.Time).UTC(),
		ID:       m.ID,
		From:     m.From,
		Author:   m.Author,
		Outgoing: m.Outgoing,
		Remote:   m.Remote,
		Service:  m.Service,
		Node:     m.Node,
	}
	if m.Owner != nil {
		e.Account = m.Owner.Address()
	}
	if forUser && !m.Outgoing && m.Service == "submission" {
		e.Remote = "" // another user's address is private, as in the Received field
	}
	for _, id := range m.Mailboxes {
		box, err := m.Owner.MailboxByID(id)
		if errors.Is(err, mailstore.ErrNoMailbox) || errors.Is(err, mailstore.ErrNoAccount) {
			box.Name = "(a deleted mailbox)"
		} else if err != nil {
			return nil, err
		}
		e.Mailboxes = append(e.Mailboxes, box.Name)
	}
	e.Outcome, e.Detail = describeOutcome(m.Traced, e.Mailboxes)

	entry, err := r.TracedEntry(ctx, m.Traced)
	if err != nil && !errors.Is(err, lookup.ErrNoEntry) && !errors.Is(err, mailstore.ErrNoAccount) {
		return nil, fmt.Errorf("queue entry %s: %w", m.ID, err)
	}
	for _, to := range m.to {
		e.To = to
		list = append(list, e)
		if entry != nil {
			list = appendChanges(list, e, m.Hold, entry)
		}
	}
	return list, nil
}

// describeOutcome returns Event.Outcome and Event.Detail for an event that put its message into
// the named mailboxes.
func describeOutcome(e *lookup.Traced, mailboxes []string) (outcome, detail string) {
	outcome = e.Outcome.String()
	switch {
	case len(mailboxes) > 0:
		detail = "in " + strings.Join(mailboxes, ", ")
		if e.Outcome != mailstore.TraceJunk {
			outcome = mailstore.TraceDelivered.String()
		}
	case e.Ring == mailstore.RingReceived && e.Outcome != mailstore.TraceRedirected:
		outcome = mailstore.TraceDiscarded.String()
	case e.Skip != mailstore.NotSkipped:
		outcome = "not " + outcome
		detail = skipTexts[e.Skip]
	case e.Hold != mailstore.NotHeld:
		outcome = "held"
		detail = e.Hold.String()
	}
	return outcome, strings.Trim(detail+"; "+e.Detail, "; ")
}

// appendChanges appends what has happened to a queued message outside its attempts. The queue's
// entry shows that, so it has no events. hold is the one that the message began with.
func appendChanges(list []Event, e Event, hold mailstore.Hold, entry *lookup.Entry) []Event {
	queued := e.Time
	add := func(ms int64, outcome, detail string) {
		e.Time = time.UnixMilli(max(ms, queued.UnixMilli())).UTC()
		e.Outcome = outcome
		e.Detail = detail
		e.Node = ""
		e.Remote = ""
		e.Service = "queue"
		list = append(list, e)
	}
	if entry.Released != 0 {
		add(int64(entry.Released), "released", "by the operator")
	}
	i := slices.IndexFunc(entry.To, func(to mailstore.Addressee) bool { return to.Address == e.To })
	if i < 0 {
		return list
	}
	isHeldAnew := entry.Hold != mailstore.NotHeld && (entry.Hold != hold || entry.Released != 0)
	isDeleted := entry.Status[i] == mailstore.Failed && entry.Replies[i] == mailstore.Reply{}
	switch {
	case entry.Status[i] == mailstore.Pending && isHeldAnew:
		add(time.Now().UnixMilli(), "held", entry.Hold.String()+" (at present)")
	case isDeleted && entry.Forwarded != "":
		add(int64(entry.Due), "deleted", "by the operator, or left out because of a limit, "+
			"or forwarding to this address has stopped")
	case isDeleted:
		add(int64(entry.Due), "deleted", "by the operator")
	}
	return list
}
