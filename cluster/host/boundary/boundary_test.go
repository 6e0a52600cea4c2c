package boundary

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// captureLog forgets earlier panics and returns the log of later ones.
func captureLog(t *testing.T) *bytes.Buffer {
	mu.Lock()
	defer mu.Unlock()
	clear(histories)
	var text bytes.Buffer
	former := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&text, nil)))
	t.Cleanup(func() { slog.SetDefault(former) })
	return &text
}

//go:noinline
func panicWithSecret(key uint64) error { panic(errors.New("Subject: secret")) }

func TestRunLogsNoData(t *testing.T) {
	log := captureLog(t)
	err := Run(IMAP, func() error { return panicWithSecret(0xc0ffee1234) })
	if !IsPanic(err) || Count(IMAP) != 1 || Count(SMTP) != 0 {
		t.Errorf("got %v and the counts %d and %d", err, Count(IMAP), Count(SMTP))
	}
	all := log.String() + err.Error()
	if !strings.Contains(all, "panicWithSecret") || strings.Contains(all, "secret") || strings.Contains(all, "c0ffee1234") {
		t.Errorf("the log must show the place and no data: %s", all)
	}
	if Run(IMAP, func() error { return io.EOF }) != io.EOF || Count(IMAP) != 1 {
		t.Error("an error was taken for a panic")
	}
}

func TestGroupPassesPanicOn(t *testing.T) {
	log := captureLog(t)
	finished := false
	panicked := Contain(SMTP, func() {
		var g Group
		g.Go(func() { t.Log(panicWithSecret(1)) })
		g.Go(func() { finished = true })
		g.Wait()
	})
	if !panicked || !finished || Count(SMTP) != 1 || !strings.Contains(log.String(), "panicWithSecret") {
		t.Errorf("panicked %t, finished %t, count %d, log %s", panicked, finished, Count(SMTP), log)
	}
}

func TestWarningEndsAndLogIsBounded(t *testing.T) {
	log := captureLog(t)
	synctest.Test(t, func(t *testing.T) {
		var none []int
		for i := range 100 {
			Contain(Search, func() { t.Log(none[i]) })
		}
		if Count(Search) != 100 || strings.Count(log.String(), "index out of range") != 1 {
			t.Errorf("count %d, log %s", Count(Search), log)
		}
		warnings := ListWarnings()
		if len(warnings) != 1 || !strings.Contains(warnings[0].Text, "(search)") {
			t.Errorf("warnings: %q", warnings)
		}
		<-time.After(warnFor)
		if ListWarnings() != nil {
			t.Error("the warning does not end")
		}
	})
}

func TestWrapHandlerCutsResponse(t *testing.T) {
	log := captureLog(t)
	server := httptest.NewServer(WrapHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/abort" {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(http.StatusOK)
		t.Log(panicWithSecret(1))
	})))
	for _, path := range []string{"/abort", "/bug"} {
		response, err := http.Get(server.URL + path)
		if err == nil {
			t.Errorf("%s got a response: %s", path, response.Status)
			response.Body.Close()
		}
	}
	server.Close()
	if Count(HTTP) != 1 || strings.Contains(log.String(), "secret") {
		t.Errorf("count %d, log %s", Count(HTTP), log)
	}
}
