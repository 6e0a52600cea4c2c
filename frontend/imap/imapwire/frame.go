package imapwire

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
)

// Limits bound one command.
type Limits struct {
	// Command is how many bytes the lines and literals of a command may have together.
	// Literals that the LiteralPolicy placed elsewhere do not count.
	Command int
	// Literal is how many bytes one literal may have.
	Literal int
	// Drain is how many bytes of a refused command are read and discarded. A command
	// that goes on longer ends the connection.
	Drain int64
}

// ErrTooMuch means that a refused command is too long to discard. The connection is no
// longer usable.
var ErrTooMuch = errors.New("refused command is too long to be skipped")

// Refused means that a command must not be executed. It was read to its end, or to the
// point where the client waits for a continuation.
type Refused struct{ Err error }

func (r *Refused) Error() string { return r.Err.Error() }
func (r *Refused) Unwrap() error { return r.Err }

// SyntaxError causes a BAD response. Its text is for the client and never quotes
// client input.
type SyntaxError struct {
	Text string
	// BadName marks a well-formed command with an invalid mailbox name. It is
	// answered with NO.
	BadName bool
}

func (e *SyntaxError) Error() string { return e.Text }

func syntaxError(format string, args ...any) error {
	return &SyntaxError{Text: fmt.Sprintf(format, args...)}
}

// Literal is one literal of a command.
type Literal struct {
	// Pos is the offset of "{" or "~{" in Frame.Text. Next is the offset where the text
	// resumes.
	Pos, Next int
	Size      int64
	Data      []byte
	Binary    bool // literal8 (RFC 3516 section 4.4)
	NonSync   bool // RFC 7888
	// Grow is set by a LiteralPolicy that makes Data shorter than Size. It is called when
	// Data is full and returns a longer copy. An error refuses the command.
	Grow func(data []byte) ([]byte, error)
}

// Frame is one command as it was received.
type Frame struct {
	// Tag is empty if the line does not begin with a tag.
	Tag string
	// Name is the command in upper case; for the UID commands both words.
	Name string
	// Text holds the lines of the command with their line ends, without the bytes of
	// literals.
	Text     []byte
	Literals []Literal

	args int // where the arguments begin in Text
	used int
}

// Reset empties the frame and releases large buffers.
func (f *Frame) Reset() {
	text, lits := f.Text[:0], f.Literals
	clear(lits[:cap(lits)]) // do not retain message data
	lits = lits[:0]
	if cap(text) > 1<<10 {
		text = nil
	}
	if cap(lits) > 4 {
		lits = nil
	}
	*f = Frame{Text: text, Literals: lits}
}

// LiteralPolicy decides about literals before they are read.
type LiteralPolicy interface {
	// Limits are those of the next command.
	Limits() Limits
	// Literal is called before l is read and before the continuation request. It may set
	// l.Data to a buffer for the literal, which then does not count against the limits.
	// An error refuses the command.
	Literal(f *Frame, l *Literal) error
	// Continue sends a continuation request.
	Continue() error
}

// ReadFrame reads the next command into f. An error of type *Refused leaves the
// connection at the next command.
func (rd *Reader) ReadFrame(f *Frame, policy LiteralPolicy) error {
	rd.release()
	rd.begun = false
	f.Reset()
	lim := policy.Limits()
	drain := lim.Drain

	// Each round reads one line, and the literal that it announces.
	for {
		start := len(f.Text)
		text, whole, err := rd.appendLine(f.Text, lim.Command-f.used)
		f.Text = text
		if err != nil {
			return err
		}
		if start == 0 {
			f.parseHead()
		}
		line := f.Text[start:]
		if !whole {
			tail := bytes.Clone(line[max(0, len(line)-tailLength):])
			return rd.refuseCommand(syntaxError("command line too long"), tail, &drain)
		}

		l, ok := trailingLiteral(line)
		if !ok {
			return nil
		}
		l.Pos += start
		l.Next = len(f.Text)
		if reason := f.admitLiteral(&l, &lim, policy); reason != nil {
			return rd.refuseLiteral(reason, &l, &drain)
		}
		if err := rd.readLiteral(f, &l, policy, &drain); err != nil {
			return err
		}
	}
}

// refuseCommand discards the rest of a command and returns reason as a *Refused, unless the
// connection fails. tail is the end of what was already read of the current line.
func (rd *Reader) refuseCommand(reason error, tail []byte, drain *int64) error {
	for {
		lineEnd, err := rd.skipLine(tail, drain)
		if err != nil {
			return err
		}
		l, ok := trailingLiteral(lineEnd)
		if !ok || !l.NonSync {
			return &Refused{reason} // the client sends no more of this command
		}
		if err := rd.skip(l.Size, drain); err != nil {
			return err
		}
		tail = lineEnd[:0]
	}
}

