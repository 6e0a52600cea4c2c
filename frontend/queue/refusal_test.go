package queue

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// refuse returns the outcome of a refusal, as the SMTP client reports it.
func refuse(m *smtpclient.Message, status smtpclient.Status, code string, cause refusal.Cause) smtpclient.Outcome {
	o := answer(m, status, code)
	for i := range o.Results {
		r := &o.Results[i]
		r.Cause, r.Remote, r.Reply = cause, "mx.example.net", r.Reply+" for <"+m.To[i].Address+">"
	}
	o.Blocklisted, o.RateLimited = cause == refusal.Blocklisted, cause == refusal.RateLimit
	o.Pass = o.Blocklisted
	return o
}

// awaitIdle waits until a runner has a paused destination and no attempt.
func (w *world) awaitIdle(r *Runner) {
	w.Helper()
	testkit.WaitUntil(w, 2*time.Minute, "the pause", func() bool {
		paused := r.Stats().Down > 0
		r.mu.Lock()
		defer r.mu.Unlock()
		return paused && r.running == 0
	})
}

func TestBlocklistedNodesLeaveMailToTheCleanOne(t *testing.T) {
	w := newWorld(t)
	var listed atomic.Bool
	listed.Store(true)
	w.start(5, func(node byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		if node < 5 && listed.Load() {
			return refuse(m, smtpclient.Deferred, "4.7.1", refusal.Blocklisted)
		}
		return deliver()
	}, func(c *Config) { c.ReplyTimeout = 20 * time.Second })
	for range 16 {
		w.sendTo(1, "bo@example.net")
	}
	w.equal(w.drained(), slices.Repeat([]string{"5 bo@example.net"}, 16)...)
	r := w.runners[0]
	if got := r.Blocklistings(); len(got) != 1 || got[0].Host != "mx.example.net" || got[0].Reply != "reply 4.7.1 for <...>" {
		t.Fatalf("the alarm is %+v", got)
	}
	listed.Store(false)
	r.mu.Lock()
	r.dests["example.net"].until = time.Time{} // the probe is due
	r.mu.Unlock()
	testkit.WaitUntil(w, 2*time.Minute, "the end of the alarm", func() bool {
		w.sendTo(1, "bo@example.net")
		w.drained()
		return len(r.Blocklistings()) == 0
	})
}

