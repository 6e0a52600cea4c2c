package report

import (
	"bytes"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

func TestReportIsSignedAndQueuedOnce(t *testing.T) {
	s, ctx := storetest.New(t), t.Context()
	o := Outbox{Lookup: s.Lookup, Commit: s.Commit, Keys: sign.NewKeys(s.Lookup), Queue: queue.New(queue.Config{})}
	testkit.NoError(t, s.Commit.SetPostmaster(ctx, s.AddAccount("anna@example.org", "secret")))
	from, err := FindSender(ctx, s.Lookup)
	testkit.NoError(t, err)
	op, raw := commit.NewOp(), []byte("From: <"+from+">\r\nTLS-Required: No\r\n\r\nReport.\r\n")
	if o.SendReport(ctx, op, from, "tls@example.net", raw) == nil {
		t.Fatal("a report was queued without a signature")
	}

	pair, err := sign.NewPair(time.Now())
	testkit.NoError(t, err)
	testkit.NoError(t, s.Commit.ChangeDomainKeys(ctx, "example.org", func([]byte) ([]byte, error) {
		keys := &sign.KeySet{Next: pair}
		keys.Activate(time.Now())
		return keys.Encode()
	}))
	testkit.NoError(t, o.SendReport(ctx, op, from, "tls@example.net", raw))
	s.Advance(22 * time.Hour)
	testkit.NoError(t, o.SendReport(ctx, op, from, "tls@example.net", raw))

	var entries []*lookup.Entry
	testkit.NoError(t, s.Lookup.Queue(ctx, lookup.QueueFilter{}, func(e *lookup.Entry) error { entries = append(entries, e); return nil }))
	if len(entries) != 1 {
		t.Fatalf("%d entries, want 1", len(entries))
	}
	e := entries[0]
	body, err := e.Open(ctx)
	testkit.NoError(t, err)
	text, err := body.AppendRange(nil, 0, e.Size)
	testkit.NoError(t, err)
	testkit.NoError(t, body.Close())
	if e.From != "" || !e.Report || !e.TLSOptional || !bytes.HasPrefix(text, []byte("DKIM-Signature:")) || !bytes.HasSuffix(text, raw) {
		t.Errorf("%+v\n%s", e.Envelope, text)
	}
}
