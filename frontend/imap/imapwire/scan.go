package imapwire

import (
	"bytes"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"
)

// MaxDepth is how deep arguments may be nested.
const MaxDepth = 50

// Scanner parses the arguments of a framed command. After the first error it returns
// zero values, and Err returns the error.
type Scanner struct {
	f     *Frame
	b     []byte
	pos   int
	lit   int
	depth int
	err   error
	given string
	// UTF8 is set once the client enabled IMAP4rev2 or UTF8=ACCEPT: mailbox
	// names are UTF-8 then, and modified UTF-7 otherwise.
	UTF8 bool
}

// NewScanner reads the arguments of f.
func NewScanner(f *Frame, utf8 bool) *Scanner {
	return &Scanner{f: f, b: f.Text, pos: f.args, UTF8: utf8}
}

// Err returns the first error.
func (s *Scanner) Err() error { return s.err }

// Fail records a syntax error, unless an error is already recorded.
func (s *Scanner) Fail(format string, args ...any) {
	if s.err == nil {
		s.err = syntaxError(format, args...)
	}
}

func (s *Scanner) ok() bool { return s.err == nil }

// peek returns the next byte; 0 at the end of a line or after an error.
func (s *Scanner) peek() byte {
	if s.err != nil || s.pos >= len(s.b) {
		return 0
	}
	c := s.b[s.pos]
	if c == '\r' || c == '\n' {
		return 0
	}
	return c
}

// Peek reports whether c comes next.
func (s *Scanner) Peek(c byte) bool { return c != 0 && s.peek() == c }

// AtEnd reports whether all input is consumed.
func (s *Scanner) AtEnd() bool { return s.ok() && len(trimEOL(s.b[s.pos:])) == 0 }

// Take consumes c if it comes next.
func (s *Scanner) Take(c byte) bool {
	if s.Peek(c) {
		s.pos++
		return true
	}
	return false
}

// Need consumes c or fails.
func (s *Scanner) Need(c byte) {
	if !s.Take(c) {
		s.Fail("expected %q", string(rune(c)))
	}
}

// SP consumes a space.
func (s *Scanner) SP() {
	if !s.Take(' ') {
		s.Fail("expected a space")
		return
	}
	s.skipSpaces() // some clients send two
}

func (s *Scanner) skipSpaces() {
	for s.Peek(' ') {
		s.pos++
	}
}

// End makes sure that nothing is left.
func (s *Scanner) End() error {
	s.skipSpaces() // trailing spaces are harmless and seen in the wild
	if s.ok() && (!s.AtEnd() || s.lit != len(s.f.Literals)) {
		s.Fail("unexpected text at the end")
	}
	return s.err
}

func (s *Scanner) enterNesting() bool {
	s.depth++
	if s.depth > MaxDepth {
		s.Fail("nested too deeply")
		return false
	}
	return s.ok()
}

func (s *Scanner) leaveNesting() { s.depth-- }

// takeOpening consumes "(" if it comes next. The grammar allows no spaces inside parentheses, as in
// "( a b )", but Dovecot accepts them.
func (s *Scanner) takeOpening() bool {
	if !s.Take('(') {
		return false
	}
	s.skipSpaces()
	return true
}

// openList consumes "(" and the spaces behind it, or fails.
func (s *Scanner) openList() {
	s.Need('(')
	s.skipSpaces()
}

// closeList consumes ")" and the spaces before it, or fails.
func (s *Scanner) closeList() {
	s.skipSpaces()
	s.Need(')')
}

// takeSeparator consumes the spaces behind an element of a list, and reports whether another follows.
func (s *Scanner) takeSeparator() bool {
	if !s.Peek(' ') {
		return false
	}
	s.skipSpaces()
	return !s.Peek(')')
}

// List reads a parenthesized list and calls item for each element. An empty
// list is allowed.
func (s *Scanner) List(item func()) {
	s.openList()
	if !s.enterNesting() {
		return
	}
	defer s.leaveNesting()
	if s.Take(')') {
		return
	}
	for s.ok() {
		at := s.pos
		item()
		if s.Take(')') {
			return
		}
		s.SP()
		if s.Take(')') { // "(a b )" is seen in the wild
			return
		}
		if s.pos == at {
			s.Fail("expected a list")
		}
	}
}

func (s *Scanner) readRun(class uint8) []byte {
	if s.err != nil {
		return nil
	}
	start := s.pos
	for s.pos < len(s.b) && classes[s.b[s.pos]]&class != 0 {
		s.pos++
	}
	return s.b[start:s.pos]
}

// Atom reads an atom.
func (s *Scanner) Atom() string {
	a := s.readRun(classAtom)
	if len(a) == 0 {
		s.Fail("expected an atom")
	}
	return string(a)
}

