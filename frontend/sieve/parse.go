package sieve

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"altmail.se/altmail/cluster/host/boundary"
)

// maxNesting bounds the depth of blocks and tests together.
const maxNesting = 64

// Error is a fault of a script, at compile time or at run time. Its text is meant for
// the script's author.
type Error struct {
	Script string // the name of an included script, "" for the main one
	Line   int
	Text   string
}

func (e *Error) Error() string {
	if e.Script != "" {
		return fmt.Sprintf("script %.80q, line %d: %s", e.Script, e.Line, e.Text)
	}
	return fmt.Sprintf("line %d: %s", e.Line, e.Text)
}

// abort carries an error up the recursion of the parser, compiler or interpreter.
type abort struct{ err error }

func fail(line int, format string, args ...any) {
	panic(abort{&Error{Line: line, Text: fmt.Sprintf(format, args...)}})
}

// catch returns the error with which f aborted.
func catch(f func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			a, ok := p.(abort)
			if !ok {
				panic(p)
			}
			err = a.err
		}
	}()
	f()
	return nil
}

// catchAll is catch for a whole compilation or run. It makes any other panic a fault of the
// script, so that the message is kept (R26).
func catchAll(f func()) error {
	err := boundary.Run(boundary.Sieve, func() error { return catch(f) })
	if boundary.IsPanic(err) {
		return &Error{Line: 1, Text: "internal error of the server"}
	}
	return err
}

// The kinds of argument. The letters appear in the command table.
const (
	kindTag    = 't'
	kindNumber = 'n'
	kindString = 's'
	kindList   = 'l'
)

// argument is a tag, a number or strings. After compilation, a tag holds its value.
type argument struct {
	kind   byte
	tag    string
	number uint64
	texts  []text
}

// node is a command or a test.
type node struct {
	name     string
	line     int
	args     []argument // after compilation, only the positional ones
	tests    []*node
	testList bool
	block    []*node
	hasBlock bool

	// The compiler sets these.
	spec  *spec
	tags  []argument
	match *matcher
	err   error // running the node is this error (RFC 5463 section 4)
	truth bool  // of ihave
}

func (n *node) tag(name string) *argument {
	for i := range n.tags {
		if n.tags[i].tag == name {
			return &n.tags[i]
		}
	}
	return nil
}

func (n *node) hasTag(name string) bool { return n.tag(name) != nil }

// parser reads the grammar of RFC 5228 section 8.
type parser struct {
	src   string
	line  int
	depth int
}

// peek skips white space and comments and returns the next byte, or 0 at the end.
func (p *parser) peek() byte {
	for p.src != "" {
		switch c := p.src[0]; {
		case c == ' ' || c == '\t' || c == '\r' || c == '\n':
			p.take(1)
		case c == '#':
			p.takeLine()
		case strings.HasPrefix(p.src, "/*"):
			end := strings.Index(p.src[2:], "*/")
			if end < 0 {
				fail(p.line, "the comment has no end")
			}
			p.take(end + 4)
		default:
			return c
		}
	}
	return 0
}

func (p *parser) take(n int) string {
	s := p.src[:n]
	p.src = p.src[n:]
	p.line += strings.Count(s, "\n")
	return s
}

// takeLine returns the rest of the line without its end.
func (p *parser) takeLine() string {
	n := strings.IndexByte(p.src, '\n') + 1
	if n == 0 {
		n = len(p.src)
	}
	return strings.TrimSuffix(strings.TrimSuffix(p.take(n), "\n"), "\r")
}

func (p *parser) accept(c byte) bool {
	if p.peek() != c {
		return false
	}
	p.take(1)
	return true
}

func (p *parser) failUnexpected(want string) {
	if p.peek() == 0 {
		fail(p.line, "expected %s, found the end of the script", want)
	}
	found, _, _ := strings.Cut(p.src, "\n")
	fail(p.line, "expected %s, found %.20q", want, strings.TrimSpace(found))
}

func isDigit(c byte) bool  { return '0' <= c && c <= '9' }
func isLetter(c byte) bool { return ('a' <= c|0x20 && c|0x20 <= 'z') || c == '_' }

// identifierLen returns the length of the identifier at the start of s.
func identifierLen(s string) (n int) {
	for n < len(s) && (isLetter(s[n]) || (n > 0 && isDigit(s[n]))) {
		n++
	}
	return n
}

func digitsLen(s string) (n int) {
	for n < len(s) && isDigit(s[n]) {
		n++
	}
	return n
}

func (p *parser) readIdentifier(want string) string {
	n := identifierLen(p.src)
	if n == 0 {
		p.failUnexpected(want)
	}
	return lower(p.take(n))
}

