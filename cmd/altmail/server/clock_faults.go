//go:build faults

package server

import (
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// clock is the wall clock for log time stamps and expiry. In this build, a request on
// the admin socket can skew it:
//
//	POST /faults/clock?offset=90s&drift=0.01
//
// sets the offset, and the drift in seconds per second. Omitted parameters become
// zero, so an empty request corrects the clock. The response is the current offset,
// which GET also returns.
type clock struct {
	mu     sync.Mutex
	set    time.Time
	offset time.Duration
	drift  float64
}

func (c *clock) offsetAt(at time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.offset + time.Duration(c.drift*float64(at.Sub(c.set)))
}

func (c *clock) now() time.Time {
	at := time.Now()
	return at.Add(c.offsetAt(at))
}

// maxOffset and maxDrift keep times in a range that all packages can represent.
const (
	maxOffset = 100 * 365 * 24 * time.Hour
	maxDrift  = 100
)

func (c *clock) routes(h http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", h)
	mux.HandleFunc("GET /faults/clock", func(w http.ResponseWriter, _ *http.Request) { c.writeState(w) })
	mux.HandleFunc("POST /faults/clock", func(w http.ResponseWriter, r *http.Request) {
		if err := c.setError(r.URL.Query().Get("offset"), r.URL.Query().Get("drift")); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		c.writeState(w)
	})
	return mux
}

func (c *clock) setError(offset, drift string) error {
	var o time.Duration
	var d float64
	var err error
	if offset != "" {
		o, err = time.ParseDuration(offset)
		if err != nil || o.Abs() > maxOffset {
			return fmt.Errorf("offset %q: a duration of at most %s is wanted", offset, maxOffset)
		}
	}
	if drift != "" {
		d, err = strconv.ParseFloat(drift, 64)
		if err != nil || !(d >= -1 && d <= maxDrift) {
			return fmt.Errorf("drift %q: seconds a second are wanted, from -1 to %d", drift, maxDrift)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.set = time.Now()
	c.offset = o
	c.drift = d
	return nil
}

func (c *clock) writeState(w http.ResponseWriter) {
	// An error means that the client is gone.
	fmt.Fprintln(w, c.offsetAt(time.Now()).Round(time.Millisecond))
}
