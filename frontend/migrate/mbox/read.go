package mbox

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"regexp"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/frontend/migrate"
)

// ErrFormat means that a file is not an mbox.
var ErrFormat = errors.New(`not an mbox file: it does not begin with "From "`)

var (
	fromLine = []byte("From ")
	// patchLine begins the output of git format-patch.
	patchLine = regexp.MustCompile(`^From [0-9a-f]{40,64} Mon Sep 17 00:00:00 2001`)
	// mozillaLine has no sender, unlike the line that a delivery agent writes.
	mozillaLine = regexp.MustCompile(`^From (- |-?\s*$)`)
)

// maxFromLine bounds the part of a "From " line that is examined.
const maxFromLine = 1000

// span is the position of a message in a file, without its "From " line.
type span struct {
	start, end int64
	date       time.Time
	counted    bool // Content-Length gave the end, so "From " lines are not quoted
	mozilla    bool // the "From " line is in Thunderbird's style
}

// scanner finds the messages of a file in constant memory.
type scanner struct {
	f       io.ReaderAt
	size    int64
	r       *bufio.Reader
	at      int64 // offset of the next line
	patches bool  // the file itself is a series of patches
	err     error // the first failure, after which nothing is read
}

// scanMessages returns the messages of a file. After an error it returns those before it.
func scanMessages(f io.ReaderAt, size int64) (spans []span, err error) {
	s := &scanner{f: f, size: size, r: bufio.NewReaderSize(io.NewSectionReader(f, 0, size), 64<<10)}
	if bytes.HasPrefix(s.peek(), []byte("\ufeff")) {
		s.skip(3)
	}
	for newlineLength(s.peek()) > 0 {
		s.skipLine()
	}
	if first := s.peek(); len(first) > 0 && !bytes.HasPrefix(first, fromLine) {
		return nil, ErrFormat
	}
	s.patches = patchLine.Match(s.peek())
	for len(s.peek()) > 0 {
		if len(spans) == migrate.MaxEntries {
			return spans, migrate.ErrTooMany
		}
		x := s.readMessage()
		if s.err == nil {
			spans = append(spans, x)
		}
	}
	return spans, s.err
}

// peek returns enough of the next bytes for startsMessage, or none at the end or after an error.
func (s *scanner) peek() (b []byte) {
	if s.err == nil {
		b, s.err = s.r.Peek(int(min(2*maxFromLine, s.size-s.at)))
	}
	return b
}

func (s *scanner) skip(n int64) {
	s.at += n
	if s.err == nil {
		_, s.err = s.r.Discard(int(n))
	}
}

func (s *scanner) skipLine() {
	for s.err == nil {
		part, err := s.r.ReadSlice('\n')
		s.at += int64(len(part))
		if err == nil || s.at == s.size {
			return
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			s.err = err
		}
	}
}

// newlineLength returns the length of the line end that b begins with, or 0.
func newlineLength(b []byte) int {
	switch {
	case len(b) > 0 && b[0] == '\n':
		return 1
	case len(b) > 1 && b[0] == '\r' && b[1] == '\n':
		return 2
	}
	return 0
}

func cutLine(b []byte) (line, rest []byte) {
	line, rest, _ = bytes.Cut(b, []byte{'\n'})
	return line, rest
}

// readMessage reads from one "From " line to the next.
func (s *scanner) readMessage() span {
	line, _ := cutLine(s.peek())
	x := span{date: fromDate(line), mozilla: mozillaLine.Match(line)}
	s.skipLine()
	x.start = s.at
	header := true
	length := int64(-1)
	blank := 0
	for {
		next := s.peek()
		if len(next) == 0 || s.startsMessage(next, blank > 0) {
			x.end = s.at - int64(blank) // the last empty line is a separator
			return x
		}
		const field = "content-length:"
		if header && len(next) > len(field) && bytes.EqualFold(next[:len(field)], []byte(field)) {
			value, _ := cutLine(next[len(field):])
			if n, err := strconv.ParseInt(string(bytes.TrimSpace(value)), 10, 32); err == nil {
				length = n
			}
		}
		blank = newlineLength(next)
		s.skipLine()
		if !header || blank == 0 {
			continue
		}
		header = false
		if gap, ok := s.endsAfter(length); ok {
			x.end, x.counted = s.at+length, true
			s.skip(length + gap)
			return x
		}
	}
}

