package sendmail

import (
	"context"
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/storetest"
)

// TestBurst: a user's messages wait for their turn beyond the listener's time limits, and
// cannot take all its connections.
func TestBurst(t *testing.T) {
	stack, stalled := storetest.New(t), make(chan struct{})
	server := &http.Server{ReadHeaderTimeout: time.Minute, ReadTimeout: 1, WriteTimeout: 1, Handler: &Server{
		Lookup: stack.Lookup, User: func(context.Context) string { return "www" },
		Settings: func() Settings { <-stalled; return Settings{MaxMessage: 100} },
	}}
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	testkit.NoError(t, err)
	go func() { _ = server.Serve(l) }() // a failure fails the messages
	defer server.Close()
	results := make(chan error, maxWaiting+1)
	for range cap(results) {
		go func() {
			_, err := Send(t.Context(), socket, &Options{To: []string{"root"}}, []byte("x"))
			results <- err
		}()
	}
	want := exUnavailable
	for i := range cap(results) {
		if e, ok := errors.AsType[*Error](<-results); !ok || e.Code != want {
			t.Errorf("answer %d: %v", i, e)
		}
		if i == 0 {
			want = exConfig // the message was read, and there is no postmaster
			close(stalled)
		}
	}
}
