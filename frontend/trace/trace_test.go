package trace

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const week = 7 * 24 * time.Hour

type rig struct {
	*storetest.Stack
	t        *testing.T
	keep     atomic.Int64
	recorder *Recorder
	anna, bo *lookup.Account
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t}
	r.keep.Store(int64(week))
	r.Stack = storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond, TraceFor: func() time.Duration { return time.Duration(r.keep.Load()) }})
	start := r.Now() // the limits see a clock that stands still
	r.recorder = New(Config{Lookup: r.Lookup, Commit: r.Commit, Log: slog.New(slog.DiscardHandler)})
	r.recorder.now = func() time.Time { return start }
	r.anna, r.bo = r.Account("anna@example.org", "password"), r.Account("bo@example.org", "password")
	return r
}

func (r *rig) deliver(to ...commit.Recipient) {
	r.t.Helper()
	m, err := ingest.Message([]byte("From: author@paper.example\r\nMessage-ID: <one@paper.example>\r\n\r\nText.\r\n"))
	testkit.NoError(r.t, err)
	m.Arrival = mailstore.Arrival{Service: "submission", Remote: "192.0.2.1", From: "sender@paper.example", Author: FindAuthor(m.Raw, "")}
	testkit.NoError(r.t, errors.Join(r.Commit.Deliver(r.t.Context(), commit.NewOp(), &m, to)...))
}

func (r *rig) refuse(client, to string) {
	e := mailstore.TraceEvent{Outcome: mailstore.TraceRefused, To: []string{to}, Arrival: mailstore.Arrival{Remote: client}}
	r.recorder.Record(commit.Traced{TraceEvent: e, Ring: mailstore.RingRefused}, client)
}

func (r *rig) search(q Query) Result {
	r.t.Helper()
	q.Keep = 1000 * week // also show what has expired and is still stored
	testkit.NoError(r.t, r.recorder.Flush(r.t.Context(), true))
	found, err := Search(r.t.Context(), r.Lookup, q)
	testkit.NoError(r.t, err)
	return found
}

func (r *rig) wantEvents(q Query, n int) []Event {
	r.t.Helper()
	events := r.search(q).Events
	if len(events) != n {
		r.t.Fatalf("%d events, want %d; the first are %+v", len(events), n, events[:min(len(events), 3)])
	}
	return events
}

func (r *rig) countEntries() (n uint64) {
	for _, g := range r.Mail() {
		proposals, _ := r.Solo(g).Counts()
		n += proposals
	}
	return n
}

func (r *rig) runDriver() {
	for d := r.Commit.NewDriver(); d.Step(r.t.Context()); {
		r.Check()
	}
}

// findNeighbour returns another account in the group of a.
func (r *rig) findNeighbour(a *lookup.Account) *lookup.Account {
	for i := 0; ; i++ {
		if b := r.Account(fmt.Sprintf("user%d@example.org", i), "password"); b.Group() == a.Group() {
			return b
		}
	}
}

func TestDeliveryCarriesItsEvents(t *testing.T) {
	r := newRig(t)
	sender, before := r.findNeighbour(r.anna), r.countEntries()
	r.deliver(commit.Recipient{Account: r.anna.ID(), Sender: sender.ID(), Mailbox: "Missing", Junk: true, Note: "private"})
	if e := r.wantEvents(Query{}, 1)[0]; e.Outcome != "junk" || e.Detail != "in INBOX; private" || e.Remote == "" {
		t.Errorf("the operator sees %+v", e)
	}
	if n := r.countEntries() - before; n != 1 {
		t.Errorf("%d log entries", n)
	}
	if e := r.wantEvents(Query{Owner: sender}, 1)[0]; e.Outcome != "delivered" || e.Detail != "" || e.Mailboxes != nil {
		t.Errorf("the sender sees %+v", e)
	}
	if e := r.wantEvents(Query{Owner: r.anna, Text: "PAPER"}, 1)[0]; e.Remote != "" {
		t.Errorf("the recipient sees the sender's address %s", e.Remote)
	}
	r.refuse("client", "nobody@example.org")
	r.wantEvents(Query{Owner: r.anna, Text: "nobody"}, 0)
	r.wantEvents(Query{Owner: r.bo}, 0)
}

func TestLockedAccountHasOnlyTheEnvelope(t *testing.T) {
	r := newRig(t)
	_, _, err := r.Commit.LockAccount(t.Context(), r.anna.ID(), []byte("password"))
	testkit.NoError(t, err)
	r.deliver(commit.Recipient{Account: r.anna.ID()}, commit.Recipient{Account: r.bo.ID()})
	r.wantEvents(Query{From: "sender@paper.example"}, 2)
	for _, q := range []Query{{From: "author@paper.example"}, {ID: "one@paper.example"}} {
		if e := r.wantEvents(q, 1)[0]; e.To != r.bo.Address() {
			t.Errorf("%+v finds %+v", q, e)
		}
	}
}