// endsAfter reports whether a body of this length ends at the next message or at the
// end of the file, and the length of the separator there.
func (s *scanner) endsAfter(length int64) (gap int64, ok bool) {
	end := s.at + length
	if length < 0 || end > s.size {
		return 0, false
	}
	// b begins with the last byte of the body.
	b := make([]byte, 1+min(2*maxFromLine, s.size-end))
	if n, err := s.f.ReadAt(b, end-1); n < len(b) {
		s.err = err
		return 0, false
	}
	n := newlineLength(b[1:])
	if len(b) == 1+n { // the file ends here
		return int64(n), true
	}
	return int64(n), b[n] == '\n' && s.startsMessage(b[1+n:], true)
}

// startsMessage reports whether b starts a message. Not all programs quote "From " in
// bodies, and procmail does not always write an empty line before it.
func (s *scanner) startsMessage(b []byte, afterBlank bool) bool {
	if !bytes.HasPrefix(b, fromLine) || (!s.patches && patchLine.Match(b)) {
		return false
	}
	line, rest := cutLine(b)
	field := migrate.StartsWithField(rest)
	if !fromDate(line).IsZero() {
		return afterBlank || field
	}
	if !afterBlank || !field {
		return false
	}
	hasOnlySender := len(bytes.Fields(line)) <= 2
	return hasOnlySender || (clock.Match(line) && year.Match(line))
}

var (
	clock = regexp.MustCompile(`\d:\d\d`)
	year  = regexp.MustCompile(`\b\d{4}\b`)
	// zones has the offsets of common abbreviations, in hours. Others count as UTC.
	zones = map[string]int{
		"EST": -5, "EDT": -4, "CST": -6, "CDT": -5, "MST": -7, "MDT": -6, "PST": -8, "PDT": -7,
		"BST": 1, "WEST": 1, "CET": 1, "MET": 1, "CEST": 2, "MEST": 2, "EET": 2, "EEST": 3, "MSK": 3, "JST": 9, "DST": 1,
	}
)

// fromDate parses "From sender Mon Dec 1 10:00:00 2025". Seconds are optional, and a
// zone may stand before or after the year. It returns zero for any other line.
func fromDate(line []byte) time.Time {
	text, _, _ := strings.Cut(string(line), " remote from ")
	words := strings.Fields(text)
	at := len(words) - 1
	for at >= 4 && !isTimeOfDay(words[at]) {
		at--
	}
	if at < 4 {
		return time.Time{}
	}
	stamp := strings.Join(words[at-3:at+1], " ")
	offset := 0
	if strings.Count(words[at], ":") == 1 {
		stamp += ":00"
	}
	for _, w := range words[at+1:] {
		n, err := strconv.Atoi(strings.Replace(w, ":", "", 1))
		switch {
		case err == nil && (w[0] == '+' || w[0] == '-'):
			hours, minutes := n/100%24, n%100
			offset = hours*3600 + minutes*60
		case err == nil:
			stamp += " " + w
		case w == strings.ToUpper(w):
			offset += zones[w] * 3600
		default:
			return time.Time{}
		}
	}
	zone := time.UTC
	if offset != 0 {
		zone = time.FixedZone("", offset)
	}
	if t, err := time.ParseInLocation("Mon Jan 2 15:04:05 2006", stamp, zone); err == nil {
		return t
	}
	return time.Time{}
}

// isTimeOfDay reports whether a word has a colon and is not a zone such as "+01:00".
func isTimeOfDay(word string) bool {
	return strings.Contains(word, ":") && word[0] != '+' && word[0] != '-'
}

// unquoteFromLines removes one ">" from each line that matches ">+From ", in place.
func unquoteFromLines(b []byte) []byte {
	if !bytes.Contains(b, []byte(">From ")) {
		return b
	}
	out := b[:0]
	for line := range bytes.Lines(b) {
		if line[0] == '>' && bytes.HasPrefix(bytes.TrimLeft(line, ">"), fromLine) {
			line = line[1:]
		}
		out = append(out, line...)
	}
	return out
}
