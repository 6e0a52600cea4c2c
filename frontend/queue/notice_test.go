package queue

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// A sender can ask for any number of confirmations, so they stay out of the disk reserve.
func TestConfirmationsKeepDiskReserve(t *testing.T) {
	s := storetest.NewWith(t, storetest.Options{AccountLimit: func(cluster.GroupID) uint64 { return 10 }})
	anna := s.Account("anna@example.org", "secret")
	r := New(Config{Lookup: s.Lookup, Commit: s.Commit, Host: "mx.example.org", Log: slog.New(slog.DiscardHandler)})
	sent := mailstore.Envelope{From: anna.Address(), To: []mailstore.Addressee{{Address: "bo@example.org"}}}
	for range 2 { // the first one takes the account over the limit
		r.Confirm(t.Context(), anna.ID(), "1", sent, []byte("Subject: s\r\n\r\n"))
	}
	if q, err := anna.Quota(); err != nil || q.UsedMessages != 1 {
		t.Errorf("%d confirmations were stored, want 1: %v", q.UsedMessages, err)
	}
}

func TestNoticesUseTheUsersTimeZone(t *testing.T) {
	w := newWorld(t)
	testkit.NoError(t, w.s.Commit.ChangePreferences(t.Context(), w.anna.ID(), func(p *lookup.Preferences) error {
		p.TimeZone = "Asia/Tokyo"
		return nil
	}))
	w.start(1, func(_ byte, m *smtpclient.Message, _ func() smtpclient.Outcome) smtpclient.Outcome {
		return answer(m, smtpclient.Deferred, "4.2.0")
	}, func(c *Config) { c.Retry, c.DelayNotice = []time.Duration{time.Millisecond}, time.Millisecond })
	w.sendTo(1, "bo@example.net")
	testkit.WaitUntil(w, 2*time.Minute, "the delay notice", func() bool { return len(w.readNotices()) == 1 })
	sent := mailstore.Envelope{From: w.anna.Address(), To: []mailstore.Addressee{{Address: "bo@example.org"}}}
	r := New(Config{Lookup: w.s.Lookup, Commit: w.s.Commit, Host: "mx.example.org", Log: slog.New(slog.DiscardHandler)})
	r.Confirm(t.Context(), w.anna.ID(), "1", sent, []byte("Subject: s\r\n\r\n"))

	notices := w.readNotices()
	for i, times := range []int{2, 1} { // a delay notice also has the end of the attempts
		if got := strings.Count(notices[i], "JST"); got != times {
			t.Errorf("%d times are in the user's zone, want %d:\n%s", got, times, notices[i])
		}
	}
}