func TestFloodHidesNothingElse(t *testing.T) {
	r := newRig(t)
	r.deliver(commit.Recipient{Account: r.anna.ID()})
	before := r.countEntries()
	const flood = 3000
	for i := range flood {
		r.refuse("flooder", []string{"anna@example.org", "guess@example.org"}[i%2])
	}
	r.refuse("other", "typo@example.org")
	for i := range flood {
		r.refuse(fmt.Sprint("bot", i), "guess@example.org")
	}
	r.refuse("flooder", "bo+tag@example.org")
	r.wantEvents(Query{To: "typo@example.org"}, 1)
	r.wantEvents(Query{Owner: r.bo}, 1)
	r.wantEvents(Query{From: "paper.example"}, 1)
	all := r.search(Query{})
	if n := len(all.Events); n > bucketSize+freeRefusals+2 || n+int(all.Dropped) != 2*flood+3 {
		t.Errorf("%d events and %d dropped ones", n, all.Dropped)
	}
	if n := r.countEntries() - before; n > 5 {
		t.Errorf("%d log entries", n)
	}
	if newest := r.search(Query{Limit: 10}); len(newest.Events) != 10 || !newest.More {
		t.Errorf("%d events within a limit of 10", len(newest.Events))
	}
}

func TestRefusalsWaitForAMajority(t *testing.T) {
	r := newRig(t)
	r.refuse("client", "anna@example.org")
	r.Solo(r.anna.Group()).After(func(cluster.Proposal) error { return cluster.ErrUnavailable })
	if err := r.recorder.Flush(t.Context(), false); err == nil {
		t.Fatal("no error")
	}
	r.refuse("client", "bo@example.org")
	r.Solo(r.anna.Group()).After(nil)
	r.wantEvents(Query{}, 2)
}

func TestEventsExpire(t *testing.T) {
	r := newRig(t)
	r.deliver(commit.Recipient{Account: r.anna.ID()})
	r.refuse("client", "nobody@example.org")
	r.wantEvents(Query{}, 2)
	r.Advance(week - time.Hour)
	r.deliver(commit.Recipient{Account: r.bo.ID()})
	r.runDriver()
	r.wantEvents(Query{}, 3)
	r.Advance(2 * time.Hour)
	r.runDriver()
	r.wantEvents(Query{}, 1)
	r.keep.Store(0)
	r.deliver(commit.Recipient{Account: r.anna.ID()})
	r.runDriver()
	if oldest := r.search(Query{}).Oldest; !oldest.IsZero() {
		t.Errorf("the trace is off and has events since %v", oldest)
	}
}

func TestEventsGoWithTheirAccount(t *testing.T) {
	r := newRig(t)
	neighbour := r.findNeighbour(r.anna)
	for range 3 {
		r.deliver(commit.Recipient{Account: r.anna.ID()}, commit.Recipient{Account: neighbour.ID()})
		r.Advance(time.Hour)
	}
	r.refuse("client", "anna@example.org")
	testkit.NoError(t, r.Commit.CloseAccount(t.Context(), r.anna.ID()))
	r.wantEvents(Query{}, 3)
	r.runDriver()
	r.Check() // it reports a row that is left
	r.wantEvents(Query{Owner: neighbour}, 3)
}

func TestMatchesAddress(t *testing.T) {
	for _, c := range []struct {
		pattern, address string
		want             bool
	}{
		{"<Anna@Example.org>", `"anna"+x@EXAMPLE.org`, true},
		{"anna+x@example.org", "anna@example.org", false},
		{"@example.org", "a@mail.example.org", true},
		{"example.org", "a@badexample.org", false},
		{"räv.example", "a@xn--rv-via.example", true},
	} {
		if got := matchesAddress(foldAddress(c.pattern), c.address); got != c.want {
			t.Errorf("%s and %s: %v", c.pattern, c.address, got)
		}
	}
}

func TestHideSubject(t *testing.T) {
	for _, c := range [][3]string{
		{"Your test results", `550 "your test res..." is spam`, `550 "[subject]..." is spam`},
		{"=?utf-8?q?L=C3=B6nebesked?=", "550 no L??nebesked here", "550 no [subject] here"},
		{"Fired", "250 ok: Fired", "250 ok: [subject]"},
		{"", "250 ok", "250 ok"},
	} {
		if got := HideSubject(c[1], []byte("Subject: "+c[0]+"\r\n\r\n")); got != c[2] {
			t.Errorf("%q becomes %q", c[1], got)
		}
	}
}

func FuzzHeader(f *testing.F) {
	f.Add("From: a@b.example\r\nSubject: =?utf-8?q?x_y_z?=\r\nMessage-ID: <a@b>\r\n\r\n", "550 x y z")
	f.Fuzz(func(t *testing.T, header, reply string) {
		raw := []byte(header)
		FindMessageID(raw)
		if author := FindAuthor(raw, ""); author != "" && !strings.Contains(author, "@") {
			t.Errorf("the author is %q", author)
		}
		if !slices.Equal(raw, []byte(header)) || HideSubject(reply, raw) == "" && reply != "" {
			t.Error("the message has changed, or the reply is lost")
		}
	})
}

func TestOwnerSeesRefusalsOfSwitchedOffAlias(t *testing.T) {
	r := newRig(t)
	for _, alias := range []string{"shop@example.org", "bo+anna@example.org"} {
		testkit.NoError(t, r.Commit.ChangeAccount(t.Context(), r.anna.ID(), func(c *commit.AccountChange) error {
			c.Add, c.Aliases[alias] = alias, lookup.Alias{Off: true}
			return nil
		}))
		r.refuse("192.0.2.1", alias)
	}
	r.wantEvents(Query{Owner: r.bo}, 0)
	r.wantEvents(Query{Owner: r.anna}, 2)
}
