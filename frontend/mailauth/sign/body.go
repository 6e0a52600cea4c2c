package sign

import (
	"bytes"
	"encoding/base64"
	"slices"

	"altmail.se/altmail/frontend/message"
)

// encodedLine is the longest line of a transfer encoding (RFC 2045 sections 6.7 and 6.8).
const encodedLine = 76

// shortener breaks the long lines of a message.
type shortener struct {
	editor
	parts []message.Part
	text  headerText
}

// shortenLines breaks every long line that can be broken without changing the decoded message.
func shortenLines(raw []byte) []byte {
	s := shortener{editor{raw: raw}, message.Parse(raw).Parts, newHeaderText(raw)}
	s.shortenPart(&s.parts[0], true)
	return s.result()
}

// shortenPart shortens a part and its children. whole is set if the part is a message.
func (s *shortener) shortenPart(p *message.Part, whole bool) {
	var body []byte
	var encoding string // the new one, if it changes
	old := p.Body.Of(s.raw)
	hasNoChildren := p.Kind == message.Leaf || (p.Kind == message.Message && s.parts[p.Child].Made)
	if hasNoChildren && hasLongLine(old) {
		body, encoding = encodeBody(p, old)
	}

	end, hasVersion := s.shortenFields(p.Header, encoding != "")
	if encoding != "" {
		if end+len(crlf) != p.Body.Off {
			return // the header is too large to edit, so the long line stays
		}
		add := "Content-Transfer-Encoding: " + encoding + "\r\n"
		if whole && !hasVersion {
			add = "MIME-Version: 1.0\r\n" + add
		}
		s.replace(message.Range{Off: end}, []byte(add))
	}
	if body != nil {
		s.replace(p.Body, body)
	}

	if p.Is("multipart", "signed") {
		return // any change would break the author's signature (RFC 1847 section 2.1)
	}
	for c := p.Child; c >= 0 && !s.parts[c].Made; c = s.parts[c].Next {
		s.shortenPart(&s.parts[c], p.Kind == message.Message)
	}
}

// shortenFields shortens the fields of a header. With dropEncoding, it removes
// Content-Transfer-Encoding. It returns where the last field ends, and whether one is MIME-Version.
func (s *shortener) shortenFields(header message.Range, dropEncoding bool) (end int, hasVersion bool) {
	end = header.Off
	for f := range message.Fields(header.Of(s.raw)) {
		r := message.Range{Off: end, Len: len(f.Raw)}
		end = r.End()
		hasVersion = hasVersion || equalsASCII(f.Name, "mime-version")
		if dropEncoding && equalsASCII(f.Name, "content-transfer-encoding") {
			s.replace(r, nil)
		} else if hasLongLine(f.Raw) {
			s.replace(r, shortenField(f, s.text))
		}
	}
	return end, hasVersion
}

// encodeBody returns the body in short lines, and its transfer encoding if that is a new
// one. It returns nil for an unknown encoding.
func encodeBody(p *message.Part, body []byte) (out []byte, encoding string) {
	e := p.Encoding
	isUnencoded := len(e) == 0 || equalsASCII(e, "7bit") || equalsASCII(e, "8bit") || equalsASCII(e, "binary")
	switch {
	case equalsASCII(e, "base64"):
		for line := range bytes.Lines(body) {
			// Decoders skip hyphens, but a line that begins with two can be a delimiter.
			out = appendBroken(out, bytes.ReplaceAll(bytes.TrimSuffix(line, crlf), []byte("-"), nil))
		}
		return out, ""
	case equalsASCII(e, "quoted-printable"):
		for line := range bytes.Lines(body) {
			text, ended := bytes.CutSuffix(line, crlf)
			out = appendSoftBroken(out, bytes.TrimRight(text, " \t"))
			if ended {
				out = append(out, crlf...)
			}
		}
		return out, ""
	case !isUnencoded || p.Kind != message.Leaf:
		return nil, ""
	case !equalsASCII(p.Type, "text"):
		return appendBroken(nil, base64.StdEncoding.AppendEncode(nil, body)), "base64"
	}
	return encodeQuotedPrintable(body), "quoted-printable"
}

// encodeQuotedPrintable encodes text and keeps its line ends (RFC 2045 section 6.7).
func encodeQuotedPrintable(body []byte) (out []byte) {
	var quoted []byte
	for line := range bytes.Lines(body) {
		text, ended := bytes.CutSuffix(line, crlf)
		quoted = quoted[:0]
		for i, c := range text {
			isPrintable := c > ' ' && c <= '~' && c != '='
			isInnerSpace := (c == ' ' || c == '\t') && i < len(text)-1
			if isPrintable || isInnerSpace {
				quoted = append(quoted, c)
			} else {
				const hex = "0123456789ABCDEF"
				quoted = append(quoted, '=', hex[c>>4], hex[c&15])
			}
		}
		out = appendSoftBroken(out, quoted)
		if ended {
			out = append(out, crlf...)
		}
	}
	return out
}

// appendBroken appends base64 text in lines.
func appendBroken(dst, text []byte) []byte {
	for line := range slices.Chunk(text, encodedLine) {
		dst = append(append(dst, line...), crlf...)
	}
	return dst
}

// appendSoftBroken appends a line of quoted-printable text with soft line breaks. Unlike
// mime/quotedprintable, it starts no piece with two hyphens, which could form a delimiter.
func appendSoftBroken(dst, line []byte) []byte {
	for {
		available := encodedLine
		if bytes.HasPrefix(line, []byte("--")) {
			dst = append(dst, "=2D"...)
			line = line[1:]
			available -= 3
		}
		if len(line) <= available {
			return append(dst, line...)
		}
		n := available - 1 // the soft line break needs one byte
		// An escape such as "=3D" must not be split.
		if i := bytes.IndexByte(line[n-2:n], '='); i >= 0 {
			n += i - 2
		}
		dst = append(append(dst, line[:n]...), "=\r\n"...)
		line = line[n:]
	}
}
