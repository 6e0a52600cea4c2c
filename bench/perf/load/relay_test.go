package load

import (
	"bytes"
	"net/mail"
	"testing"

	"altmail.se/altmail/bench/perf/corpus"
)

// TestRelay submits straight to the sink.
func TestRelay(t *testing.T) {
	sink, err := NewSink()
	if err != nil {
		t.Fatal(err)
	}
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
}

func TestAuthored(t *testing.T) {
	src := corpus.New(corpus.Text, 1)
	for i := range 50 {
		raw := authored{src, "a@example.org", 1, 2}.Message(i)
		m, err := mail.ReadMessage(bytes.NewReader(raw))
		if err != nil {
			t.Fatal(err)
		}
		_, body, _ := bytes.Cut(src.Message(1+2*i), []byte("\r\n\r\n"))
		if from := m.Header["From"]; len(from) != 1 || from[0] != "a@example.org" || !bytes.HasSuffix(raw, body) {
			t.Fatalf("message %d:\n%s", i, raw)
		}
	}
}