// refuseLiteral is refuseCommand at a literal that was announced but not read.
func (rd *Reader) refuseLiteral(reason error, l *Literal, drain *int64) error {
	if !l.NonSync {
		// The client waits, and takes the reply for the end of the command (RFC 9051 section 4.3).
		return &Refused{reason}
	}
	if err := rd.skip(l.Size, drain); err != nil {
		return err
	}
	return rd.refuseCommand(reason, nil, drain)
}

// readLiteral reads the bytes of an admitted literal and adds it to f. It refuses the command if
// the literal's buffer cannot grow.
func (rd *Reader) readLiteral(f *Frame, l *Literal, policy LiteralPolicy, drain *int64) error {
	if !l.NonSync {
		if err := policy.Continue(); err != nil {
			return err
		}
	}
	have := 0
	for {
		if err := rd.readFull(l.Data[have:]); err != nil {
			return err
		}
		have = len(l.Data)
		if int64(have) == l.Size {
			f.Literals = append(f.Literals, *l)
			return nil
		}
		var reason error
		l.Data, reason = l.Grow(l.Data)
		if reason != nil {
			clear(f.Literals) // their memory is not held while the rest is skipped
			if err := rd.skip(l.Size-int64(have), drain); err != nil {
				return err
			}
			return rd.refuseCommand(reason, nil, drain)
		}
	}
}

// maxLiterals bounds how many literals a command has.
const maxLiterals = 1000

func (f *Frame) admitLiteral(l *Literal, lim *Limits, policy LiteralPolicy) error {
	if f.Tag == "" || f.Name == "" {
		return syntaxError("expected a tag and a command")
	}
	if len(f.Literals) >= maxLiterals {
		return syntaxError("too many literals")
	}
	if err := policy.Literal(f, l); err != nil {
		return err
	}
	if l.Data != nil {
		return nil
	}
	if l.Size > int64(lim.Literal) {
		return syntaxError("literal too long")
	}
	if int64(len(f.Text)+f.used)+l.Size > int64(lim.Command) {
		return syntaxError("command too long")
	}
	f.used += int(l.Size)
	l.Data = make([]byte, l.Size)
	return nil
}

// trailingLiteral finds the literal a line ends with.
func trailingLiteral(line []byte) (Literal, bool) {
	b := trimEOL(line)
	if len(b) < 3 || b[len(b)-1] != '}' {
		return Literal{}, false
	}
	var l Literal
	i := len(b) - 2
	// RFC 7888 section 8; "-" is not in any RFC that is in use.
	if b[i] == '+' {
		l.NonSync = true
		i--
	}
	var scale, digits int64 = 1, 0
	for ; i >= 0 && b[i] >= '0' && b[i] <= '9'; i-- {
		digits++
		if digits > 18 {
			// This is still a literal, but too large ever to be accepted.
			l.Size = 1 << 62
			continue
		}
		l.Size += int64(b[i]-'0') * scale
		scale *= 10
	}
	if digits == 0 || i < 0 || b[i] != '{' {
		return Literal{}, false
	}
	l.Pos = i
	if i > 0 && b[i-1] == '~' {
		l.Binary = true
		l.Pos--
	}
	return l, true
}

func trimEOL(b []byte) []byte {
	if n := len(b); n > 0 && b[n-1] == '\n' {
		b = b[:n-1]
		if n > 1 && b[n-2] == '\r' {
			b = b[:n-2]
		}
	}
	return b
}

// parseHead finds tag and name on the first line.
func (f *Frame) parseHead() {
	b := trimEOL(f.Text)
	i := 0
	for i < len(b) && isTagChar(b[i]) {
		i++
	}
	if i == 0 || i > 256 || i == len(b) || b[i] != ' ' {
		f.args = min(i, len(b))
		return
	}
	f.Tag = string(b[:i])
	i++
	start := i
	word := func() {
		for i < len(b) && i-start < 32 && isAtomChar(b[i]) {
			i++
		}
	}
	word()
	if i-start == 3 && strings.EqualFold(string(b[start:i]), "UID") && i < len(b) && b[i] == ' ' {
		i++
		word()
	}
	f.Name = strings.ToUpper(string(b[start:i]))
	f.args = i
}
