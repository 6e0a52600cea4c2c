package queue

import (
	"context"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
)

// A message that panics its sender is held like one that crashes it, and other mail goes on.
func TestPanicInAttemptHoldsEntry(t *testing.T) {
	w := newWorld(t)
	w.start(1, func(_ byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		if m.To[0].Address == "poison@example.net" {
			panic("odd")
		}
		return deliver()
	}, func(c *Config) { c.ReplyTimeout = time.Second })
	w.sendTo(1, "poison@example.net")
	testkit.WaitUntil(w, 2*time.Minute, "the hold", func() bool { return w.entries()[0].Hold == mailstore.HoldCrashed })
	w.sendTo(1, "bo@example.net")
	testkit.WaitUntil(w, 2*time.Minute, "the other delivery", func() bool { return len(w.entries()) == 1 })
	r := w.runners[0]
	testkit.WaitUntil(w, 2*time.Minute, "free slots", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.running == 0 && len(r.active) == 0
	})
	w.equal(w.notices())
}

type panickingResolver struct{ client }

func (panickingResolver) Resolve(context.Context, string) (*smtpclient.Destination, *smtpclient.Result) {
	panic("odd")
}

func TestPanicInLookupDefersEntry(t *testing.T) {
	w := newWorld(t)
	w.start(1, accepting, func(c *Config) { c.Client = panickingResolver{} })
	w.sendTo(1, "bo@example.net")
	testkit.WaitUntil(w, 2*time.Minute, "a finished attempt", func() bool {
		e := w.entries()[0]
		return e.Attempts > 0 && !e.Sending && e.Status[0] == mailstore.Pending
	})
}
