package imap

import (
	"strings"
	"time"

	goimap "github.com/emersion/go-imap/v2"
)

// progress periodically reports that a long command is still running (RFC 9585), so
// clients and middleboxes do not time out. A nil progress sends nothing.
type progress struct {
	s           *clientSession
	last        time.Time
	done, total int
}

// startProgress starts reporting for a command that covers total messages.
func (s *clientSession) startProgress(total int) *progress {
	return &progress{s: s, last: time.Now(), total: total}
}

// step is called after each batch, on the session's goroutine.
func (p *progress) step(n int) error {
	if p == nil {
		return nil
	}
	p.done += n
	// Section 3: the count must stay below the goal.
	if p.done >= p.total || time.Since(p.last) < p.s.srv.config().Limits.InProgress {
		return nil
	}
	tag := `"` + p.s.frame.Tag + `"`
	if strings.Contains(tag, "]") {
		tag = "NIL" // the bracket would end the response code
	}
	w := p.s.w
	w.Status("*", goimap.StatusResponseTypeOK, withArgs(codeInProgress, "(%s %d %d)", tag, p.done, p.total), "Still looking")
	p.last = time.Now()
	if err := w.Flush(); err != nil {
		return &connError{err}
	}
	return nil
}