// Word reads an atom and returns it in upper case.
func (s *Scanner) Word() string { return strings.ToUpper(s.Atom()) }

// Letters reads a run of letters, digits, "." and "-" in upper case: a name that a
// bracket or anything else may follow.
func (s *Scanner) Letters() string {
	if s.err != nil {
		return ""
	}
	start := s.pos
	for s.pos < len(s.b) {
		c := s.b[s.pos]
		isLetter := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z')
		isDigit := c >= '0' && c <= '9'
		if !isLetter && !isDigit && c != '.' && c != '-' {
			break
		}
		s.pos++
	}
	if s.pos == start {
		s.Fail("expected a name")
	}
	return strings.ToUpper(string(s.b[start:s.pos]))
}

// PeekWord returns the next atom in upper case without consuming it.
func (s *Scanner) PeekWord() string {
	at := s.pos
	w := strings.ToUpper(string(s.readRun(classAtom)))
	s.pos = at
	return w
}

// Number reads a number below 2^32.
func (s *Scanner) Number() uint32 {
	n := s.Number64()
	if n > 1<<32-1 {
		s.Fail("number too large")
		return 0
	}
	return uint32(n)
}

// NZNumber reads a number from 1 up.
func (s *Scanner) NZNumber() uint32 {
	n := s.Number()
	if n == 0 {
		s.Fail("number must not be zero")
	}
	return n
}

// Number64 reads a number below 2^63 (RFC 9051 section 9, number64).
func (s *Scanner) Number64() uint64 {
	if s.err != nil {
		return 0
	}
	start := s.pos
	var n uint64
	for s.pos < len(s.b) && s.b[s.pos] >= '0' && s.b[s.pos] <= '9' {
		d := uint64(s.b[s.pos] - '0')
		if n > (1<<63-1-d)/10 {
			s.Fail("number too large")
			return 0
		}
		n = n*10 + d
		s.pos++
	}
	if s.pos == start {
		s.Fail("expected a number")
	}
	return n
}

func (s *Scanner) readLiteral() (*Literal, bool) {
	if s.err != nil || s.lit >= len(s.f.Literals) || s.f.Literals[s.lit].Pos != s.pos {
		return nil, false
	}
	l := &s.f.Literals[s.lit]
	s.lit++
	s.pos = l.Next
	return l, true
}

// Literal reads a literal or a binary literal, as APPEND accepts.
func (s *Scanner) Literal() *Literal {
	l, ok := s.readLiteral()
	if !ok {
		s.Fail("expected a literal")
		return nil
	}
	return l
}

// AtLiteral reports whether a literal announcement comes next. In a frame passed to a
// LiteralPolicy, it is the pending literal. An atom may also begin with "~".
func (s *Scanner) AtLiteral() bool {
	if s.Peek('~') {
		return s.pos+1 < len(s.b) && s.b[s.pos+1] == '{'
	}
	return s.Peek('{')
}

// Octets reads a string: quoted or literal. The bytes are shared with the
// frame where they can be.
func (s *Scanner) Octets() []byte {
	switch s.peek() {
	case '"':
		return s.readQuoted()
	case '{', '~':
		l, ok := s.readLiteral()
		if !ok {
			s.Fail("malformed literal")
			return nil
		}
		if l.Binary {
			s.Fail("binary literal not allowed here")
			return nil
		}
		if bytes.IndexByte(l.Data, 0) >= 0 {
			// RFC 9051 section 9, CHAR8.
			s.Fail("NUL not allowed")
			return nil
		}
		return l.Data
	}
	s.Fail("expected a string")
	return nil
}

func (s *Scanner) readQuoted() []byte {
	s.pos++
	start := s.pos
	escaped := false
	for s.pos < len(s.b) {
		switch c := s.b[s.pos]; {
		case c == '"':
			b := s.b[start:s.pos]
			s.pos++
			if escaped {
				b = unescape(b)
			}
			return b
		case c == '\\':
			escaped = true
			s.pos++
			if n := s.peek(); n != '"' && n != '\\' {
				s.Fail("malformed quoted string")
				return nil
			}
		case c == '\r' || c == '\n' || c == 0:
			s.Fail("malformed quoted string")
			return nil
		}
		s.pos++
	}
	s.Fail("unfinished quoted string")
	return nil
}

func unescape(b []byte) []byte {
	out := make([]byte, 0, len(b))
	for i := 0; i < len(b); i++ {
		if b[i] == '\\' {
			i++
		}
		out = append(out, b[i])
	}
	return out
}

// Astring reads an atom or a string.
func (s *Scanner) Astring() []byte { return s.astring(classAstring, s.UTF8) }

// Password reads the astring of LOGIN. Clients send letters such as å in an atom, in any charset.
func (s *Scanner) Password() []byte { return s.astring(classAstring, true) }

