package fulltext

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"slices"

	"golang.org/x/text/transform"

	"altmail.se/altmail/frontend/message"
)

// hasParam reports whether a parameter of a part's Content-Type has a value, ignoring case.
func hasParam(p *message.Part, name, value string) bool {
	got, _ := p.Param(name)
	return bytes.EqualFold(got, []byte(value))
}

// flowedWriter joins the lines of format=flowed into paragraphs (RFC 3676 section 4.1). A quoted
// paragraph keeps the quote marks of its first line.
type flowedWriter struct {
	w           io.Writer
	deleteSpace bool // delsp=yes
	altered     bool // a space was removed that AppendFlat would have kept

	started bool // a line was written
	isOpen  bool // the last line was flowed
	depth   int  // the number of quote marks of the last line
}

// writeLines converts all lines of r.
func (f *flowedWriter) writeLines(r *bufio.Reader) error {
	atLineStart := true
	for {
		piece, readErr := r.ReadSlice('\n')
		isCut := errors.Is(readErr, bufio.ErrBufferFull)
		if readErr != nil && !isCut && readErr != io.EOF {
			return readErr
		}
		if err := f.writePiece(piece, atLineStart); err != nil {
			return err
		}
		if readErr == io.EOF {
			return nil
		}
		atLineStart = !isCut
	}
}

// writePiece writes a line, or a piece of a line that is longer than the buffer.
func (f *flowedWriter) writePiece(piece []byte, atLineStart bool) error {
	content := piece
	if atLineStart {
		var err error
		content, err = f.beginLine(piece)
		if err != nil {
			return err
		}
	}
	text := trimLineEnd(content)
	hasLineEnd := len(text) < len(content)
	f.isOpen = hasLineEnd && bytes.HasSuffix(text, []byte(" ")) && !isSignatureSeparator(content)
	if f.isOpen {
		content = text
	}
	if f.isOpen && f.deleteSpace {
		content = text[:len(text)-1]
		f.altered = true
	}
	_, err := f.w.Write(content)
	return err
}

// beginLine returns a line without its quote marks and space-stuffing (RFC 3676 section 4.4). It
// writes the marks, unless the line continues a paragraph.
func (f *flowedWriter) beginLine(line []byte) (content []byte, err error) {
	unquoted := bytes.TrimLeft(line, ">")
	depth := len(line) - len(unquoted)
	content, isStuffed := bytes.CutPrefix(unquoted, []byte(" "))
	if f.isOpen && depth == f.depth && !isSignatureSeparator(content) {
		return content, nil
	}
	if f.isOpen {
		// The change of depth ends the paragraph (section 4.5).
		if _, err := io.WriteString(f.w, "\r\n"); err != nil {
			return nil, err
		}
	}
	if isStuffed && !f.started {
		f.altered = true
	}
	f.started = true
	f.depth = depth
	if depth == 0 && !bytes.HasPrefix(content, []byte(">")) {
		return content, nil
	}
	// The space stays before a ">" that is no quote mark.
	_, err = f.w.Write(line[:len(line)-len(content)])
	return content, err
}

// trimLineEnd removes LF or CRLF from the end of a line.
func trimLineEnd(line []byte) []byte {
	text, ok := bytes.CutSuffix(line, []byte("\n"))
	if !ok {
		return line
	}
	return bytes.TrimSuffix(text, []byte("\r"))
}

// isSignatureSeparator reports whether a line is that of RFC 3676 section 4.3.
func isSignatureSeparator(line []byte) bool { return string(trimLineEnd(line)) == "-- " }

// hasContentLines reports whether a part is iCalendar or vCard.
func hasContentLines(p *message.Part) bool {
	subtypes := []string{"calendar", "x-vcalendar", "vcard", "x-vcard", "directory"}
	hasSubtype := func(subtype string) bool { return p.Is("text", subtype) }
	return slices.ContainsFunc(subtypes, hasSubtype) || p.Is("application", "ics")
}

// contentLineUnfolder removes each line end that a space or tab follows, and that space or tab
// (RFC 5545 section 3.1, RFC 6350 section 3.2).
type contentLineUnfolder struct{ transform.NopResetter }

// Transform implements transform.Transformer.
func (contentLineUnfolder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	for nSrc < len(src) {
		rest := src[nSrc:]
		isLineEnd := rest[0] == '\r' || rest[0] == '\n'
		if isLineEnd && len(rest) < len("\r\n ") && !atEOF {
			return nDst, nSrc, transform.ErrShortSrc
		}
		if n := measureFold(rest); n > 0 {
			nSrc += n
			continue
		}
		if nDst == len(dst) {
			return nDst, nSrc, transform.ErrShortDst
		}
		dst[nDst] = rest[0]
		nDst++
		nSrc++
	}
	return nDst, nSrc, nil
}

// measureFold returns the length of the line end and the blank at the start of b, or 0.
func measureFold(b []byte) int {
	n := 0
	if b[0] == '\r' {
		n++
	}
	if len(b) < n+2 || b[n] != '\n' || b[n+1] != ' ' && b[n+1] != '\t' {
		return 0
	}
	return n + 2
}

// contentLineUnescaper undoes the escapes of text values (RFC 5545 section 3.3.11).
type contentLineUnescaper struct{ transform.NopResetter }

// contentLineEscapes maps the byte after a backslash to the byte that both stand for.
var contentLineEscapes = [256]byte{'n': '\n', 'N': '\n', ',': ',', ';': ';', '\\': '\\'}

// Transform implements transform.Transformer.
func (contentLineUnescaper) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	for ; nSrc < len(src); nSrc++ {
		c := src[nSrc]
		isLast := nSrc == len(src)-1
		if c == '\\' && isLast && !atEOF {
			return nDst, nSrc, transform.ErrShortSrc
		}
		if nDst == len(dst) {
			return nDst, nSrc, transform.ErrShortDst
		}
		if c == '\\' && !isLast && contentLineEscapes[src[nSrc+1]] != 0 {
			nSrc++
			c = contentLineEscapes[src[nSrc]]
		}
		dst[nDst] = c
		nDst++
	}
	return nDst, nSrc, nil
}
