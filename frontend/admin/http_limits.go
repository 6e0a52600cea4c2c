package admin

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
)

// These limits apply to the HTTP listeners, so that bad input does no harm (P9). Every local user
// can reach the monitoring port.
const (
	maxConns    = 128 // per listener
	maxHeader   = 16 << 10
	requestTime = 10 * time.Second // to send a header, or a request for monitoring
	replyTime   = 30 * time.Second // to produce and receive a reply for monitoring
	idleTime    = 2 * time.Minute

	maxReports        = 4 // requests at a time for each of /readyz, /metrics and /status
	maxProfiles       = 2 // requests at a time below /debug/pprof/
	maxProfileSeconds = 60
)

// NewHTTPServer returns a server with bounds on its connections and their headers. When it
// is full, a new connection replaces the oldest one that has no request in progress. Only
// with streams may a request and its reply take any time.
func NewHTTPServer(h http.Handler, streams bool) *http.Server {
	s := &http.Server{
		Handler:           boundary.WrapHandler(h),
		ConnContext:       ConnContext,
		ConnState:         new(connLimit).track,
		MaxHeaderBytes:    maxHeader,
		ReadHeaderTimeout: requestTime,
		IdleTimeout:       idleTime,
	}
	if !streams {
		s.ReadTimeout = requestTime
		s.WriteTimeout = replyTime
	}
	return s
}

// connLimit enforces maxConns.
type connLimit struct {
	mu              sync.Mutex
	waiting, active []net.Conn // oldest first
}

func (l *connLimit) track(c net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	same := func(other net.Conn) bool { return other == c }
	before := len(l.waiting) + len(l.active)
	l.waiting = slices.DeleteFunc(l.waiting, same)
	l.active = slices.DeleteFunc(l.active, same)
	known := len(l.waiting)+len(l.active) < before
	switch {
	case state == http.StateNew, state == http.StateIdle && known:
		l.waiting = append(l.waiting, c)
	case state == http.StateActive && known:
		l.active = append(l.active, c)
	}
	if len(l.waiting)+len(l.active) > maxConns {
		l.waiting[0].Close() //nolint:errcheck // no reply is under way
		l.waiting = slices.Delete(l.waiting, 0, 1)
	}
}

// limitReports runs at most maxReports requests at a time. The others wait for their turn.
func limitReports(h http.Handler) http.Handler {
	slots := make(chan struct{}, maxReports)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), requestTime)
		defer cancel()
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			serveWithin(replyTime, h, w, r)
		case <-ctx.Done():
			http.Error(w, "too many requests at a time", http.StatusTooManyRequests)
		}
	})
}

// limitProfiles runs at most maxProfiles requests at a time and refuses the others. Each
// holds a profile in memory until it ends.
func limitProfiles(h http.Handler) http.Handler {
	slots := make(chan struct{}, maxProfiles)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if text := r.URL.Query().Get("seconds"); text != "" {
			n, err := strconv.ParseFloat(text, 64)
			inRange := n >= 0 && n <= maxProfileSeconds // false for NaN
			if err != nil || !inRange {
				http.Error(w, fmt.Sprintf("seconds must be between 0 and %d", maxProfileSeconds), http.StatusBadRequest)
				return
			}
		}
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			serveWithin(maxProfileSeconds*time.Second+replyTime, h, w, r)
		default:
			http.Error(w, "too many profiles at a time", http.StatusTooManyRequests)
		}
	})
}

// serveWithin cuts off a client that does not read its reply in time.
func serveWithin(d time.Duration, h http.Handler, w http.ResponseWriter, r *http.Request) {
	if err := http.NewResponseController(w).SetWriteDeadline(time.Now().Add(d)); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	h.ServeHTTP(w, r)
}
