package queue

import (
	"log/slog"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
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
