package delivery_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// model follows a script as if no action were ever declined.
type model struct {
	stopped, discarded bool
	destination        bool // an action that names a place for the message has run
	included           []string
}

var (
	destinations = []string{
		`redirect "carl@other.example";`, `redirect "dora@other.example";`, `redirect :copy "carl@other.example";`,
		`redirect "eva@[192.0.2.1]";`, `keep;`, `fileinto "Trash";`, `fileinto "missing";`, `fileinto :create "new/box";`,
		`reject "no";`,
	}
	sideEffects = []string{`vacation :seconds 0 "away";`, `notify "mailto:sms@other.example";`, `addflag "x";`, `addheader "X-A" "1";`}
)

// drawBlock returns random commands. It records their actions if the block runs.
func (m *model) drawBlock(t *rapid.T, depth int, runs bool) (text string) {
	for range rapid.IntRange(0, 3).Draw(t, "commands") {
		runs = runs && !m.stopped
		switch kind := rapid.SampledFrom([]string{"destination", "discard", "destination", "discard", "effect", "if", "include", "stop"}).Draw(t, "kind"); {
		case kind == "destination":
			text, m.destination = text+rapid.SampledFrom(destinations).Draw(t, kind), m.destination || runs
		case kind == "discard":
			text, m.discarded = text+"discard;", m.discarded || runs
		case kind == "effect":
			// Two replies are an error, which the model does not follow.
			if effect := rapid.SampledFrom(sideEffects).Draw(t, kind); depth == 0 && !strings.Contains(text, effect) {
				text += effect
			}
		case kind == "stop":
			text, m.stopped = text+"stop;", m.stopped || runs
		case depth == 2:
		case kind == "if":
			taken := rapid.Bool().Draw(t, "test")
			text += fmt.Sprintf("if %v {%s} else {%s}", taken, m.drawBlock(t, depth+1, runs && taken), m.drawBlock(t, depth+1, runs && !taken))
		default:
			block := m.drawBlock(t, depth+1, runs)
			text += fmt.Sprintf(`include "%d";`, len(m.included))
			m.included = append(m.included, block)
		}
	}
	return text
}

// Every accepted message ends in a mailbox or in the queue, unless the script discards it
// and names no other place for it.
func TestAcceptedMessageIsNeverLost(t *testing.T) {
	w, n := newWorld(t, "keep;"), 0
	count := func() uint64 {
		q, err := w.a.Quota()
		testkit.NoError(t, err)
		return q.UsedMessages
	}
	obstacles := []string{"junk", "impostor", "loop", "hops", "copies", "bounce", "repeated", "queue full", "suspended", "frozen", "none"}
	rapid.Check(t, func(t *rapid.T) {
		var m model
		script := m.drawBlock(t, 0, true)
		for i, text := range m.included {
			w.put(fmt.Sprint(i), text)
		}
		w.put("main", script)
		for _, obstacle := range obstacles {
			n++
			header := map[string]string{"loop": "X-Loop: " + w.readLoopMark() + "\r\n", "copies": "X-Loop: other; copies=1\r\n"}[obstacle]
			f := w.filter(header + mail(fmt.Sprint(n)))
			f.MayReject = n%2 == 0
			switch obstacle {
			case "junk":
				f.Junk, f.Mailbox = true, "Junk"
			case "impostor":
				f.Message.Impostor = true
			case "hops":
				f.Message.Hops = 99
			case "bounce":
				f.Returned = true
			case "repeated":
				first := *f
				first.MayReject = false
				testkit.NoError(w, w.try(&first))
			case "queue full":
				w.setLimits(commit.SendLimits{Bytes: 1})
			case "suspended":
				testkit.NoError(w, w.s.Commit.SuspendAccount(ctx, w.a.ID()))
			case "frozen":
				testkit.NoError(w, w.s.Commit.SetSending(ctx, w.a.ID(), nil, new(true)))
			}
			_, _, err := w.s.Commit.ChangeQueue(ctx, commit.QueueDrop, lookup.QueueFilter{})
			testkit.NoError(w, err)
			before := count()
			err = w.try(f)
			stored := count() > before
			// A failed entry returns the message only if it is marked as the sole copy.
			queued := slices.ContainsFunc(w.queue(), func(e *lookup.Entry) bool { return e.Sole && obstacle != "frozen" })
			w.setLimits(commit.SendLimits{})
			switch obstacle {
			case "suspended":
				testkit.NoError(w, w.s.Commit.ResumeAccount(ctx, w.a.ID()))
			case "frozen":
				testkit.NoError(w, w.s.Commit.SetSending(ctx, w.a.ID(), nil, new(false)))
			}
			if _, refused := errors.AsType[*delivery.Rejection](err); refused {
				continue
			}
			if want := m.destination || !m.discarded; err != nil || (stored || queued) != want {
				t.Fatalf("%s: stored %v, queued %v, error %v\n%s\nincluded: %q", obstacle, stored, queued, err, script, m.included)
			}
		}
	})
}

// The script takes the returning message for a duplicate, but the account has no other copy.
func TestSoleCopyThatReturnsIsKept(t *testing.T) {
	for _, action := range []string{"redirect", "redirect :copy"} {
		w := newWorld(t, `if duplicate { discard; } else { `+action+` "carl@other.example"; }`)
		w.deliver("1")
		testkit.NoError(t, w.try(w.filter(w.read(w.queue()[0].Open(ctx)))))
		w.want("INBOX", 1)
	}
}
