package message

import (
	"bytes"
)

// Limits of the part tree. Content beyond them is opaque and belongs to the enclosing
// part.
const (
	MaxDepth = 128
	MaxParts = 20000
)

// Range is a run of bytes of the message.
type Range struct{ Off, Len int }

// End is the offset after the last byte.
func (r Range) End() int { return r.Off + r.Len }

// Of cuts the range out of the message it belongs to.
func (r Range) Of(raw []byte) []byte { return raw[r.Off:r.End():r.End()] }

// Kind classifies the content of a part.
type Kind uint8

// The kinds of part. The numbers are in the summary format.
const (
	Leaf      Kind = 0 // content of its own
	Multipart Kind = 1 // parts
	Message   Kind = 2 // one message (RFC 2046 section 5.2.1), its only child
)

// Part is one node of the MIME tree. A nil byte slice is an absent field, an
// empty one is a field that is present and empty. Texts are as the message has
// them, unfolded.
type Part struct {
	Header Range // including the empty line that ends it
	Body   Range
	Lines  int // in Body; a last line without an end counts
	Kind   Kind

	// Child is the index in Index.Parts of the first child, Next that of the
	// next sibling; -1 for none. A Multipart and a Message have at least one
	// child.
	Child, Next int
	// Made marks a synthetic text part, added where the grammar of RFC 9051 requires a
	// part. In a multipart that has no parts or is nested too deeply, it covers all
	// content. In an encoded or too deeply nested message, it is empty.
	Made bool

	Type, Subtype []byte // never nil
	Params        []Param
	ID            []byte
	Description   []byte
	Encoding      []byte // nil: 7bit
	MD5           []byte
	Disposition   []byte
	// DispositionParams are those of the Content-Disposition.
	DispositionParams []Param
	Language          [][]byte
	Location          []byte

	// envelope holds, after Decode, the kept fields of a message's header.
	envelope fieldBlock
}

// Is reports whether the part has that media type, without case.
func (p *Part) Is(typ, subtype string) bool {
	return equalFold(p.Type, typ) && equalFold(p.Subtype, subtype)
}

// Index describes the structure of a message.
type Index struct {
	Size int // of the message that was parsed
	// HeaderLen is the offset of the body: the header includes its empty line.
	HeaderLen int
	// Parts is the MIME tree in the order of the message; Parts[0] is the
	// message itself. It is never empty after Parse. After Decode it is empty
	// if the tree was too large to be kept.
	Parts []Part

	raw  []byte     // after Parse
	kept keptFields // after Decode
	// params backs the parameter slices of the parts after Decode.
	params []Param
}

var (
	typeText      = []byte("text")
	typePlain     = []byte("plain")
	typeMessage   = []byte("message")
	typeRFC822    = []byte("rfc822")
	emptyNotNil   = []byte{}
	newlineDashes = []byte("\n--")
)

// Parse indexes a message. It keeps raw and shares its bytes: raw must not
// change while the index is in use.
func Parse(raw []byte) *Index {
	x := &Index{Size: len(raw), raw: raw}
	p := parser{raw: raw, parts: make([]Part, 0, 4)}
	p.parsePart(0, 0, false)
	x.Parts = p.parts
	x.HeaderLen = x.Parts[0].Header.Len
	return x
}

// parser makes one pass over the message. Every byte is looked at a bounded
// number of times, whatever the nesting: for delimiters of all open multiparts
// at once, and once for counting lines.
type parser struct {
	raw   []byte
	parts []Part
	open  [][]byte // the boundaries of the open multiparts, outermost first

	counted, lines int // lines up to counted
}

// delim is a delimiter line (RFC 2046 section 5.1.1) or, with level -1, the
// end of the message.
type delim struct {
	start, end int // of the line, end after its line end
	level      int // index in parser.open
	last       bool
}

// linesTo counts the line ends before off. off grows between calls, except that it may
// step back over the line end before a delimiter.
func (p *parser) linesTo(off int) int {
	if off < p.counted {
		return p.lines - bytes.Count(p.raw[off:p.counted], newlineDashes[:1])
	}
	p.lines += bytes.Count(p.raw[p.counted:off], newlineDashes[:1])
	p.counted = off
	return p.lines
}

