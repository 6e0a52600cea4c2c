package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// maxTraced is the number of events that the operator gets at once.
const maxTraced = 5000

// Tracer reports what has happened to messages.
type Tracer struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Trace  *trace.Recorder

	Directory *Directory
}

// TraceEvent is what happened to a message for one recipient.
type TraceEvent = trace.Event

// TraceFilter selects the events that match all fields that are set; see trace.Query.
type TraceFilter struct {
	To, From, ID string
	Since        time.Time
	// AllAccounts reads the events of all accounts, even if To or From leads to one.
	AllAccounts bool
}

// Trace is the answer to the operator's question.
type Trace struct {
	trace.Result
	Keep  time.Duration
	Notes []string // what the answer may lack
}

// TraceMail records the question in the audit log, and returns the newest events of all nodes
// that match, oldest first. The main address of an account stands for all its addresses.
func (s *Tracer) TraceMail(ctx context.Context, f TraceFilter) (t Trace, err error) {
	if f.To+f.From+f.ID == "" && f.Since.IsZero() {
		return t, mailstore.NewError(mailstore.ErrBadName, "give --to, --from, --id or --since")
	}
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return t, err
	}
	q := trace.Query{To: f.To, From: f.From, ID: f.ID, Since: f.Since, Narrow: !f.AllAccounts, Limit: maxTraced}
	var about mailstore.AccountID // the recipient's account, or else the sender's
	var words []string
	if f.From != "" {
		words = append(words, "from="+f.From)
		about, q.Sender, err = s.findTraced(f.From)
		if err != nil {
			return Trace{}, err
		}
	}
	if f.To != "" {
		words = append(words, "to="+f.To)
		receiver, whole, err := s.findTraced(f.To)
		if err != nil {
			return Trace{}, err
		}
		about = cmp.Or(receiver, about)
		q.Recipient = whole
	}
	if f.ID != "" {
		words = append(words, "id="+f.ID)
	}
	if !f.Since.IsZero() {
		words = append(words, "since="+f.Since.UTC().Format(time.RFC3339))
	}
	if err := audit.About(ctx, about, strings.Join(words, " ")); err != nil {
		return t, err
	}
	q.Keep = s.Commit.TraceFor()
	t.Keep = q.Keep
	if q.Keep == 0 {
		return t, mailstore.NewError(mailstore.ErrNotPermitted,
			"the trace is off (log.trace is 0, or log.addresses is off); "+
				"switch it on with altmail config set log.trace 7d")
	}
	silent := s.Trace.FlushCluster(ctx)
	t.Result, err = trace.Search(ctx, s.Lookup, q)
	if err != nil {
		return t, err
	}
	addNote := func(applies bool, format string, a ...any) {
		if applies {
			t.Notes = append(t.Notes, fmt.Sprintf(format, a...))
		}
	}
	addNote(t.Narrowed, "only the accounts that the addresses lead to were read; "+
		"--all-accounts also finds mail of a former owner, and other mail that names an address")
	addNote(t.More, "only the newest %d events are shown; ask for fewer with --to, --from or --since", maxTraced)
	addNote(t.Dropped > 0,
		"events dropped during floods of refused mail: %d; the mail log of each node has them", t.Dropped)
	addNote(t.Replaced > 0,
		"hours in which an account had too many events, so that its oldest were dropped: %d", t.Replaced)
	addNote(silent > 0, "nodes that did not answer: %d; their last refusals may be missing", silent)
	return t, nil
}

// findTraced returns the account that receives mail for an address, and the account whose main
// address it is. Either is 0 if there is none.
func (s *Tracer) findTraced(address string) (receiver, whole mailstore.AccountID, err error) {
	address = strings.Trim(address, "<> ")
	target, err := s.Lookup.FindRecipient(address)
	if err == nil {
		receiver = target.Account
	} else if !errors.Is(err, mailstore.ErrNoAddress) {
		return 0, 0, err
	}
	i, err := s.Lookup.AccountByAddress(address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return receiver, 0, nil
	}
	if err != nil {
		return 0, 0, err
	}
	if len(i.Addresses) > 0 && isSameAddress(i.Addresses[0], address) {
		whole = i.ID
	}
	return receiver, whole, nil
}

func isSameAddress(a, b string) bool {
	return strings.EqualFold(address.WithCleanDomain(a), address.WithCleanDomain(b))
}

// TraceAccount returns up to limit events of an account, or all if it is 0, newest first. search
// is looked for in senders, recipients and ids. The events reveal no other recipient of incoming
// mail, and nothing of another account. A refusal at another node appears within a few seconds.
// While the trace is off there are none.
func (s *Tracer) TraceAccount(ctx context.Context, a *lookup.Account, search string, limit int) ([]TraceEvent, error) {
	q := trace.Query{Owner: a, Text: strings.Trim(search, "<> "), Limit: limit, Keep: s.Commit.TraceFor()}
	if q.Keep == 0 {
		return nil, nil
	}
	const unreadable = "the history of the account's mail cannot be read now; try again later"
	if err := s.Trace.Flush(ctx, false); err != nil {
		return nil, mailstore.NewError(err, unreadable)
	}
	found, err := trace.Search(ctx, s.Lookup, q)
	if err != nil {
		return nil, mailstore.NewError(err, unreadable)
	}
	slices.Reverse(found.Events)
	return found.Events, nil
}

// QueuedMail is a message that waits for some recipients of one domain.
type QueuedMail struct {
	ID     string    `json:"id"`
	Queued time.Time `json:"queued"`
	Next   time.Time `json:"next,omitzero"` // the next attempt; zero unless it is waiting
	To     []string  `json:"to"`            // those that do not have it yet
	State  string    `json:"state"`         // waiting, sending or held
	Reply  string    `json:"reply"`         // the last one for the first of To
}

// errListFull ends a scan that has enough.
var errListFull = errors.New("the list is full")

// ListOwnQueue returns up to limit of an account's unfinished entries, or all if it is 0, oldest first.
func (s *Tracer) ListOwnQueue(ctx context.Context, a *lookup.Account, limit int) (list []QueuedMail, err error) {
	err = s.Lookup.Queue(ctx, lookup.QueueFilter{Account: a.ID()}, func(e *lookup.Entry) error {
		m := QueuedMail{ID: e.ID.QueueID(), Queued: time.UnixMilli(int64(e.Created)).UTC()}
		switch {
		case e.Hold != mailstore.NotHeld:
			m.State = "held"
		case e.Sending:
			m.State = "sending"
		default:
			m.State = "waiting"
			m.Next = time.UnixMilli(int64(e.Due)).UTC()
		}
		for i, to := range e.To {
			if e.Status[i] != mailstore.Pending {
				continue
			}
			m.To = append(m.To, to.Address)
			if len(m.To) == 1 {
				m.Reply = e.Replies[i].Text
			}
		}
		list = append(list, m)
		if len(list) == limit {
			return errListFull
		}
		return nil
	})
	if err != nil && !errors.Is(err, errListFull) {
		return nil, mailstore.NewError(err, "Your outgoing mail cannot be listed just now. Try again later.")
	}
	return list, nil
}
