package smtp

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore"
)

func TestFreezeHoldsMailToOtherAccounts(t *testing.T) {
	p := newProvider(t)
	staff := p.s.Account("staff@here.example", "secret")
	testkit.NoError(t, p.s.Commit.SetPostmaster(t.Context(), staff.ID()))
	testkit.NoError(t, p.s.Commit.SetForward(t.Context(), "bo@here.example", []string{"bo@example.net"}))
	c := p.connect(Submission)
	testkit.NoError(t, p.s.Commit.SetSending(t.Context(), p.anna.ID(), nil, new(true)))
	const from = "From: anna@here.example"
	c.talk(dialogue("<anna@here.example>", "<bo+x@here.example>", from, "250 2.0.0 queued"))
	c.talk(dialogue("<anna@here.example>", "<staff@here.example>", from, "250 2.0.0 queued"))
	c.talk(dialogue("<anna@here.example>", "<postmaster@here.example>", from, "250 2.0.0 stored"))
	c.talk(dialogue("<anna@here.example>", "<anna@here.example>", from, "250 2.0.0 stored"))
	p.inbox(p.bo, 0)
	p.inbox(staff, 1)
	entries, _ := p.queue(2)
	for _, e := range entries {
		if e.Hold != mailstore.HoldOperator || e.Account != p.anna.ID() {
			t.Errorf("%v: hold %q", e.To, e.Hold)
		}
	}
}

func TestSuspensionStopsOpenTransaction(t *testing.T) {
	p := newProvider(t)
	c := p.connect(Submission)
	c.talk("C: MAIL FROM:<anna@here.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 250")
	testkit.NoError(t, p.s.Commit.SuspendAccount(t.Context(), p.anna.ID()))
	c.talk("C: DATA\nS: 354\nC: " + `From: anna@here.example\n\ntext\n.` + "\nS: 5")
	p.inbox(p.bo, 0)
}

func TestOutgoingMailIsFiltered(t *testing.T) {
	rspamd := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		raw, err := io.ReadAll(r.Body)
		if err != nil || r.Header.Get("User") != "anna@here.example" {
			t.Errorf("user %q, %v", r.Header.Get("User"), err)
		}
		_, action, _ := strings.Cut(string(raw), "X-Verdict: ")
		action, _, _ = strings.Cut(action, "\r\n")
		fmt.Fprintf(w, `{"action": %q}`, action)
	}))
	defer rspamd.Close()
	p := newProvider(t)
	p.judge = junk.New(junk.Config{Lookup: p.s.Lookup, Log: slog.New(slog.DiscardHandler), Rspamd: rspamd.Listener.Addr().String(), Timeout: time.Minute, Bounces: true})
	p.limits.NewRecipients = 200
	c := p.connect(Submission)
	send := func(to, action, reply string) {
		t.Helper()
		c.talk(dialogue("<anna@here.example>", to, `From: anna@here.example\nX-Verdict: `+action, reply))
	}
	send("<cia@example.net>", "reject", "550 5.7.1")
	send("<cia@example.net>", "soft reject", "451 4.7.1")
	send("<bo@here.example>", "reject", "550 5.7.1")
	send("<bo@here.example>", "add header", "250")
	p.inbox(p.bo, 0)
	send("<held@example.net>", "add header", "250")
	send("<free@example.net>", "greylist", "250")
	p.inbox(p.anna, 1) // the notice of the hold
	entries, texts := p.queue(2)
	for i, e := range entries {
		if e.Hold == mailstore.HoldSpam != (e.To[0].Address == "held@example.net") || strings.Contains(texts[i], "X-Spam") {
			t.Errorf("%v: hold %q\n%s", e.To, e.Hold, texts[i])
		}
	}
	for i := range 40 { // enough for a freeze even if midnight falls between them
		send(fmt.Sprintf("<u%d@example.net>", i), "reject", "550 5.7.1")
	}
	if s, err := p.anna.Sending(p.s.Now()); err != nil || s.Frozen != mailstore.HoldStolen || s.Entries != 2 {
		t.Errorf("after many refusals: %+v, %v", s, err)
	}
}
