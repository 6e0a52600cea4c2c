package smtpclient

import (
	"bytes"
	"unicode/utf8"
)

// maxLine is the longest line without CRLF (RFC 5321 section 4.5.3.1.6).
const maxLine = 998

// encoder converts a message to the form that follows DATA. It doubles leading dots and
// repairs forwarded mail that SMTP cannot carry: a bare LF becomes CRLF, a bare CR becomes
// a space, and a long line is folded. No input can therefore end the message early.
type encoder struct {
	line     []byte // the unwritten part of the current line, at most maxLine bytes
	cr       bool   // the last byte was a CR, which is not yet in line
	keepDots bool
}

// RepairLines returns the message that a server receives if the concatenated parts are sent.
func RepairLines(parts ...[]byte) []byte {
	size := 0
	for _, p := range parts {
		size += len(p)
	}
	e := encoder{keepDots: true}
	out := make([]byte, 0, size+size/256+2)
	for _, p := range parts {
		out = e.append(out, p)
	}
	return e.flush(out)
}

func (e *encoder) append(out, in []byte) []byte {
	for len(in) > 0 {
		line, rest, complete := bytes.Cut(in, []byte("\n"))
		for len(line) > 0 {
			if e.cr {
				out = e.appendText(out, []byte(" "))
			}
			var text []byte
			text, line, e.cr = bytes.Cut(line, []byte("\r"))
			out = e.appendText(out, text)
		}
		if complete {
			out = e.appendLine(out, e.line)
			e.line = e.line[:0]
			e.cr = false
		}
		in = rest
	}
	return out
}

// appendText takes bytes that contain no line end, and appends the lines that folding completes.
func (e *encoder) appendText(out, text []byte) []byte {
	for len(text) > 0 {
		n := min(len(text), maxLine+1-len(e.line))
		e.line = append(e.line, text[:n]...)
		text = text[n:]
		if len(e.line) <= maxLine {
			break
		}
		at := findFold(e.line)
		out = e.appendLine(out, e.line[:at])
		if c := e.line[at]; c != ' ' && c != '\t' {
			at--
			e.line[at] = ' '
		}
		e.line = append(e.line[:0], e.line[at:]...)
	}
	return out
}

// findFold returns where to fold a line of maxLine+1 bytes. A fold before white space keeps a
// header field's value (RFC 5322 section 2.2.3) and its relaxed DKIM signature. Elsewhere it adds
// a space, which does the least harm after a delimiter.
func findFold(line []byte) int {
	const space = " \t"
	// If possible, both lines get some text: a blank line ends the header for some programs.
	start := len(line) - len(bytes.TrimLeft(line, space))
	end := len(bytes.TrimRight(line, space))
	if i := bytes.LastIndexAny(line[:end], space); i > start {
		return i
	}
	if end < len(line) {
		return maxLine
	}
	if i := bytes.LastIndexAny(line[:maxLine], ",;>"); i > maxLine/2 {
		return i + 1
	}
	at := maxLine
	for at > maxLine-utf8.UTFMax+1 && !utf8.RuneStart(line[at]) {
		at--
	}
	return at
}

func (e *encoder) appendLine(out, line []byte) []byte {
	if len(line) > 0 && line[0] == '.' && !e.keepDots {
		out = append(out, '.')
	}
	return append(append(out, line...), "\r\n"...)
}

// flush completes the last line.
func (e *encoder) flush(out []byte) []byte {
	if len(e.line) > 0 || e.cr {
		out = e.appendLine(out, e.line)
	}
	return out
}

// finish completes the last line and appends the final dot.
func (e *encoder) finish(out []byte) []byte { return append(e.flush(out), ".\r\n"...) }