func TestRateLimitPausesDestination(t *testing.T) {
	w := newWorld(t)
	for range 40 {
		w.sendTo(1, "bo@example.net")
	}
	var tries atomic.Int32
	paused := make(chan struct{})
	w.start(1, func(_ byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		if tries.Add(1) == 1 { // a success that began before the pause must not end it
			<-paused
			return deliver()
		}
		return refuse(m, smtpclient.Deferred, "4.7.28", refusal.RateLimit)
	}, nil)
	r := w.runners[0]
	testkit.WaitUntil(w, 2*time.Minute, "the pause", func() bool { return r.Stats().Down == 1 })
	close(paused)
	w.awaitIdle(r)
	if n := tries.Load(); n > firstWindow {
		t.Errorf("%d transactions", n)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if text := r.dests["example.net"].explainWait().Reply; strings.Contains(text, "bo@") {
		t.Errorf("other accounts would read %q", text)
	}
}

func TestReleaseRenewsLifetime(t *testing.T) {
	w := newWorld(t)
	testkit.NoError(t, w.s.Commit.SetSending(t.Context(), w.anna.ID(), nil, new(true)))
	w.sendTo(1, "bo@example.net")
	w.s.Advance(200 * time.Hour)
	w.start(1, func(_ byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		if m.FirstTry {
			return refuse(m, smtpclient.Deferred, "4.2.0", refusal.Greylisting)
		}
		return deliver()
	}, func(c *Config) { c.Retry, c.DelayNotice = []time.Duration{time.Minute, time.Hour}, 4*time.Hour })
	_, _, err := w.s.Commit.ChangeQueue(t.Context(), commit.QueueRelease, lookup.QueueFilter{})
	testkit.NoError(t, err)
	testkit.WaitUntil(w, 2*time.Minute, "the first attempt", func() bool { return w.runners[0].Stats().Results != [3]uint64{} })
	w.equal(w.notices())
	if e := w.entries()[0]; e.Due-e.Released > 30*60*1000 {
		t.Errorf("the retry is due %d ms after the release", e.Due-e.Released)
	}
}

// sendMany queues n messages, and waits until each has failed or is held.
func (w *world) sendMany(n int, envelope func(i int) mailstore.Envelope) lookup.Sending {
	return w.sendWithCause(n, commit.CauseIncoming, envelope)
}

func (w *world) sendWithCause(n int, cause commit.Cause, envelope func(i int) mailstore.Envelope) lookup.Sending {
	m, err := ingest.Message([]byte(text))
	testkit.NoError(w, err)
	for i := range n {
		out := w.runners[0].Outgoing(w.anna.ID(), envelope(i))
		out.Cause = cause
		_, _, err = w.s.Commit.Send(w.Context(), commit.NewOp(), &m, out, nil)
		testkit.NoError(w, err)
		testkit.WaitUntil(w, 2*time.Minute, "the result", func() bool {
			return !slices.ContainsFunc(w.entries(), func(e *lookup.Entry) bool { return e.Hold == mailstore.NotHeld })
		})
	}
	s, err := w.anna.Sending(w.s.Now())
	testkit.NoError(w, err)
	return s
}

func TestWhichRefusalsCount(t *testing.T) {
	for _, c := range []struct {
		code             string
		cause            refusal.Cause
		freezes, stopped bool
	}{
		{"5.4.1", refusal.UnknownRecipient, true, true},
		{"5.7.1", refusal.UnknownRecipient, true, false},
		{"5.1.3", refusal.UnknownRecipient, true, false}, // after the dot
		{"5.7.1", refusal.Content, true, false},
		{"5.7.26", refusal.Authentication, false, false},
		{"5.2.2", refusal.FullMailbox, false, false},
		{"5.3.4", refusal.Size, false, false},
	} {
		t.Run(c.code+" "+c.cause.String(), func(t *testing.T) {
			w := newWorld(t)
			w.s.Advance(w.s.Now().Truncate(24 * time.Hour).Add(25 * time.Hour).Sub(w.s.Now())) // away from midnight
			w.start(1, func(_ byte, m *smtpclient.Message, _ func() smtpclient.Outcome) smtpclient.Outcome {
				o := refuse(m, smtpclient.Failed, c.code, c.cause)
				if c.code == "5.1.3" {
					o.Results[0].Stage = refusal.Data
				}
				return o
			}, func(c *Config) { c.Limits.NewRecipients = 200 })
			envelope := func(from, forwarded string, distinct int) func(int) mailstore.Envelope {
				return func(i int) mailstore.Envelope {
					return mailstore.Envelope{From: from, Forwarded: forwarded, To: []mailstore.Addressee{{Address: fmt.Sprintf("u%d@example.net", i%distinct)}}}
				}
			}
			const anna = "anna@example.org"
			if w.sendMany(10, envelope("", anna, 1)).ForwardingOff {
				t.Error("refusals of the null sender end forwarding")
			}
			if got := w.sendMany(10, envelope(anna, anna, 1)).ForwardingOff; got != c.stopped {
				t.Errorf("forwarding has stopped: %t", got)
			}
			if got := w.sendMany(20, envelope(anna, "", 20)).Frozen; got == mailstore.HoldStolen != c.freezes {
				t.Errorf("frozen: %q", got)
			}
		})
	}
}

func TestRefusalsOfNullSenderCount(t *testing.T) {
	for name, c := range map[string]struct {
		envelope mailstore.Envelope
		cause    commit.Cause
		refusal  refusal.Cause
		want     mailstore.Hold
	}{
		"forward":      {mailstore.Envelope{Forwarded: "anna@example.org"}, commit.CauseIncoming, refusal.UnknownRecipient, mailstore.HoldStolen},
		"notification": {mailstore.Envelope{Automatic: true}, commit.CauseIncoming, refusal.UnknownRecipient, mailstore.HoldStolen},
		"content":      {mailstore.Envelope{Automatic: true}, commit.CauseIncoming, refusal.Content, mailstore.NotHeld},
		"computed":     {mailstore.Envelope{Automatic: true}, commit.CauseComputed, refusal.UnknownRecipient, mailstore.NotHeld},
		"reply":        {mailstore.Envelope{Automatic: true}, commit.CauseReply, refusal.UnknownRecipient, mailstore.NotHeld},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.s.Advance(w.s.Now().Truncate(24 * time.Hour).Add(25 * time.Hour).Sub(w.s.Now())) // away from midnight
			w.start(1, func(_ byte, m *smtpclient.Message, _ func() smtpclient.Outcome) smtpclient.Outcome {
				return refuse(m, smtpclient.Failed, "5.1.1", c.refusal)
			}, func(c *Config) { c.Limits.NewRecipients = 200 })
			s := w.sendWithCause(20, c.cause, func(i int) mailstore.Envelope {
				c.envelope.To = []mailstore.Addressee{{Address: fmt.Sprintf("u%d@example.net", i)}}
				return c.envelope
			})
			if s.Frozen != c.want {
				t.Errorf("%+v", s)
			}
		})
	}
}

func TestStrangersContentPausesNothing(t *testing.T) {
	const byURL, byIP = "unusual rate of mail containing one of your URL domains", "unusual rate of mail originating from your IP address"
	forwarded := mailstore.Envelope{Forwarded: "anna@example.org"}
	for _, c := range []struct {
		envelope mailstore.Envelope
		stage    refusal.Stage
		reply    string
		pauses   bool
	}{
		{forwarded, refusal.Data, byURL, false},
		{mailstore.Envelope{Automatic: true}, refusal.Data, byURL, false},
		{forwarded, refusal.Data, byIP, true},
		{forwarded, refusal.Mail, "rate limit reached", true},
		{mailstore.Envelope{}, refusal.Data, byURL, true},
	} {
		a := &attempt{hop: &nextHop{}, entry: &lookup.Entry{Envelope: c.envelope}}
		o := smtpclient.Outcome{RateLimited: true, Results: []smtpclient.Result{{Cause: refusal.RateLimit, Stage: c.stage, Reply: c.reply}}}
		if _, got := a.findPause(&o); got != c.pauses {
			t.Errorf("%q at stage %d of %+v: pause %t", c.reply, c.stage, c.envelope, got)
		}
	}
}
