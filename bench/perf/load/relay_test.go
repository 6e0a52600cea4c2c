package load

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"net/mail"
	"slices"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/bench/lab/receiver"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/cluster/testkit"
)

// TestRelay submits straight to the sink.
func TestRelay(t *testing.T) {
	sink, err := NewSink()
	testkit.NoError(t, err)
	defer sink.Close()
	target := &Target{Delivery: Delivery{Addrs: []string{sink.Addr}}, Accounts: []Account{{Address: "a@example.org"}}}
	for range 2 {
		r, err := Relay(t.Context(), target, Options{Connections: 3, Count: 20}, corpus.New(corpus.Text, 1), sink)
		if err != nil || r.Ops != 20 || r.Rate <= 0 {
			t.Fatalf("%+v, %v", r, err)
		}
	}
	if n := sink.count.Load(); n != 40 {
		t.Errorf("the sink counted %d messages, want 40", n)
	}
	target.DKIM = map[string]string{"absent._domainkey.example.org": ""}
	if _, err := Relay(t.Context(), target, Options{Connections: 1, Count: 2}, corpus.New(corpus.Text, 1), sink); err == nil {
		t.Error("unsigned mail passed")
	}
}

func TestSinkVerifiesSignatures(t *testing.T) {
	const plain = "From: a@example.org\r\n\r\nbody\r\n"
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	var b strings.Builder
	testkit.NoError(t, dkim.Sign(&b, strings.NewReader(plain), &dkim.SignOptions{Domain: "example.org", Selector: "s", Signer: key}))
	signed := b.String()
	for name, messages := range map[string][]string{"valid": {signed, signed}, "changed": {signed + "more\r\n"}, "one unsigned": {signed, plain}} {
		var s Sink
		s.expectKeys(map[string]string{"s._domainkey.example.org": "k=ed25519; p=" + base64.StdEncoding.EncodeToString(key.Public().(ed25519.PublicKey))})
		for _, m := range messages {
			testkit.NoError(t, s.recordMessage(receiver.Message{Raw: []byte(m)}))
		}
		if fields, err := s.verifySignatures(); (err == nil) != (name == "valid") || err == nil && !slices.Equal(fields, []string{"from"}) {
			t.Errorf("%s: %q, %v", name, fields, err)
		}
	}
}

func TestAuthored(t *testing.T) {
	src := corpus.New(corpus.Text, 1)
	for i := range 50 {
		raw := authored{src, "a@example.org", 1, 2}.Message(i)
		m, err := mail.ReadMessage(bytes.NewReader(raw))
		testkit.NoError(t, err)
		_, body, _ := bytes.Cut(src.Message(1+2*i), []byte("\r\n\r\n"))
		if from := m.Header["From"]; len(from) != 1 || from[0] != "a@example.org" || !bytes.HasSuffix(raw, body) {
			t.Fatalf("message %d:\n%s", i, raw)
		}
	}
}