// matchDelimiter reports whether the line at start is a delimiter of any open multipart (RFC
// 2046 section 5.1.2). It tries the innermost first, so a nested multipart that reuses
// a boundary closes first. Only white space may follow the boundary. RFC 2046 allows a
// prefix match, but that splits parts wrongly when one boundary is a prefix of
// another.
func (p *parser) matchDelimiter(start int) (delim, bool) {
	b := p.raw
	if len(p.open) == 0 || len(b)-start < 2 || b[start] != '-' || b[start+1] != '-' {
		return delim{}, false
	}
	end := len(b)
	// A boundary has at most 70 characters, but longer ones occur.
	if i := bytes.IndexByte(b[start:], '\n'); i >= 0 {
		end = start + i + 1
	}
	line := bytes.TrimRight(b[start+2:end], " \t\r\n")
	for l := len(p.open) - 1; l >= 0; l-- {
		rest, ok := bytes.CutPrefix(line, p.open[l])
		if !ok || (len(rest) != 0 && string(rest) != "--") {
			continue
		}
		return delim{start: start, end: end, level: l, last: len(rest) != 0}, true
	}
	return delim{}, false
}

// nextDelimiter finds the first delimiter line at or after pos, which is the start of
// a line.
func (p *parser) nextDelimiter(pos int) delim {
	eof := delim{start: len(p.raw), end: len(p.raw), level: -1}
	if len(p.open) == 0 {
		return eof
	}
	if d, ok := p.matchDelimiter(pos); ok {
		return d
	}
	for pos < len(p.raw) {
		i := bytes.Index(p.raw[pos:], newlineDashes)
		if i < 0 {
			return eof
		}
		pos += i + 1
		if d, ok := p.matchDelimiter(pos); ok {
			return d
		}
	}
	return eof
}

// contentEnd is where the content before a delimiter ends: the line end before
// it belongs to the delimiter.
func (p *parser) contentEnd(d delim, start int) int {
	if d.level < 0 {
		return d.start
	}
	end := d.start
	if end > start && p.raw[end-1] == '\n' {
		end--
		if end > start && p.raw[end-1] == '\r' {
			end--
		}
	}
	return end
}

// findHeaderEnd finds the end of the header that starts at pos: after its empty
// line, or at a delimiter, or at the end.
func (p *parser) findHeaderEnd(pos int) (end int, d delim, cut bool) {
	for pos < len(p.raw) {
		switch c := p.raw[pos]; {
		case c == '\n':
			return pos + 1, delim{}, false
		case c == '\r' && pos+1 < len(p.raw) && p.raw[pos+1] == '\n':
			return pos + 2, delim{}, false
		case c == '-':
			if d, ok := p.matchDelimiter(pos); ok {
				return pos, d, true
			}
		}
		i := bytes.IndexByte(p.raw[pos:], '\n')
		if i < 0 {
			break
		}
		pos += i + 1
	}
	return len(p.raw), delim{start: len(p.raw), end: len(p.raw), level: -1}, true
}

// addNode appends a node and returns its index.
func (p *parser) addNode(q Part) int {
	q.Child, q.Next = -1, -1
	p.parts = append(p.parts, q)
	return len(p.parts) - 1
}

// parsePart parses the entity at start and returns the delimiter that ended it. It
// is called only with room for another part.
func (p *parser) parsePart(start, depth int, digest bool) delim {
	i := p.addNode(Part{Type: typeText, Subtype: typePlain})
	part := &p.parts[i]
	if digest {
		// RFC 2046 section 5.1.5.
		part.Type = typeMessage
		part.Subtype = typeRFC822
	}
	body, closing, cut := p.findBody(start)
	part.Header = Range{start, body - start}
	part.fromHeader(part.Header.Of(p.raw))
	part.Kind = part.kindByType()

	linesBefore := p.linesTo(body)
	if !cut {
		closing = p.parseBody(i, body, depth)
		part = &p.parts[i] // adding children may have moved it
	}
	end := max(p.contentEnd(closing, body), body)
	part.Body = Range{body, end - body}
	part.Lines = p.linesTo(end) - linesBefore
	if end > body && p.raw[end-1] != '\n' {
		part.Lines++
	}
	if part.Kind != Leaf && part.Child < 0 {
		p.addStandIn(i)
	}
	return closing
}

