package imapwire

import "time"

// AppendMessage is one message of APPEND.
type AppendMessage struct {
	Flags []string
	Date  time.Time // zero when not given
	UTF8  bool      // given as UTF8 (~{...}), RFC 6855 section 4
	// Literal holds the message; nil when Parts is set.
	Literal *Literal
	// Parts are what CATENATE puts together (RFC 4469); nil without it.
	Parts []CatPart
}

// CatPart is a part of CATENATE: a literal or a URL.
type CatPart struct {
	Literal *Literal // TEXT, or UTF8 of RFC 6855 section 4
	URL     string   // when Literal is nil
}

// Append holds the arguments of APPEND.
type Append struct {
	Mailbox  string
	Messages []AppendMessage
}

const (
	maxAppend = 1000    // messages of one APPEND
	maxParts  = 1000    // parts of one CATENATE
	maxURL    = 4 << 10 // bytes
)

// Append reads the arguments of APPEND (RFC 9051 section 6.3.12, RFC 3502).
func (s *Scanner) Append() (a Append) {
	s.SP()
	a.Mailbox = s.Mailbox()
	for s.ok() && (len(a.Messages) == 0 || s.Peek(' ')) {
		s.SP()
		if len(a.Messages) > 0 && s.AtEnd() {
			break
		}
		r := appendReader{s: s}
		a.Messages = append(a.Messages, r.readMessage())
		if len(a.Messages) > maxAppend {
			s.Fail("too many messages")
		}
	}
	return a
}

// Replace reads the arguments of REPLACE (RFC 8508 section 5): a set of one
// number, and an Append of one message.
func (s *Scanner) Replace() (what NumSet, a Append) {
	s.SP()
	what = s.readOneNumber()
	s.SP()
	a.Mailbox = s.Mailbox()
	s.SP()
	r := appendReader{s: s}
	a.Messages = []AppendMessage{r.readMessage()}
	return what, a
}

// readOneNumber reads a seq-number.
func (s *Scanner) readOneNumber() NumSet {
	n := s.readSeqNumber()
	return NumSet{Ranges: []NumRange{{n, n}}}
}

// AppendSoFar reads the arguments of an incomplete APPEND, up to the literal that the
// LiteralPolicy must decide on. message is the 1-based number of the message that this literal
// belongs to, or 0 if it is not message data.
func (s *Scanner) AppendSoFar() (mailbox string, message int, err error) {
	s.SP()
	return s.appendSoFar()
}

// ReplaceSoFar is AppendSoFar for REPLACE.
func (s *Scanner) ReplaceSoFar() (what NumSet, mailbox string, message int, err error) {
	s.SP()
	what = s.readOneNumber()
	s.SP()
	mailbox, message, err = s.appendSoFar()
	return what, mailbox, message, err
}

func (s *Scanner) appendSoFar() (mailbox string, message int, err error) {
	if s.AtLiteral() && len(s.f.Literals) == 0 {
		return "", 0, s.err
	}
	mailbox = s.Mailbox()
	r := appendReader{s: s, soFar: true}
	for s.ok() && !r.stopped {
		s.SP()
		r.readMessage()
		message++
		if message > maxAppend {
			s.Fail("too many messages")
		}
	}
	if r.url || s.err != nil {
		message = 0
	}
	return mailbox, message, s.err
}

// appendReader reads the messages of an APPEND. With soFar it stops at the pending
// literal.
type appendReader struct {
	s              *Scanner
	soFar, stopped bool
	url            bool // stopped at a literal that is a URL
}

// shouldContinue reports whether to go on.
func (r *appendReader) shouldContinue() bool { return r.s.ok() && !r.stopped }

func (r *appendReader) readMessage() (m AppendMessage) {
	s := r.s
	if s.Peek('(') {
		m.Flags = s.Flags(false)
		s.SP()
	}
	if s.Peek('"') {
		m.Date = s.DateTime()
		s.SP()
	}
	switch s.PeekWord() {
	case "UTF8":
		m.UTF8 = true
		m.Literal = r.readUTF8Data()
	case "CATENATE":
		s.Atom()
		s.SP()
		m.Parts = r.readCatenateParts()
	default:
		m.Literal = r.readLiteral()
	}
	return m
}

func (r *appendReader) readLiteral() *Literal {
	s := r.s
	if r.soFar && s.lit == len(s.f.Literals) {
		if !s.AtLiteral() {
			s.Fail("expected a literal")
		}
		r.stopped = s.ok()
		return nil
	}
	return s.Literal()
}

// readUTF8Data reads the UTF8 data extension of RFC 6855 section 4.
func (r *appendReader) readUTF8Data() *Literal {
	s := r.s
	s.Atom()
	s.SP()
	s.openList()
	l := r.readLiteral()
	if r.shouldContinue() {
		s.closeList()
	}
	return l
}

// readCatenateParts reads the parts of CATENATE (RFC 4469 section 5).
func (r *appendReader) readCatenateParts() []CatPart {
	s := r.s
	parts := []CatPart{}
	s.openList()
	for r.shouldContinue() {
		var p CatPart
		switch s.PeekWord() {
		case "TEXT":
			s.Atom()
			s.SP()
			p.Literal = r.readLiteral()
		case "UTF8":
			p.Literal = r.readUTF8Data()
		case "URL":
			s.Atom()
			s.SP()
			if r.soFar && s.AtLiteral() && s.lit == len(s.f.Literals) {
				r.stopped, r.url = true, true
				return nil
			}
			p.URL = string(s.Astring())
			if len(p.URL) > maxURL {
				s.Fail("URL too long")
			}
		default:
			s.Fail("unknown part")
		}
		parts = append(parts, p)
		if len(parts) > maxParts {
			s.Fail("too many parts")
		}
		if r.shouldContinue() && !s.takeSeparator() {
			s.closeList()
			break
		}
	}
	return parts
}
