package message

import "bytes"

// Param is one parameter of a Content-Type or Content-Disposition, in the
// order of the message, duplicates kept. Value is without its quotes; neither
// RFC 2231 nor RFC 2047 encoding is undone.
type Param struct{ Name, Value []byte }

// maxParams bounds the parameters kept of one field.
const maxParams = 64

// scanner walks over a structured field value, leniently.
type scanner struct {
	b []byte
	i int
}

// isNextByte reports whether the next byte is c.
func (s *scanner) isNextByte(c byte) bool { return s.i < len(s.b) && s.b[s.i] == c }

// skipCFWS skips white space and comments (RFC 5322 section 3.2.2). An unclosed comment
// runs to the end.
func (s *scanner) skipCFWS() {
	depth := 0
	for s.i < len(s.b) {
		switch c := s.b[s.i]; {
		case c == '(':
			depth++
		case depth > 0 && c == ')':
			depth--
		case depth > 0 && c == '\\':
			s.i++
		case depth == 0 && !isSpace(c):
			return
		}
		s.i++
	}
	s.i = min(s.i, len(s.b))
}

// readToken takes a run of bytes up to white space or one of stops.
func (s *scanner) readToken(stops string) []byte {
	start := s.i
	for s.i < len(s.b) && !isSpace(s.b[s.i]) && indexByte(stops, s.b[s.i]) < 0 {
		s.i++
	}
	return s.b[start:s.i:s.i]
}

func indexByte(s string, c byte) int {
	for i := range len(s) {
		if s[i] == c {
			return i
		}
	}
	return -1
}

// readQuoted takes a quoted string whose opening quote is at s.i, and returns its
// content unescaped and unfolded. An unclosed one runs to the end.
func (s *scanner) readQuoted() []byte {
	s.i++
	start := s.i
	plain := true
	for s.i < len(s.b) && s.b[s.i] != '"' {
		switch s.b[s.i] {
		case '\\':
			plain = false
			s.i++
		case '\r', '\n', 0:
			plain = false
		}
		s.i++
	}
	s.i = min(s.i, len(s.b))
	raw := s.b[start:s.i:s.i]
	if s.i < len(s.b) {
		s.i++
	}
	if plain {
		return raw
	}
	return appendUnquoted(make([]byte, 0, len(raw)), raw)
}

// appendUnquoted appends the content of a quoted string or comment without
// its escapes, line ends and NULs.
func appendUnquoted(dst, raw []byte) []byte {
	n := 0
	for n < len(raw) && quotable[raw[n]] {
		n++
	}
	dst, raw = append(dst, raw[:n]...), raw[n:]
	for i := 0; i < len(raw); i++ {
		c := raw[i]
		if c == '\\' && i+1 < len(raw) {
			i++
			c = raw[i]
		}
		if c == '\r' || c == '\n' || c == 0 {
			continue
		}
		dst = append(dst, c)
	}
	return dst
}

// readParams reads "; name=value" pairs to the end of the value. A value without
// quotes runs to the next semicolon, so that the widespread `name=my file.pdf`
// keeps its name.
func (s *scanner) readParams() []Param {
	var params []Param
	for {
		s.skipToSemicolon()
		if !s.isNextByte(';') || len(params) == maxParams {
			return params
		}
		s.i++
		s.skipCFWS()
		name := s.readToken("=;\"(")
		s.skipCFWS()
		if len(name) == 0 || !s.isNextByte('=') {
			continue
		}
		s.i++
		s.skipCFWS()
		params = append(params, Param{Name: name, Value: s.readParamValue()})
	}
}

// skipToSemicolon moves to the next semicolon outside quotes and comments, or to the end.
func (s *scanner) skipToSemicolon() {
	for s.i < len(s.b) {
		switch s.b[s.i] {
		case ';':
			return
		case '"':
			s.readQuoted()
		case '(':
			s.skipCFWS()
		default:
			s.i++
		}
	}
}

// readParamValue reads a quoted string, or else all up to a semicolon or a comment.
func (s *scanner) readParamValue() []byte {
	if s.isNextByte('"') {
		return s.readQuoted()
	}
	start := s.i
	for s.i < len(s.b) && s.b[s.i] != ';' && s.b[s.i] != '(' {
		s.i++
	}
	return Unfold(s.b[start:s.i:s.i])
}

func isToken(b []byte) bool {
	for _, c := range b {
		// RFC 2045 section 5.1, tspecials.
		if c <= ' ' || c >= 0x7f || indexByte("()<>@,;:\\\"/[]?=", c) >= 0 {
			return false
		}
	}
	return len(b) > 0
}

