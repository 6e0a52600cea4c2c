package managesieve

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/mailstore/lookup"
)

// Limits of one command, in bytes.
const (
	// maxText bounds its lines and small literals together. SASL tokens of several KiB are
	// in use.
	maxText = 64 << 10
	// maxSmall is the largest literal that needs no login and no share of Server.memory.
	maxSmall = 8 << 10
	// maxDrain is the largest literal that is read only to be refused.
	maxDrain = 16 << 20
	// maxQuoted is the longest quoted string that may be sent (RFC 5804 section 4).
	maxQuoted = 1024
	// maxWords is more than any command has.
	maxWords = 8
)

// word is an atom, a number or a string.
type word struct {
	text     []byte
	isString bool
}

// commandReader collects the words of one command.
type commandReader struct {
	session   *clientSession
	available int // bytes that are left of maxText
	words     []word
	refusal   error // the first reason to refuse the command; what follows it is read and dropped
}

// readCommand reads one command, or one SASL response. It consumes all of it, including its
// literals, before it returns a *response for a refusal, so that no part of a script is
// ever taken for a command. Any other error ends the connection.
func (s *clientSession) readCommand() ([]word, error) {
	c := commandReader{session: s, available: maxText}
	for {
		line, err := readLine(s.r, c.available)
		if err != nil {
			return nil, err
		}
		c.available -= len(line) + 1
		line, size, hasLiteral := cutLiteral(line)
		if c.refusal == nil {
			c.words, c.refusal = splitWords(c.words, line)
		}
		if !hasLiteral {
			return c.words, c.refusal
		}
		if err := c.readLiteral(size); err != nil {
			return nil, err
		}
	}
}

// readLiteral consumes a literal of size bytes, and keeps it unless the command is refused.
// An error ends the connection.
func (c *commandReader) readLiteral(size uint64) error {
	s := c.session
	if size <= maxSmall {
		c.available -= int(size)
	} else if s.account == nil || size > maxDrain {
		return errTooLong
	}
	if c.refusal == nil {
		c.refusal = c.admitLiteral(size)
	}
	if c.refusal != nil {
		_, err := s.r.Discard(int(size))
		return err
	}
	text := make([]byte, size)
	if _, err := io.ReadFull(s.r, text); err != nil {
		return err
	}
	c.words = append(c.words, word{text, true})
	return nil
}

// admitLiteral returns the reason to refuse a literal, or nil. It reserves memory for a large one.
func (c *commandReader) admitLiteral(size uint64) error {
	switch {
	case size > lookup.MaxScriptSize:
		return errScriptSize
	case len(c.words) >= maxWords:
		return errArguments
	case size <= maxSmall:
		return nil
	case c.session.reserved > 0:
		return no("", "Too many large literals")
	}
	return c.session.reserveMemory(size)
}

// readLine reads a line of less than available bytes and removes its CRLF or LF.
func readLine(r *bufio.Reader, available int) (line []byte, err error) {
	for {
		piece, err := r.ReadSlice('\n')
		if len(line)+len(piece) > available {
			return nil, errTooLong
		}
		line = append(line, piece...)
		if err == nil {
			return bytes.TrimSuffix(line[:len(line)-1], []byte("\r")), nil
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return nil, err
		}
	}
}

// cutLiteral removes "{n+}" from the end of a line. It also takes "{n}", which older
// clients send without waiting. A size that overflows becomes the largest one.
func cutLiteral(line []byte) (rest []byte, size uint64, found bool) {
	line = bytes.TrimRight(line, " ")
	i := bytes.LastIndexByte(line, '{')
	if i < 0 || line[len(line)-1] != '}' {
		return line, 0, false
	}
	size, err := strconv.ParseUint(strings.TrimSuffix(string(line[i+1:len(line)-1]), "+"), 10, 64)
	if errors.Is(err, strconv.ErrSyntax) {
		return line, 0, false
	}
	return line[:i], size, true
}

// splitWords appends the atoms and quoted strings of a line to words.
func splitWords(words []word, line []byte) ([]word, error) {
	for {
		line = bytes.TrimLeft(line, " ")
		if len(line) == 0 {
			return words, nil
		}
		if len(words) >= maxWords {
			return nil, errArguments
		}
		if line[0] != '"' {
			var atom []byte
			atom, line, _ = bytes.Cut(line, []byte(" "))
			words = append(words, word{text: atom})
			continue
		}
		text, rest, err := cutQuoted(line)
		if err != nil {
			return nil, err
		}
		words = append(words, word{text, true})
		line = rest
	}
}

// cutQuoted returns the content of the quoted string that a line begins with, and what follows it.
func cutQuoted(line []byte) (text, rest []byte, err error) {
	text = []byte{}
	for i := 1; i < len(line); i++ {
		if line[i] == '"' {
			return text, line[i+1:], nil
		}
		if line[i] == '\\' {
			i++
			if i == len(line) || (line[i] != '"' && line[i] != '\\') {
				return nil, nil, no("", "A backslash must be followed by a quote or a backslash")
			}
		}
		text = append(text, line[i])
	}
	return nil, nil, no("", "A quoted string does not end")
}

var escaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

// quoteString returns a quoted string if the grammar allows one, and otherwise a literal.
func quoteString(s string) string {
	escaped := escaper.Replace(s)
	if len(escaped) <= maxQuoted && utf8.ValidString(s) && !strings.ContainsAny(s, "\x00\r\n") {
		return `"` + escaped + `"`
	}
	return fmt.Sprintf("{%d}\r\n%s", len(s), s)
}

// response ends a command (RFC 5804 section 1.2). As an error, it is the answer to send.
type response struct{ status, code, text string }

func no(code, text string) error { return &response{"NO", code, text} }

func bye(code, text string) error { return &response{"BYE", code, text} }

func (r *response) Error() string { return r.text }

func (r *response) line() string {
	code := ""
	if r.code != "" {
		code = " (" + r.code + ")"
	}
	// The text is cut to fit a quoted string. Net_Sieve, which Roundcube uses, does not read
	// a literal after OK and would take it for the next response.
	text := strings.Join(strings.FieldsFunc(r.text, unicode.IsControl), " ")
	text = strings.ToValidUTF8(text[:min(len(text), maxQuoted/2)], "?")
	return r.status + code + " " + quoteString(text) + "\r\n"
}
