package admin

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"altmail.se/altmail/cluster/testkit"
)

// startMonitoring serves the monitoring port and returns a function that connects to it
// and sends text.
func startMonitoring(t *testing.T) func(text string) net.Conn {
	s := httptest.NewUnstartedServer(nil)
	s.Config = NewHTTPServer(New(Config{Metrics: prometheus.NewRegistry()}).Observe(), false)
	s.Start()
	t.Cleanup(s.Close)
	return func(text string) net.Conn {
		c, err := net.Dial("tcp", s.Listener.Addr().String())
		testkit.NoError(t, err)
		t.Cleanup(func() { c.Close() })
		if _, err := fmt.Fprint(c, text); err != nil {
			t.Fatal(err)
		}
		return c
	}
}

func formatGet(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: x\r\n\r\n" }

// readStatus returns the status code of a reply, or 0.
func readStatus(c net.Conn) int {
	if c.SetReadDeadline(time.Now().Add(25*time.Second)) != nil {
		return 0
	}
	r, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0
	}
	return r.StatusCode
}

func TestProfilesAreLimited(t *testing.T) {
	send := startMonitoring(t)
	for _, path := range []string{"heap?seconds=100000", "trace?seconds=1e9", "trace?seconds=NaN", "profile?seconds=61"} {
		if got := readStatus(send(formatGet("/debug/pprof/" + path))); got != http.StatusBadRequest {
			t.Fatalf("%s: %d", path, got)
		}
	}
	const extra = 5
	codes := make(chan int, maxProfiles+extra)
	for range cap(codes) {
		c := send(formatGet("/debug/pprof/heap?seconds=60"))
		go func() { codes <- readStatus(c) }()
	}
	for range extra {
		if got := <-codes; got != http.StatusTooManyRequests {
			t.Fatalf("a further profile: %d", got)
		}
	}
	if got := readStatus(send(formatGet("/readyz"))); got != http.StatusOK {
		t.Errorf("/readyz beside the profiles: %d", got)
	}
}

func TestConnectionsAreLimited(t *testing.T) {
	send := startMonitoring(t)
	if got := readStatus(send(formatGet("/livez?" + strings.Repeat("x", 2*maxHeader)))); got != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("a large header: %d", got)
	}
	oldest := send("GET /livez")
	for range maxConns {
		send("")
	}
	if got := readStatus(send(formatGet("/livez"))); got != http.StatusOK {
		t.Errorf("beside silent connections: %d", got)
	}
	if _, err := fmt.Fprint(oldest, " HTTP/1.1\r\nHost: x\r\n\r\n"); err == nil && readStatus(oldest) != 0 {
		t.Error("the oldest connection is still served")
	}
}