// parseType parses a Content-Type. An invalid type becomes text/plain (RFC 2045
// section 5.2).
func (p *Part) parseType(v []byte) {
	s := scanner{b: v}
	s.skipCFWS()
	t := s.readToken("/;(")
	s.skipCFWS()
	if s.isNextByte('/') {
		s.i++
		s.skipCFWS()
		if sub := s.readToken(";("); isToken(t) && isToken(sub) {
			p.Type, p.Subtype = t, sub
		}
	}
	p.Params = s.readParams()
}

func (p *Part) parseDisposition(v []byte) {
	s := scanner{b: v}
	s.skipCFWS()
	if s.isNextByte('"') {
		p.Disposition = s.readQuoted()
	} else {
		p.Disposition = s.readToken(";=(")
	}
	s.skipCFWS()
	if s.isNextByte('=') {
		// A file name where the type should be.
		p.Disposition = nil
		s = scanner{b: append([]byte{';'}, v...)}
	}
	p.DispositionParams = s.readParams()
	if len(p.Disposition) == 0 {
		p.Disposition = nil
		if len(p.DispositionParams) > 0 {
			p.Disposition = []byte("attachment")
		}
	}
}

// parseLanguage reads the tags of a Content-Language (RFC 3282 section 2).
func (p *Part) parseLanguage(v []byte) {
	s := scanner{b: v}
	for len(p.Language) < maxParams {
		s.skipCFWS()
		if t := s.readToken(",("); len(t) > 0 {
			p.Language = append(p.Language, t)
		}
		s.skipCFWS()
		if s.i >= len(s.b) {
			return
		}
		if s.b[s.i] == ',' {
			s.i++
		}
	}
}

// parseEncoding reads a Content-Transfer-Encoding.
func (p *Part) parseEncoding(v []byte) {
	s := scanner{b: v}
	s.skipCFWS()
	if t := s.readToken(";("); len(t) > 0 {
		p.Encoding = t
	}
}

// The header fields that describe a part.
const (
	contentType = iota
	contentEncoding
	contentDisposition
	contentID
	contentDescription
	contentMD5
	contentLanguage
	contentLocation
)

var contentFieldNames = [...]string{
	contentType:        "content-type",
	contentEncoding:    "content-transfer-encoding",
	contentDisposition: "content-disposition",
	contentID:          "content-id",
	contentDescription: "content-description",
	contentMD5:         "content-md5",
	contentLanguage:    "content-language",
	contentLocation:    "content-location",
}

// findContentField returns the index of a name in contentFieldNames.
func findContentField(name []byte) (field int, ok bool) {
	// Skip most names that do not begin with "content-" cheaply.
	if len(name) < len("content-id") || lower(name[0]) != 'c' || lower(name[7]) != '-' {
		return 0, false
	}
	for field := range contentFieldNames {
		if equalFold(name, contentFieldNames[field]) {
			return field, true
		}
	}
	return 0, false
}

// fromHeader fills in the part from its header. The first of duplicate fields wins.
func (p *Part) fromHeader(header []byte) {
	var seen [len(contentFieldNames)]bool
	for f := range Fields(header) {
		field, ok := findContentField(f.Name)
		if !ok || seen[field] {
			continue
		}
		seen[field] = true
		switch field {
		case contentType:
			p.parseType(f.Value)
		case contentEncoding:
			p.parseEncoding(f.Value)
		case contentDisposition:
			p.parseDisposition(f.Value)
		case contentID:
			p.ID = Unfold(f.Value)
		case contentDescription:
			p.Description = Unfold(f.Value)
		case contentMD5:
			p.MD5 = Unfold(f.Value)
		case contentLanguage:
			p.parseLanguage(f.Value)
		case contentLocation:
			p.Location = Unfold(f.Value)
		}
	}
}

// Param returns the value of the first Content-Type parameter with that name.
// A value that was cut into pieces is put together (RFC 2231 section 3).
func (p *Part) Param(name string) ([]byte, bool) {
	for _, q := range p.Params {
		if equalFold(q.Name, name) {
			return q.Value, true
		}
	}
	for _, q := range joinParams(p.Params) {
		if equalFold(q.Name, name) {
			return q.Value, true
		}
	}
	return nil, false
}

// boundary returns the delimiter of a multipart; empty if it names none.
func (p *Part) boundary() []byte {
	b, _ := p.Param("boundary")
	// A boundary may not end with white space (RFC 2046 section 5.1.1), so this is
	// transport padding.
	return bytes.TrimRight(b, " \t")
}
