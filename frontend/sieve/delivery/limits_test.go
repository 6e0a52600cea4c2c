package delivery_test

import (
	"fmt"
	"testing"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// newLimitedWorld allows two new recipients a day, and begins an hour after midnight.
func newLimitedWorld(t *testing.T, script string) *world {
	w := newWorld(t, `if header :matches "message-id" "<*@*" { }`+script)
	w.s.Advance(w.s.Now().Truncate(24 * time.Hour).Add(25 * time.Hour).Sub(w.s.Now()))
	w.limits = commit.SendLimits{Recipients: 4, NewRecipients: 2}
	return w
}

func (w *world) readSending() lookup.Sending {
	s, err := w.a.Sending(w.s.Now())
	w.must(err)
	return s
}

func TestComputedTargetsCount(t *testing.T) {
	for _, script := range []string{`redirect "${1}@other.example";`, `notify "mailto:${1}@other.example"; discard;`} {
		w := newLimitedWorld(t, script)
		w.deliver("a", "b", "c")
		if q := w.queue(); len(q) != 3 || q[0].Hold+q[1].Hold+q[2].Hold != mailstore.HoldLimit {
			t.Errorf("%s: one of three entries must be held", script)
		}
		w.deliver("d", "e")
		if s := w.readSending(); s.Frozen != mailstore.HoldStolen {
			t.Errorf("%s: %+v", script, s)
		}
	}
}

// The operator may delete a held entry.
func TestHeldRedirectKeepsMessage(t *testing.T) {
	w := newLimitedWorld(t, `redirect "${1}@other.example";`)
	w.deliver("a", "b")
	f := w.filter(mail("c"))
	to := []commit.Recipient{{Account: w.a.ID(), Filter: f}}
	w.must(w.s.Commit.Deliver(ctx, commit.NewOp(), f.Message.Message, to)[0])
	w.want("INBOX", 3)
	if got := to[0].Queued; got != (commit.Queued{Hold: mailstore.HoldLimit, Alert: true}) {
		t.Errorf("no alert: %+v", got)
	}
}

func TestLastingRedirectHasNoLimit(t *testing.T) {
	w := newLimitedWorld(t, `redirect "carl@other.example";`)
	w.deliver("a", "b", "c", "d", "e", "f")
	w.want("", 6)
}

// Strangers choose the recipients of replies, so these end at the limit and stop no other mail.
func TestRepliesEndAtSendingLimits(t *testing.T) {
	w := newLimitedWorld(t, `vacation "away"; discard;`)
	for n := range 6 {
		f := w.filter(mail("1"))
		f.Message.From = fmt.Sprintf("u%d@remote.example", n)
		w.must(w.try(f))
	}
	w.want("", 2)
	if s := w.readSending(); s.Frozen != mailstore.NotHeld || s.New != 0 || s.Exceeded != mailstore.LimitNewRecipients {
		t.Errorf("%+v", s)
	}
}
