package imapwire

import (
	"io"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	goimap "github.com/emersion/go-imap/v2"
)

// writeBuffer is how much is collected before it is sent.
const writeBuffer = 32 << 10

var outBuffers = sync.Pool{New: func() any {
	b := make([]byte, 0, writeBuffer+4<<10)
	return &b
}}

// Writer builds responses and buffers them until Flush or until the buffer is full.
// After an error it sends nothing more, and Err returns the error. A writer without
// unsent output holds no buffer.
type Writer struct {
	w        io.Writer
	borrowed *[]byte
	buf      []byte
	err      error
	first    bool // nothing was written inside the innermost parenthesis yet

	// UTF8 is set once the client enabled IMAP4rev2 or UTF8=ACCEPT: quoted
	// strings may hold UTF-8 then, and mailbox names do.
	UTF8 bool
	// Sent counts bytes.
	Sent int64
}

// NewWriter returns a writer that sends to w.
func NewWriter(w io.Writer) *Writer { return &Writer{w: w} }

// Err returns the first error of sending.
func (w *Writer) Err() error { return w.err }

// Buf returns the unsent output for appending to it; SetBuf takes it back.
// Between the two nothing else of the writer may be called.
func (w *Writer) Buf() []byte {
	if w.borrowed == nil {
		w.borrowed = outBuffers.Get().(*[]byte)
		w.buf = (*w.borrowed)[:0]
	}
	return w.buf
}

// SetBuf takes back the slice from Buf after the caller has appended to it.
func (w *Writer) SetBuf(b []byte) {
	w.buf = b
	w.first = false
	if len(b) >= writeBuffer {
		w.send()
	}
}

func (w *Writer) send() {
	if len(w.buf) > 0 && w.err == nil {
		var n int
		n, w.err = w.w.Write(w.buf)
		w.Sent += int64(n)
	}
	if cap(w.buf) > 4*writeBuffer { // one large response must not pin its memory
		w.buf = *w.borrowed
	}
	w.buf = w.buf[:0]
}

// Flush sends everything and gives up the buffer.
func (w *Writer) Flush() error {
	if w.borrowed == nil {
		return w.err
	}
	w.send()
	*w.borrowed = w.buf
	outBuffers.Put(w.borrowed)
	w.borrowed, w.buf = nil, nil
	return w.err
}

// Write sends bytes of a literal. Large pieces are not copied.
func (w *Writer) Write(p []byte) (int, error) {
	if w.err != nil {
		return 0, w.err
	}
	w.first = false
	if len(w.buf)+len(p) <= writeBuffer {
		w.SetBuf(append(w.Buf(), p...))
		return len(p), w.err
	}
	w.send()
	if len(p) < writeBuffer/2 {
		w.SetBuf(append(w.Buf(), p...))
		return len(p), w.err
	}
	if w.err != nil {
		return 0, w.err
	}
	var n int
	n, w.err = w.w.Write(p)
	w.Sent += int64(n)
	return n, w.err
}

func (w *Writer) str(s string) *Writer {
	w.SetBuf(append(w.Buf(), s...))
	return w
}

// Raw writes text that the caller knows to be legal: words of the protocol.
func (w *Writer) Raw(s string) *Writer { return w.str(s) }

// Untagged begins an untagged response: "* NAME".
func (w *Writer) Untagged(name string) *Writer { return w.str("* ").str(name) }

// UntaggedNum begins an untagged response with a number: "* 3 NAME".
func (w *Writer) UntaggedNum(n uint32, name string) *Writer {
	b := append(w.Buf(), '*', ' ')
	b = strconv.AppendUint(b, uint64(n), 10)
	b = append(b, ' ')
	w.SetBuf(append(b, name...))
	return w
}

// CRLF ends a response.
func (w *Writer) CRLF() { w.str("\r\n") }

// SP writes a space.
func (w *Writer) SP() *Writer { return w.str(" ") }

// Open begins a parenthesized list.
func (w *Writer) Open() *Writer {
	w.str("(")
	w.first = true
	return w
}

// Close ends a parenthesized list.
func (w *Writer) Close() *Writer { return w.str(")") }

// Item writes a space before each list element except the first.
func (w *Writer) Item() *Writer {
	if w.first {
		w.first = false
		return w
	}
	return w.SP()
}

// Num writes a number.
func (w *Writer) Num(n uint64) *Writer {
	w.SetBuf(strconv.AppendUint(w.Buf(), n, 10))
	return w
}

// NIL writes NIL.
func (w *Writer) NIL() *Writer { return w.str("NIL") }

// Set writes ranges of numbers.
func (w *Writer) Set(rs []NumRange) *Writer {
	w.SetBuf(AppendSet(w.Buf(), rs))
	return w
}

// String writes a string: quoted where that is allowed, else a literal.
func (w *Writer) String(s string) *Writer {
	w.SetBuf(AppendString(w.Buf(), s, w.UTF8))
	return w
}