// kindByType returns the kind that the part's media type implies.
func (p *Part) kindByType() Kind {
	switch {
	case equalFold(p.Type, "multipart"):
		return Multipart
	case p.Is("message", "rfc822") || p.Is("message", "global"):
		return Message
	}
	return Leaf
}

// parseBody parses the children of part i, whose body begins at the offset body, and returns the
// delimiter that ends the part.
func (p *parser) parseBody(i, body, depth int) delim {
	if depth+1 >= MaxDepth || len(p.parts) >= MaxParts {
		return p.nextDelimiter(body)
	}
	part := &p.parts[i]
	switch part.Kind {
	case Multipart:
		if boundary := part.boundary(); len(boundary) > 0 {
			return p.parseMultipart(i, boundary, body, depth, equalFold(part.Subtype, "digest"))
		}
	case Message:
		// RFC 6532 section 3.7 allows message/global to be encoded, RFC 2046
		// section 5.2.1 forbids it for rfc822; either is opaque then.
		if isIdentityEncoding(part.Encoding) {
			part.Child = len(p.parts)
			return p.parsePart(body, depth+1, false)
		}
	}
	return p.nextDelimiter(body)
}

// addStandIn gives part i, a multipart or message without a child, the child that the grammar of
// BODYSTRUCTURE requires.
func (p *parser) addStandIn(i int) {
	n := &p.parts[i]
	end := n.Body.End()
	made := Part{
		Type:    typeText,
		Subtype: typePlain,
		Made:    true,
		Header:  Range{end, 0},
		Body:    Range{end, 0},
	}
	if n.Kind == Multipart {
		// Keep the content readable.
		made.Header.Off = n.Body.Off
		made.Body = n.Body
		made.Lines = n.Lines
	}
	n.Child = len(p.parts)
	p.addNode(made)
}

// findBody returns where the body of the entity at start begins. If cut is set, the entity has
// no body and ends at d.
func (p *parser) findBody(start int) (body int, d delim, cut bool) {
	body, d, cut = p.findHeaderEnd(start)
	if !cut {
		// An empty line just before a delimiter belongs to the delimiter, not to this
		// header (RFC 2046 section 5.1.1). The exception is a part that reuses the
		// boundary for its own delimiters.
		d, cut = p.matchDelimiter(body)
		if cut {
			q := Part{Type: typeText}
			q.fromHeader(p.raw[start:body])
			cut = !equalFold(q.Type, "multipart") || !bytes.Equal(q.boundary(), p.open[d.level])
		}
	}
	if cut {
		body = p.contentEnd(d, start)
	}
	return body, d, cut
}

// parseMultipart parses the parts between the delimiters of multipart i and its
// epilogue.
func (p *parser) parseMultipart(i int, boundary []byte, body, depth int, digest bool) delim {
	level := len(p.open)
	p.open = append(p.open, boundary)
	last := -1
	d := p.nextDelimiter(body)
	for d.level == level && !d.last {
		if len(p.parts) >= MaxParts {
			d = p.nextDelimiter(d.end)
			continue
		}
		c := len(p.parts)
		if last < 0 {
			p.parts[i].Child = c
		} else {
			p.parts[last].Next = c
		}
		last = c
		d = p.parsePart(d.end, depth+1, digest)
	}
	p.open = p.open[:level]
	if d.level == level {
		d = p.nextDelimiter(d.end)
	}
	return d
}

// isIdentityEncoding reports whether a transfer encoding changes nothing (RFC 2045
// section 6.2).
func isIdentityEncoding(enc []byte) bool {
	return len(enc) == 0 || equalFold(enc, "7bit") || equalFold(enc, "8bit") || equalFold(enc, "binary")
}
