package pop3

import (
	"bytes"
	"errors"
	"math"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// prefetchMessages is how many of the next messages are considered for a prefetch.
const prefetchMessages = 32

// sendMessage answers RETR, and TOP if there is a second argument.
func (s *clientSession) sendMessage(args []string) error {
	w := &dotWriter{s: s, lines: math.MaxInt, inHeader: true}
	i, err := s.drop.findMessage(args[0])
	if err == nil && len(args) == 2 {
		w.lines, err = parseNumber(args[1])
	}
	if err != nil {
		return err
	}
	start, writes := len(s.out), s.writes
	err = s.copyMessage(w, i)
	s.drop.messages[i].failed = err != nil && !errors.Is(err, mailstore.ErrExpunged)
	if _, broken := errors.AsType[connError](err); err == nil || broken {
		return err
	}
	if s.writes != writes { // the final dot would turn the part that was sent into a message
		return connError{s.findRefusal(err)}
	}
	s.out = s.out[:start]
	return err
}

func (s *clientSession) copyMessage(w *dotWriter, i int) (err error) {
	d := s.drop
	var content *lookup.Content
	if err := d.scanMessages(i, i, func(v *lookup.View, m *mailstore.Message) (err error) {
		content, err = v.Content(m.Content)
		return err
	}); err != nil {
		return err
	} else if content == nil {
		return mailstore.ErrExpunged
	}
	body, err := d.account.OpenBody(s.link.Context, content)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, body.Close()) }()
	if body.IsOffloaded() {
		var next []mailstore.ContentID
		if err := d.scanMessages(i, min(i+prefetchMessages, len(d.messages)-1), func(_ *lookup.View, m *mailstore.Message) error {
			next = append(next, m.Content)
			return nil
		}); err != nil {
			return err
		}
		d.account.Prefetch(s.link.Context, len(next), func(n int) mailstore.ContentID { return next[n] }, w.lines > 0)
		s.meter.Skip() // waiting for the bucket is no work
	}
	s.writeLine("+OK %d octets", body.Size())
	if err := body.WriteRange(w, 0, body.Size()); err != nil && !errors.Is(err, errEnough) {
		return err
	}
	if w.column > 0 {
		w.endLine()
	}
	s.writeLine(".")
	return nil
}

// scanMessages calls fn for those messages from index first to last that still exist.
func (d *maildrop) scanMessages(first, last int, fn func(*lookup.View, *mailstore.Message) error) error {
	v := d.account.Read()
	defer v.Close()
	uids := mailstore.UIDSet{{First: d.messages[first].uid, Last: d.messages[last].uid}}
	return v.Messages(d.inbox, uids, func(m *mailstore.Message) error { return fn(v, m) })
}

// errEnough ends the copy of a message after the last line that TOP asks for.
var errEnough = errors.New("enough lines")

// dotWriter writes a message as the lines of a response (RFC 1939 section 3). It turns a bare
// LF into CRLF, as Dovecot does, so that all clients agree on where a line begins.
type dotWriter struct {
	s        *clientSession
	lines    int // of the body that may still be written
	inHeader bool
	column   int  // bytes of the current line so far
	afterCR  bool // the last of them is CR
}

// Write implements io.Writer.
func (w *dotWriter) Write(p []byte) (int, error) {
	s := w.s
	for rest := p; len(rest) > 0; {
		var text []byte
		var ended bool
		if text, rest, ended = bytes.Cut(rest, []byte{'\n'}); len(text) > 0 {
			if w.column == 0 && text[0] == '.' {
				s.out = append(s.out, '.')
			}
			s.out = append(s.out, text...)
			w.column, w.afterCR = w.column+len(text), text[len(text)-1] == '\r'
		}
		if ended {
			if w.endLine(); !w.inHeader && w.lines == 0 {
				return len(p) - len(rest), errEnough
			}
		}
		if err := s.flushIfFull(); err != nil {
			return len(p) - len(rest), err
		}
	}
	return len(p), nil
}

func (w *dotWriter) endLine() {
	if !w.afterCR {
		w.s.out = append(w.s.out, '\r')
		w.column++
	}
	w.s.out = append(w.s.out, '\n')
	if !w.inHeader {
		w.lines--
	}
	w.inHeader = w.inHeader && w.column > 1
	w.column, w.afterCR = 0, false
}