func (p *parser) nest() {
	p.depth++
	if p.depth > maxNesting {
		fail(p.line, "blocks and tests are nested more than %d deep", maxNesting)
	}
}

// readCommands reads commands up to the byte end.
func (p *parser) readCommands(end byte) (list []*node) {
	for p.peek() != end {
		n := p.readCall("a command")
		n.hasBlock = p.accept('{')
		if n.hasBlock {
			p.nest()
			n.block = p.readCommands('}')
			p.take(1)
			p.depth--
		} else if !p.accept(';') {
			p.failUnexpected(`";" or "{"`)
		}
		list = append(list, n)
	}
	return list
}

// readCall reads a name with its arguments and tests.
func (p *parser) readCall(want string) *node {
	p.nest()
	p.peek()
	n := &node{line: p.line}
	n.name = p.readIdentifier(want)
	for a, ok := p.readArgument(); ok; a, ok = p.readArgument() {
		n.args = append(n.args, a)
	}
	n.testList = p.accept('(')
	if n.testList {
		for more := true; more; more = p.accept(',') {
			n.tests = append(n.tests, p.readCall("a test"))
		}
		if !p.accept(')') {
			p.failUnexpected(`"," or ")"`)
		}
	} else if isLetter(p.peek()) {
		n.tests = []*node{p.readCall("a test")}
	}
	p.depth--
	return n
}

func (p *parser) readArgument() (a argument, ok bool) {
	switch c := p.peek(); {
	case p.accept(':'):
		return argument{kind: kindTag, tag: p.readIdentifier("the name of a tag")}, true
	case isDigit(c):
		return argument{kind: kindNumber, number: p.readNumber()}, true
	case p.accept('['):
		for more := true; more; more = p.accept(',') {
			s, ok := p.readString()
			if !ok {
				p.failUnexpected("a string")
			}
			a.texts = append(a.texts, text{raw: s})
		}
		if !p.accept(']') {
			p.failUnexpected(`"," or "]"`)
		}
		a.kind = kindList
		return a, true
	}
	if s, ok := p.readString(); ok {
		return argument{kind: kindString, texts: []text{{raw: s}}}, true
	}
	return a, false
}

func (p *parser) readNumber() uint64 {
	n, err := strconv.ParseUint(p.take(digitsLen(p.src)), 10, 63)
	shift := p.readQuantifier()
	if err != nil || n > math.MaxInt64>>shift {
		fail(p.line, "the number is too large")
	}
	return n << shift
}

// readQuantifier reads the K, M or G after a number, if any, and returns its power of two.
func (p *parser) readQuantifier() (shift int) {
	if p.src == "" {
		return 0
	}
	switch p.src[0] {
	case 'K', 'k':
		shift = 10
	case 'M', 'm':
		shift = 20
	case 'G', 'g':
		shift = 30
	default:
		return 0
	}
	p.take(1)
	return shift
}

// readString reads a quoted or multi-line string. Its line ends become CRLF.
func (p *parser) readString() (string, bool) {
	if p.accept('"') {
		return p.readQuoted(), true
	}
	const opening = "text:"
	if len(p.src) >= len(opening) && lower(p.src[:len(opening)]) == opening {
		p.take(len(opening))
		return p.readMultiLine(), true
	}
	return "", false
}

// readQuoted reads a string after its opening quote.
func (p *parser) readQuoted() string {
	var b strings.Builder
	for i := 0; i < len(p.src); i++ {
		c := p.src[i]
		if c == '"' {
			p.take(i + 1)
			return b.String()
		}
		if c == '\\' && i+1 < len(p.src) {
			i++
			c = p.src[i]
		}
		if c == '\n' && (i == 0 || p.src[i-1] != '\r') {
			b.WriteByte('\r')
		}
		b.WriteByte(c)
	}
	fail(p.line, "the string has no closing quote")
	return ""
}

// readMultiLine reads a string after its "text:", up to a line with a single dot.
func (p *parser) readMultiLine() string {
	start := p.line
	rest := strings.TrimLeft(p.takeLine(), " \t")
	if rest != "" && rest[0] != '#' {
		fail(start, `only a comment may follow "text:" on its line`)
	}
	var b strings.Builder
	for p.src != "" {
		line := p.takeLine()
		if line == "." {
			return b.String()
		}
		if strings.HasPrefix(line, "..") {
			line = line[1:]
		}
		b.WriteString(line)
		b.WriteString("\r\n")
	}
	fail(start, "the text has no closing line with a single dot")
	return ""
}
