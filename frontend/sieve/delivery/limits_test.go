package delivery_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// newLimitedWorld allows two new recipients a day, and begins an hour after midnight.
func newLimitedWorld(t *testing.T, script string) *world {
	w := newWorld(t, `if header :matches "message-id" "<*@*" { }`+script)
	w.s.Advance(w.s.Now().Truncate(24 * time.Hour).Add(25 * time.Hour).Sub(w.s.Now()))
	w.setLimits(commit.SendLimits{Recipients: 4, NewRecipients: 2})
	return w
}

func (w *world) readSending() lookup.Sending {
	s, err := w.a.Sending(w.s.Now())
	testkit.NoError(w, err)
	return s
}

var computingScripts = []string{`redirect "${1}@other.example";`, `notify "mailto:${1}@other.example";`}

// Strangers choose such targets, so these end at the limit and stop no other mail.
func TestComputedTargetsEndAtSendingLimits(t *testing.T) {
	for i, script := range computingScripts {
		w := newLimitedWorld(t, script)
		w.deliver("a", "b", "c", "d", "e", "f")
		if q := w.queue(); len(q) != 2 || q[0].Hold+q[1].Hold != mailstore.NotHeld {
			t.Errorf("%s: two entries must leave", script)
		}
		if s := w.readSending(); s.Frozen != mailstore.NotHeld || s.New != 0 || s.Exceeded != mailstore.LimitNewRecipients {
			t.Errorf("%s: %+v", script, s)
		}
		w.want("INBOX "+strings.Repeat("INBOX ", 2+2*i)+"INBOX", 2)
	}
}

func TestComputedTargetIsNeverFree(t *testing.T) {
	w := newLimitedWorld(t, `set :length "n" "${1}"; redirect "u${n}@other.example";`)
	w.deliver("a", "b", "c", "d", "e")
	w.want("INBOX", 4)
}

func TestComputedTargetsOfOwnMailCount(t *testing.T) {
	for _, script := range computingScripts {
		w := newLimitedWorld(t, script)
		for n, id := range []string{"a", "b", "c", "d", "e"} {
			f := w.filter(mail(id))
			testkit.NoError(t, w.s.Commit.Deliver(ctx, commit.NewOp(), f.Message.Message, []commit.Recipient{{Account: w.a.ID(), Filter: f, Submitted: true}})[0])
			if q := w.queue(); n == 2 && (len(q) != 3 || q[0].Hold+q[1].Hold+q[2].Hold != mailstore.HoldLimit) {
				t.Errorf("%s: one of three entries must be held", script)
			}
		}
		if s := w.readSending(); s.Frozen != mailstore.HoldStolen {
			t.Errorf("%s: %+v", script, s)
		}
	}
}

// The operator may delete a held entry.
func TestHeldRedirectKeepsMessage(t *testing.T) {
	w := newLimitedWorld(t, `redirect "a@other.example"; redirect "b@other.example"; redirect "c@other.example";`)
	f := w.filter(mail("c"))
	to := []commit.Recipient{{Account: w.a.ID(), Filter: f}}
	testkit.NoError(t, w.s.Commit.Deliver(ctx, commit.NewOp(), f.Message.Message, to)[0])
	w.want("INBOX", 3)
	if got := to[0].Queued; got != (commit.Queued{Hold: mailstore.HoldLimit, Alert: true}) {
		t.Errorf("no alert: %+v", got)
	}
}

func TestLastingRedirectHasNoLimit(t *testing.T) {
	for _, script := range []string{`redirect "carl@other.example";`, `set "to" "carl@other.example"; redirect "${to}";`} {
		w := newLimitedWorld(t, script)
		w.deliver("a", "b", "c", "d", "e", "f")
		w.want("", 6)
	}
}

// Strangers choose the recipients of replies, so these end at the limit and stop no other mail.
func TestRepliesEndAtSendingLimits(t *testing.T) {
	w := newLimitedWorld(t, `vacation "away"; discard;`)
	for n := range 6 {
		f := w.filter(mail("1"))
		f.Message.From = fmt.Sprintf("u%d@remote.example", n)
		testkit.NoError(t, w.try(f))
	}
	w.want("", 2)
	if s := w.readSending(); s.Frozen != mailstore.NotHeld || s.New != 0 || s.Exceeded != mailstore.LimitNewRecipients {
		t.Errorf("%+v", s)
	}
}

func TestNotificationWithWrittenAddressHasNoLimit(t *testing.T) {
	w := newLimitedWorld(t, `notify "mailto:carl@other.example?subject=${1}"; discard;`)
	w.deliver("a", "b", "c", "d", "e", "f")
	w.want("", 6)

	// The variable can add a recipient.
	w = newLimitedWorld(t, `notify "mailto:carl@other.example?subject=${1}"; discard;`)
	w.deliver("a&to=a%40other.example", "b&to=b%40other.example", "c&to=c%40other.example")
	if s := w.readSending(); s.New != 0 || len(w.queue()) != 1 {
		t.Errorf("%d entries, %+v", len(w.queue()), s)
	}
}
