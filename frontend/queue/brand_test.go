package queue

import (
	"strings"
	"testing"

	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

func TestNoticesNameProvider(t *testing.T) {
	w := newWorld(t)
	provider := brand.Provider{Name: "Example Mail", SupportURL: "https://example.org/help"}
	refuse := func(_ byte, m *smtpclient.Message, _ func() smtpclient.Outcome) smtpclient.Outcome {
		return answer(m, smtpclient.Failed, "5.1.1")
	}
	w.start(1, refuse, func(c *Config) { c.Brand = func() brand.Provider { return provider } })
	w.sendTo(1, "bo@example.net")
	w.drained()
	w.runners[0].Alert(t.Context(), w.anna.ID(), commit.Queued{Alert: true, Hold: mailstore.HoldLimit})
	local := mailstore.Envelope{From: w.anna.Address(), To: []mailstore.Addressee{{Address: "bo@example.org"}}}
	w.runners[0].Confirm(t.Context(), w.anna.ID(), "1", local, nil)

	notices := w.readNotices()
	if len(notices) != 3 {
		t.Fatalf("%d notices", len(notices))
	}
	for _, notice := range notices {
		hasFooter := strings.Contains(notice, "\r\nExample Mail\r\nSupport: https://example.org/help\r\n")
		if !hasFooter || !strings.Contains(notice, `From: "Example Mail" <`) {
			t.Error(notice)
		}
	}
}