func (s *Scanner) astring(class uint8, allow8Bit bool) []byte {
	if s.Peek('"') || s.AtLiteral() {
		return s.Octets()
	}
	at := s.pos
	a := s.readRun(class)
	// 8-bit atoms are invalid, but clients use them for names from a UTF-8 LIST.
	for s.ok() && s.pos < len(s.b) {
		c := s.b[s.pos]
		isAllowed8Bit := c >= 0x80 && allow8Bit
		if classes[c]&class == 0 && !isAllowed8Bit {
			break
		}
		s.pos++
		a = s.b[at:s.pos]
	}
	if len(a) == 0 {
		s.Fail("expected a string")
	}
	return a
}

// Mailbox reads the name of a mailbox and returns it in UTF-8, INBOX in upper case.
func (s *Scanner) Mailbox() string {
	return s.decodeMailbox(s.Astring())
}

// Given returns the client's spelling of the last mailbox name if it was not in NFC.
// The server must then report the normalized name (RFC 9051 section 6.3.9.7).
func (s *Scanner) Given() string { return s.given }

// ListMailbox reads a mailbox name with wildcards (RFC 9051 section 6.3.9).
func (s *Scanner) ListMailbox() string {
	return s.decodePattern(s.astring(classList, s.UTF8))
}

// ListReference reads the reference of LIST or LSUB.
func (s *Scanner) ListReference() string { return s.decodePattern(s.Astring()) }

// decodePattern is decodeMailbox, but a text that is no valid name is no error. It yields a
// pattern that matches nothing (RFC 9051 section 6.3.9).
func (s *Scanner) decodePattern(raw []byte) string {
	if s.err != nil {
		return ""
	}
	pattern := s.decodeMailbox(raw)
	if s.err != nil {
		s.err = nil
		return "\x00"
	}
	return pattern
}

func (s *Scanner) decodeMailbox(raw []byte) string {
	if s.err != nil {
		return ""
	}
	name := string(raw)
	if !s.UTF8 {
		var ok bool
		name, ok = DecodeUTF7(name)
		if !ok {
			s.err = &SyntaxError{Text: "mailbox name is not valid modified UTF-7", BadName: true}
			return ""
		}
	}
	if !utf8.ValidString(name) {
		s.err = &SyntaxError{Text: "mailbox name is not valid UTF-8", BadName: true}
		return ""
	}
	s.given = ""
	if !norm.NFC.IsNormalString(name) {
		s.given = name
	}
	return CanonicalName(name)
}

// CanonicalName normalizes a mailbox name or pattern to NFC, with INBOX in upper case,
// also as a parent (RFC 9051 section 5.1).
func CanonicalName(name string) string {
	name = norm.NFC.String(name)
	top, _, _ := strings.Cut(name, "/")
	if len(top) == len("INBOX") && strings.EqualFold(top, "INBOX") {
		return "INBOX" + name[len(top):]
	}
	return name
}

// Flag reads a system flag, with its backslash, or a keyword.
func (s *Scanner) Flag() string {
	if s.Take('\\') {
		return `\` + s.Atom()
	}
	return s.Atom()
}

// Flags reads a list of flags, with or without its parentheses.
func (s *Scanner) Flags(bare bool) []string {
	var flags []string
	if s.Peek('(') || !bare {
		s.List(func() { flags = append(flags, s.Flag()) })
		return flags
	}
	flags = append(flags, s.Flag())
	for s.Peek(' ') {
		s.SP()
		if s.AtEnd() {
			break
		}
		flags = append(flags, s.Flag())
	}
	return flags
}

// Date reads a date (RFC 9051 section 9), quoted or not. Only its day counts.
func (s *Scanner) Date() time.Time {
	q := s.Take('"')
	a := s.readRun(classAtom)
	if q {
		s.Need('"')
	}
	if !s.ok() {
		return time.Time{}
	}
	t, err := time.Parse("2-Jan-2006", string(a))
	if err != nil {
		s.Fail("malformed date")
	}
	return t
}

// DateTime reads a date-time (RFC 9051 section 9).
func (s *Scanner) DateTime() time.Time {
	if !s.Peek('"') {
		s.Fail("expected a date and time")
		return time.Time{}
	}
	q := string(s.readQuoted())
	if !s.ok() {
		return time.Time{}
	}
	t, err := time.Parse("_2-Jan-2006 15:04:05 -0700", q)
	if err != nil {
		s.Fail("malformed date and time")
	}
	return t
}

// Base64 reads an initial response of AUTHENTICATE undecoded: base64 or "=".
func (s *Scanner) Base64() []byte {
	if s.err != nil {
		return nil
	}
	start := s.pos
	for c := s.peek(); c > ' ' && c < 0x7f; c = s.peek() {
		s.pos++
	}
	if s.pos == start {
		s.Fail("expected base64")
	}
	return s.b[start:s.pos]
}
