package queue

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// Mail for a domain that has moved here neither leaves nor bounces, although this node
// looked the domain up before it had applied the change.
func TestNewLocalDomain(t *testing.T) {
	testkit.MarkSlow(t)
	for _, domain := range []string{"moved.example", "null.example"} {
		s := storetest.NewWith(t, storetest.Options{MaxAge: time.Nanosecond})
		w := newWorldOn(t, s)
		w.sendTo(1, "bo@"+domain)
		dir := s.Solo(cluster.Directory)
		dir.OnRead(func() error {
			dir.OnRead(nil)
			return s.Commit.AddDomain(t.Context(), domain)
		})
		var stored atomic.Int32
		w.start(1, accepting, func(c *Config) {
			c.ReplyTimeout = time.Minute
			c.Local = func(cluster.OpID, string, string, []byte) smtpclient.Result {
				stored.Add(1)
				return smtpclient.Result{Status: smtpclient.Delivered, Code: "2.0.0"}
			}
		})
		if sent := w.drained(); len(sent) > 0 || stored.Load() != 1 {
			t.Errorf("%s: stored %d times, sent %q, notices %q", domain, stored.Load(), sent, w.notices())
		}
	}
}

// The entry is made while the domain is here. Only eva has an account.
func TestEntryFollowsLocation(t *testing.T) {
	looping := func(_ byte, m *smtpclient.Message, _ func() smtpclient.Outcome) smtpclient.Outcome {
		return answer(m, smtpclient.Failed, "5.4.6")
	}
	for name, c := range map[string]struct {
		location lookup.Location
		peer     peer
		want     []string
	}{
		"elsewhere":        {lookup.Elsewhere, accepting, []string{"1 olle@firm.example", "1 eva+x@firm.example"}},
		"partly":           {lookup.Partly, accepting, []string{"local eva+x@firm.example", "1 olle@firm.example"}},
		"the MX has moved": {lookup.Elsewhere, looping, []string{"local olle@firm.example", "local eva+x@firm.example"}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.s.AddAccount("eva@firm.example", "secret")
			w.send(w.anna, 1, "anna@example.org",
				mailstore.Addressee{Address: "olle@firm.example"}, mailstore.Addressee{Address: "eva+x@firm.example"})
			testkit.NoError(t, w.s.Commit.ChangeDomainSettings(t.Context(), "firm.example", func(s *lookup.DomainSettings) error {
				s.Location = c.location
				return nil
			}))
			w.start(1, c.peer, func(c *Config) {
				c.Local = func(_ cluster.OpID, _, to string, _ []byte) smtpclient.Result {
					w.mu.Lock()
					defer w.mu.Unlock()
					w.delivered = append(w.delivered, "local "+to)
					return smtpclient.Result{Status: smtpclient.Delivered, Code: "2.0.0"}
				}
			})
			if got := w.drained(); !slices.Equal(got, c.want) || len(w.notices()) > 0 {
				t.Errorf("got %q with notices %q, want %q", got, w.notices(), c.want)
			}
		})
	}
}
