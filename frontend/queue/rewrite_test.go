package queue

import (
	"encoding/json"
	"io"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
)

func TestApplyRewrite(t *testing.T) {
	const (
		golden = `{"from":"","prefix":"UDogMQ0K","rewrite":{"fields":"RnJvbTogYg0K","renamed":[0,15]},"to":null}`
		body   = "P: 1\r\nFrom: a\r\nX: y\r\nSender: c\r\n\r\ntext\r\n"
		want   = "P: 1\r\nFrom: b\r\nX-Original-From: a\r\nX: y\r\nX-Original-Sender: c\r\n\r\ntext\r\n"
	)
	var e mailstore.Envelope
	testkit.NoError(t, json.Unmarshal([]byte(golden), &e))
	if again, err := json.Marshal(e); err != nil || string(again) != golden {
		t.Errorf("encoded as %s, %v", again, err)
	}
	m := &smtpclient.Message{Size: int64(len(body))}
	applyRewrite(m, &e, strings.NewReader(body))
	for range 2 { // one for each host
		r, err := m.Open()
		testkit.NoError(t, err)
		if got, err := io.ReadAll(r); err != nil || string(got) != want || m.Size != int64(len(want)) {
			t.Errorf("got %q of size %d, %v", got, m.Size, err)
		}
	}
}