// Astring writes an atom where that is allowed, else a string.
func (w *Writer) Astring(s string) *Writer {
	if isPlainName(s) {
		return w.str(s)
	}
	return w.String(s)
}

// Mailbox writes the name of a mailbox, given in UTF-8.
func (w *Writer) Mailbox(name string) *Writer {
	w.SetBuf(AppendMailbox(w.Buf(), name, w.UTF8))
	return w
}

// AppendMailbox appends the name of a mailbox, given in UTF-8, as an astring:
// in UTF-8 or in modified UTF-7.
func AppendMailbox(dst []byte, name string, utf8ok bool) []byte {
	if !utf8ok {
		name = string(AppendUTF7(nil, name))
	}
	if isPlainName(name) {
		return append(dst, name...)
	}
	return AppendString(dst, name, utf8ok)
}

// Literal announces a literal of n bytes; they are to follow by Write.
func (w *Writer) Literal(n int64) *Writer {
	b := append(w.Buf(), '{')
	b = strconv.AppendInt(b, n, 10)
	w.SetBuf(append(b, '}', '\r', '\n'))
	return w
}

// Literal8 announces a literal that may hold NUL.
func (w *Writer) Literal8(n int64) *Writer { return w.str("~").Literal(n) }

// DateTime writes a date-time.
func (w *Writer) DateTime(t time.Time) *Writer {
	w.SetBuf(AppendDateTime(w.Buf(), t))
	return w
}

// Text writes the human part of a response and ends it.
func (w *Writer) Text(s string) {
	b := w.Buf()
	start := len(b)
	for _, c := range s {
		// RFC 3501 section 9: a text is ASCII without line ends, and is not empty.
		switch {
		case c >= utf8.RuneSelf:
			b = append(b, '?')
		case c != '\r' && c != '\n' && c != 0:
			b = append(b, byte(c))
		}
	}
	if len(b) == start {
		b = append(b, '-')
	}
	w.SetBuf(append(b, '\r', '\n'))
}

// Attr writes a mailbox attribute as the next item of a list.
func (w *Writer) Attr(a goimap.MailboxAttr) *Writer { return w.Item().str(string(a)) }

// Status writes a status response: tag is "*" for an untagged one, code is
// without brackets and may be empty.
func (w *Writer) Status(tag string, status goimap.StatusResponseType, code goimap.ResponseCode, text string) {
	w.str(tag).SP().str(string(status)).SP()
	if code != "" {
		w.str("[").str(string(code)).str("] ")
	}
	w.Text(text)
}

// AppendString appends a string, quoted or as a literal. A NUL, which no
// string may hold, is left out.
func AppendString(dst []byte, s string, utf8ok bool) []byte {
	s = strings.ReplaceAll(s, "\x00", "")
	if isQuotable(s, utf8ok) {
		return appendQuoted(dst, s)
	}
	dst = append(dst, '{')
	dst = strconv.AppendInt(dst, int64(len(s)), 10)
	dst = append(dst, '}', '\r', '\n')
	return append(dst, s...)
}

// maxQuoted is the length of the longest string that is sent in quotes.
const maxQuoted = 1000

// isQuotable reports whether a string without NULs can be sent in quotes.
func isQuotable(s string, utf8ok bool) bool {
	if len(s) > maxQuoted {
		return false
	}
	ascii := true
	for i := range len(s) {
		if s[i] == '\r' || s[i] == '\n' {
			return false
		}
		if s[i] >= utf8.RuneSelf {
			ascii = false
		}
	}
	return ascii || (utf8ok && utf8.ValidString(s))
}

func appendQuoted(dst []byte, s string) []byte {
	dst = append(dst, '"')
	for i := range len(s) {
		if s[i] == '"' || s[i] == '\\' {
			dst = append(dst, '\\')
		}
		dst = append(dst, s[i])
	}
	return append(dst, '"')
}

var months = "JanFebMarAprMayJunJulAugSepOctNovDec"

// AppendDateTime appends a date-time of RFC 9051 section 9 with its quotes.
func AppendDateTime(dst []byte, t time.Time) []byte {
	year, month, day := t.Date()
	hour, minute, second := t.Clock()
	_, zone := t.Zone()
	sign := byte('+')
	if zone < 0 {
		sign, zone = '-', -zone
	}
	zone /= 60
	year = min(max(year, 0), 9999)
	two := func(n int) { dst = append(dst, byte('0'+n/10), byte('0'+n%10)) }
	dst = append(dst, '"')
	if day < 10 {
		dst = append(dst, ' ', byte('0'+day))
	} else {
		two(day)
	}
	dst = append(dst, '-')
	dst = append(dst, months[3*(month-1):3*month]...)
	dst = append(dst, '-')
	two(year / 100)
	two(year % 100)
	dst = append(dst, ' ')
	two(hour)
	dst = append(dst, ':')
	two(minute)
	dst = append(dst, ':')
	two(second)
	dst = append(dst, ' ', sign)
	two(zone / 60)
	two(zone % 60)
	return append(dst, '"')
}
