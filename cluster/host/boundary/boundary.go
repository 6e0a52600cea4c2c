// Package boundary keeps a panic within the piece of work that caused it (R26).
//
// [Run] is the boundary: it turns a panic into an error, logs it and counts it. A [Group]
// brings a panic of a helper goroutine to the goroutine that waits for it, and so to that
// goroutine's boundary. Code inside a boundary must release what it holds by defer.
//
// The counts belong to the process, and the log is slog's default logger.
package boundary

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/condition"
)

// Part names a kind of work that has a boundary. It is the label of the metric.
type Part string

// The parts.
const (
	SMTP        Part = "smtp" // also submission, LMTP and the checks of a message
	IMAP        Part = "imap"
	POP3        Part = "pop3"
	ManageSieve Part = "managesieve"
	HTTP        Part = "http"
	Proxy       Part = "proxy"
	Sieve       Part = "sieve"
	Junk        Part = "junk"
	Search      Part = "search"
	Outbound    Part = "outbound"
	Reports     Part = "reports"
	DNSCheck    Part = "dnscheck"
	Job         Part = "job" // background work that no other part covers
)

// Parts lists all parts, so that each series of the metric exists before its first panic.
var Parts = []Part{SMTP, IMAP, POP3, ManageSieve, HTTP, Proxy, Sieve, Junk, Search, Outbound, Reports, DNSCheck, Job}

// Panic is a recovered panic. It holds nothing of the data that was being processed.
type Panic struct {
	// Cause is the text of a runtime error, or else the type of the panic's value.
	Cause string
	// Stack lists functions and lines. It omits the arguments, which may be keys or mail.
	Stack string
}

// Error returns a text that may be shown to a client.
func (p *Panic) Error() string { return "internal error" }

// IsPanic reports whether err stems from a panic.
func IsPanic(err error) bool {
	_, found := errors.AsType[*Panic](err)
	return found
}

// Describe converts the result of recover. Call it in the deferred function, where the
// stack still shows the place of the panic.
func Describe(value any) *Panic {
	switch v := value.(type) {
	case *Panic:
		return v
	case runtime.Error:
		return &Panic{Cause: v.Error(), Stack: formatStack()}
	default:
		return &Panic{Cause: fmt.Sprintf("panic with a value of type %T", v), Stack: formatStack()}
	}
}

func formatStack() string {
	var callers [64]uintptr
	depth := runtime.Callers(3, callers[:])
	frames := runtime.CallersFrames(callers[:depth])
	var text strings.Builder
	for {
		frame, more := frames.Next()
		fmt.Fprintf(&text, "%s\n\t%s:%d\n", frame.Function, frame.File, frame.Line)
		if !more {
			return text.String()
		}
	}
}

// Catch calls f and returns its panic, or nil. It neither logs nor counts, so the caller must
// pass the panic on.
func Catch(f func()) (caught *Panic) {
	defer func() {
		value := recover()
		if value != nil {
			caught = Describe(value)
		}
	}()
	f()
	return nil
}

// Run calls f and returns its error. If f panics, Run reports that and returns a *Panic.
func Run(part Part, f func() error) error {
	var err error
	caught := Catch(func() { err = f() })
	if caught != nil {
		Report(part, caught)
		return caught
	}
	return err
}

// Contain is Run for work without a result. It reports whether f panicked.
func Contain(part Part, f func()) (panicked bool) {
	caught := Catch(f)
	if caught != nil {
		Report(part, caught)
	}
	return caught != nil
}

const (
	// warnFor is how long cluster status mentions a part after its last panic.
	warnFor = 24 * time.Hour
	// logEvery is the least time between two stacks of one part. A stranger who can cause a
	// panic could otherwise fill the log.
	logEvery = time.Second
)

// history is what is known of the panics of one part.
type history struct {
	count  uint64
	last   time.Time
	logged time.Time
}

var (
	mu        sync.Mutex
	histories = map[Part]history{}
)

// Report logs and counts a panic that has ended a piece of work.
func Report(part Part, p *Panic) {
	count, mayLog := countPanic(part)
	if mayLog {
		slog.Error("a panic ended one piece of work; the node keeps serving", "part", part, "count", count, "cause", p.Cause, "stack", p.Stack)
	}
}

func countPanic(part Part) (count uint64, mayLog bool) {
	mu.Lock()
	defer mu.Unlock()
	h := histories[part]
	h.count++
	h.last = time.Now()
	mayLog = h.last.Sub(h.logged) >= logEvery
	if mayLog {
		h.logged = h.last
	}
	histories[part] = h
	return h.count, mayLog
}

// Count returns the number of panics in a part since the process started.
func Count(part Part) uint64 {
	mu.Lock()
	defer mu.Unlock()
	return histories[part].count
}

// ListWarnings returns a line of cluster status for each part that had a panic in the last day.
func ListWarnings() (out []condition.Condition) {
	mu.Lock()
	defer mu.Unlock()
	for _, part := range Parts {
		h := histories[part]
		if h.count > 0 && time.Since(h.last) < warnFor {
			out = append(out, panicked.New(string(part), "a bug caused a panic in the last day (%s); the node keeps serving. "+
				"Report the bug with the output of journalctl -u altmail -g panic", part))
		}
	}
	return out
}
