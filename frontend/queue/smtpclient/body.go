package smtpclient

import "bytes"

// maxLine is the longest line without CRLF (RFC 5321 section 4.5.3.1.6).
const maxLine = 998

// encoder converts a message to the form that follows DATA. It doubles leading dots and
// repairs forwarded mail that SMTP cannot carry: a bare LF becomes CRLF, a bare CR becomes
// a space, and a long line is folded. No input can therefore end the message early.
type encoder struct {
	column int
	cr     bool // the last byte was a CR, which is not yet written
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
			out, *e = append(out, "\r\n"...), encoder{}
		}
		in = rest
	}
	return out
}

// appendText appends bytes that contain no line end.
func (e *encoder) appendText(out, text []byte) []byte {
	if e.column == 0 && len(text) > 0 && text[0] == '.' {
		out = append(out, '.')
	}
	for e.column+len(text) > maxLine {
		n := maxLine - e.column
		out = append(append(out, text[:n]...), "\r\n "...)
		text, e.column = text[n:], 1
	}
	e.column += len(text)
	return append(out, text...)
}

// finish completes the last line and appends the final dot.
func (e *encoder) finish(out []byte) []byte {
	if e.column > 0 || e.cr {
		out = append(out, "\r\n"...)
	}
	return append(out, ".\r\n"...)
}
