package imap

import (
	"strings"
	"time"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
)

// cmdIdle implements RFC 9051 section 6.3.13.
func cmdIdle(c *call) error {
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	tag := s.frame.Tag
	s.frame.Reset()
	s.frame.Tag, s.frame.Name = tag, "IDLE"
	s.w.Raw("+ idling\r\n")
	s.link.Idle.Store(true)
	s.srv.stats.idle.Add(1)
	defer func() {
		s.link.Idle.Store(false)
		s.srv.stats.idle.Add(-1)
	}()
	lim := &s.srv.config().Limits
	timeout := time.NewTimer(lim.Idle)
	defer timeout.Stop()
	keepalive := time.NewTicker(lim.StillHere)
	defer keepalive.Stop()
	for !s.rd.HasLine() {
		if err := s.announceIdle(); err != nil {
			return err
		}
		if err := s.w.Flush(); err != nil {
			return &connError{err}
		}
		// Clear the deadline before the check below, or it could undo the one that interrupts
		// the read when the connection must end.
		if err := s.conn.SetReadDeadline(time.Time{}); err != nil {
			return &connError{err}
		}
		if err := s.link.Ending(); err != nil {
			return err
		}
		if err := s.idleOnce(timeout.C, keepalive.C); err != nil {
			return err
		}
	}
	line, err := s.rd.ReadLine(nil, maxIdleLine)
	if err != nil {
		return &connError{err}
	}
	if !strings.EqualFold(strings.TrimSpace(string(line)), "DONE") {
		return &imapwire.SyntaxError{Text: "Expected DONE"}
	}
	return nil
}

// maxIdleLine bounds the line that ends IDLE. It is far longer than DONE and shorter
// than the idle buffer.
const maxIdleLine = 100

func (s *clientSession) announceIdle() error {
	if s.notify != nil {
		return s.reportAll(true)
	}
	if s.box == nil {
		s.signal = false
		s.takeEvents()
		return nil
	}
	return s.announceChanges(announce{expunge: true})
}

// idleOnce waits for the next thing to happen.
func (s *clientSession) idleOnce(timeout, keepalive <-chan time.Time) error {
	err := s.watchInput(func(input <-chan struct{}) error { return s.idleUntilInput(input, timeout, keepalive) })
	if err != nil {
		return err
	}
	if !s.rd.HasLine() && s.rd.Len() > maxIdleLine {
		return imapwire.ErrTooMuch
	}
	return nil
}

// watchInput calls wait while it reads from the client in the background. The channel signals
// that the read has ended.
func (s *clientSession) watchInput(wait func(input <-chan struct{}) error) (err error) {
	input := s.rd.Watch(false)
	defer func() {
		// Always wait for the background read, so it cannot race with the session.
		readErr := s.rd.Unwatch()
		if err != nil {
			return
		}
		if readErr != nil {
			err = &connError{readErr}
			return
		}
		err = s.link.Ending()
	}()
	return wait(input)
}

// idleUntilInput sends updates until the client sends something or IDLE must end.
func (s *clientSession) idleUntilInput(input <-chan struct{}, timeout, keepalive <-chan time.Time) error {
	for {
		select {
		case <-input:
			return nil
		case <-s.boxNews():
			if err := s.announceIdle(); err != nil {
				return err
			}
			if err := s.w.Flush(); err != nil {
				return &connError{err}
			}
		case <-s.sub.C():
			s.signal = true
			if err := s.announceIdle(); err != nil {
				return err
			}
			if err := s.w.Flush(); err != nil {
				return &connError{err}
			}
		case <-keepalive:
			// Keeps middleboxes from forgetting the connection, and finds out
			// whether the client is still there.
			s.w.Status("*", goimap.StatusResponseTypeOK, "", "Still here")
			if err := s.w.Flush(); err != nil {
				return &connError{err}
			}
		case <-timeout:
			return errIdleOver
		case <-s.srv.conns.Closing():
			return errShutdown
		case <-s.ctx.Done():
			return &connError{s.ctx.Err()}
		}
	}
}
