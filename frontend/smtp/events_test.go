package smtp

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/mailstore/lookup"
)

func TestEventsOfJunkAndRefusals(t *testing.T) {
	rspamd := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		raw, _ := io.ReadAll(r.Body)
		_, action, _ := strings.Cut(string(raw), "X-Verdict: ")
		action, _, _ = strings.Cut(action, "\r\n")
		fmt.Fprintf(w, `{"action": %q, "messages": {"smtp_message": "no to Private matters"}}`, action)
	}))
	defer rspamd.Close()
	p, log := newProvider(t), slog.New(slog.DiscardHandler)
	recorder := trace.New(trace.Config{Lookup: p.s.Lookup, Commit: p.s.Commit, Log: log})
	p.change = func(c *Config) { c.Trace, c.MaxMessage = recorder, 100<<10 }
	user := p.connect(Submission)
	p.judge = junk.New(junk.Config{Lookup: p.s.Lookup, Log: log, Rspamd: rspamd.Listener.Addr().String(), Timeout: time.Minute})
	testkit.NoError(t, p.s.Commit.SetForward(t.Context(), "bo@here.example", []string{"bo@example.net"}))
	mx := p.connect(MX)
	const header = `From: author@paper.example\nSubject: Private matters\nX-Verdict: `
	mx.talk(dialogue("<a@far.example>", "<bo@here.example>", header+"add header", "250"))
	mx.talk(dialogue("<b@far.example>", "<bo@here.example>", header+"reject", "550"))
	mx.talk(dialogue("<c@far.example>", "<bo@here.example>", header+`none\n`+strings.Repeat(`\n`+strings.Repeat("x", 900), 200), "552"))
	user.talk(dialogue("<anna@here.example>", "<bo@here.example>", "From: somebody@here.example", "550"))
	user.talk(dialogue("<anna@here.example>", "<bo@here.example>", "From: anna@here.example", "250"))
	testkit.NoError(t, p.s.Commit.SetQuota(t.Context(), p.bo.ID(), 0, 1))
	p.connect(Submission).talk("C: MAIL FROM:<anna@here.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 452")
	testkit.NoError(t, recorder.Flush(t.Context(), true))

	for a, want := range map[*lookup.Account][]string{
		p.bo: {
			"a@far.example author@paper.example junk: in Junk; judged as junk by rspamd; not forwarded: junk",
			"anna@here.example  deferred: 452 4.2.2 mailbox is full",
			"anna@here.example  delivered: in INBOX",
			"anna@here.example  forwarded: by a rule of the address for bo@here.example",
			"b@far.example author@paper.example refused: 550 5.7.1 no to [subject] (rspamd)",
			"c@far.example author@paper.example refused: 552 5.3.4 message is too big",
		},
		p.anna: {
			"anna@here.example  deferred: 452 4.2.2 mailbox is full",
			"anna@here.example  delivered: ",
			"anna@here.example somebody@here.example refused: " + replyText(errHeaderNotOwn),
		},
	} {
		found, err := trace.Search(t.Context(), p.s.Lookup, trace.Query{Owner: a, Keep: time.Hour})
		testkit.NoError(t, err)
		var got []string
		for _, e := range found.Events {
			got = append(got, fmt.Sprintf("%s %s %s: %s", e.From, e.Author, e.Outcome, e.Detail))
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("%s sees\n%s", a.Address(), strings.Join(got, "\n"))
		}
	}
}

func TestEventOfForbiddenForward(t *testing.T) {
	p := newProvider(t)
	testkit.NoError(t, p.s.Commit.SetForward(t.Context(), "bo@here.example", []string{"bo@example.net"}))
	p.setTerms(p.bo, lookup.StepNone, lookup.Plan{})
	p.connect(MX).talk(dialogue("<a@far.example>", "<bo@here.example>", "From: a@far.example", "250"))
	found, err := trace.Search(t.Context(), p.s.Lookup, trace.Query{Owner: p.bo, Keep: time.Hour})
	if err != nil || len(found.Events) != 1 || !strings.Contains(found.Events[0].Detail, "not forwarded: not allowed") {
		t.Errorf("%+v, %v", found.Events, err)
	}
}
