package message

import (
	"bytes"
	"slices"
	"strconv"
	"unicode/utf8"
)

// AppendNString appends a text as an nstring of RFC 9051 section 4.3: NIL for
// nil, quoted where that is allowed, else a literal. With utf8ok, which is for
// sessions that enabled IMAP4rev2 or UTF8=ACCEPT, valid UTF-8 is quoted too.
// NULs, which no string may hold, are left out.
func AppendNString(dst, s []byte, utf8ok bool) []byte {
	if s == nil {
		return append(dst, "NIL"...)
	}
	return AppendString(dst, s, utf8ok)
}

// maxQuoted is the length in bytes above which a string is sent as a literal.
const maxQuoted = 4096

// AppendString is AppendNString for a text that is never NIL.
func AppendString(dst, s []byte, utf8ok bool) []byte {
	n := 0
	for n < len(s) && quotable[s[n]] {
		n++
	}
	if n == len(s) && n <= maxQuoted {
		dst = append(dst, '"')
		dst = append(dst, s...)
		return append(dst, '"')
	}
	start := len(dst)
	dst = append(dst, '"')
	high := false
	for i, c := range s {
		switch {
		case c == '"' || c == '\\':
			dst = append(dst, '\\')
		case c == 0, c == '\r', c == '\n', c >= 0x80 && !utf8ok, i > maxQuoted:
			return appendLiteral(dst[:start], s)
		case c >= 0x80:
			high = true
		}
		dst = append(dst, c)
	}
	if high && !utf8.Valid(s) {
		return appendLiteral(dst[:start], s)
	}
	return append(dst, '"')
}

// quotable are the bytes that stand for themselves in any quoted string.
var quotable = func() (t [256]bool) {
	for c := 1; c < 0x80; c++ {
		t[c] = c != '"' && c != '\\' && c != '\r' && c != '\n'
	}
	return t
}()

func appendLiteral(dst, s []byte) []byte {
	dst = append(dst, '{')
	dst = strconv.AppendInt(dst, int64(len(s)-bytes.Count(s, []byte{0})), 10)
	dst = append(dst, '}', '\r', '\n')
	for len(s) > 0 {
		i := bytes.IndexByte(s, 0)
		if i < 0 {
			return append(dst, s...)
		}
		dst = append(dst, s[:i]...)
		s = s[i+1:]
	}
	return dst
}

// AppendEnvelope appends the envelope of RFC 9051 section 7.5.2 in wire form,
// with its parentheses.
func AppendEnvelope(dst []byte, e *Envelope, utf8ok bool) []byte {
	dst = append(dst, '(')
	dst = AppendNString(dst, e.Date, utf8ok)
	dst = append(dst, ' ')
	dst = AppendNString(dst, e.Subject, utf8ok)
	from := e.From
	sender := e.Sender
	reply := e.ReplyTo
	// "If the Sender or Reply-To header lines are absent or present but empty,
	// the server sets them to From", section 7.5.2.
	if len(sender) == 0 {
		sender = from
	}
	if len(reply) == 0 {
		reply = from
	}
	for _, l := range [...][]Address{from, sender, reply, e.To, e.Cc, e.Bcc} {
		dst = append(dst, ' ')
		if len(l) == 0 {
			dst = append(dst, "NIL"...)
			continue
		}
		dst = append(dst, '(')
		for i := range l {
			a := &l[i]
			dst = append(dst, '(')
			dst = AppendNString(dst, a.Name, utf8ok)
			dst = append(dst, ' ')
			dst = AppendNString(dst, a.Route, utf8ok)
			dst = append(dst, ' ')
			dst = AppendNString(dst, a.Mailbox, utf8ok)
			dst = append(dst, ' ')
			dst = AppendNString(dst, a.Host, utf8ok)
			dst = append(dst, ')')
		}
		dst = append(dst, ')')
	}
	dst = append(dst, ' ')
	dst = AppendNString(dst, e.InReplyTo, utf8ok)
	dst = append(dst, ' ')
	dst = AppendNString(dst, e.MessageID, utf8ok)
	return append(dst, ')')
}

// StructureForm selects the syntax of a body structure.
type StructureForm struct {
	Extended bool // BODYSTRUCTURE instead of BODY
	UTF8     bool // quoted strings may hold UTF-8
	Rev2     bool // the grammar of RFC 9051 instead of RFC 3501
}

// AppendBodyStructure appends BODYSTRUCTURE or BODY of the whole
// message in wire form. It reports false, and appends nothing, when the index
// has no part tree.
func (x *Index) AppendBodyStructure(dst []byte, form StructureForm) ([]byte, bool) {
	if len(x.Parts) == 0 {
		return dst, false
	}
	w := structureWriter{StructureForm: form, x: x, start: len(dst)}
	return w.writePart(dst, 0), true
}

// maxStructure is the size of a body structure beyond which contained messages
// get empty envelopes. An envelope can be thirty times as large as its header.
const maxStructure = 8 << 20

type structureWriter struct {
	StructureForm
	start    int // of the structure in the output
	x        *Index
	envelope Envelope
}

// writePart writes one part; the tree is at most MaxDepth deep.
func (w *structureWriter) writePart(dst []byte, i int) []byte {
	p := &w.x.Parts[i]
	dst = append(dst, '(')
	if p.Kind == Multipart {
		for c := p.Child; c >= 0; c = w.x.Parts[c].Next {
			dst = w.writePart(dst, c)
		}
		dst = append(dst, ' ')
		dst = AppendString(dst, p.Subtype, w.UTF8)
		if w.Extended {
			dst = append(dst, ' ')
			dst = w.appendParams(dst, p.Params, false)
		}
	} else {
		dst = w.appendSinglePart(dst, i)
	}
	if w.Extended {
		dst = append(dst, ' ')
		if p.Disposition == nil {
			dst = append(dst, "NIL"...)
		} else {
			dst = append(dst, '(')
			dst = AppendString(dst, p.Disposition, w.UTF8)
			dst = append(dst, ' ')
			dst = w.appendParams(dst, p.DispositionParams, false)
			dst = append(dst, ')')
		}
		dst = append(dst, ' ')
		dst = w.appendLanguage(dst, p.Language)
		dst = append(dst, ' ')
		dst = AppendNString(dst, p.Location, w.UTF8)
	}
	return append(dst, ')')
}

// appendSinglePart appends the fields of part i, which is no multipart, up to its MD5.
func (w *structureWriter) appendSinglePart(dst []byte, i int) []byte {
	p := &w.x.Parts[i]
	if !w.Rev2 && p.Is("message", "delivery-status") {
		// After a literal among the basic fields of this type, libetpan 1.9.4 fails the whole FETCH.
		p = avoidLiterals(*p)
	}
	if !w.Rev2 && p.Is("message", "global") && !isIdentityEncoding(p.Encoding) {
		// message/rfc822 cannot be encoded, and a client would show an empty message.
		opaque := *p
		opaque.Type, opaque.Subtype, opaque.Kind = []byte("application"), []byte("octet-stream"), Leaf
		p = &opaque
	}
	dst = AppendString(dst, p.Type, w.UTF8)
	dst = append(dst, ' ')
	subtype := p.Subtype
	if !w.Rev2 && p.Is("message", "global") {
		// RFC 3501 allows an envelope and inner parts only for message/rfc822. A basic part would fit
		// too, but go-imap's client cannot read that, and the inner parts would lose their numbers.
		subtype = typeRFC822
	}
	dst = AppendString(dst, subtype, w.UTF8)
	dst = append(dst, ' ')
	// RFC 2046 section 4.1.2: text without a charset is us-ascii.
	text := equalFold(p.Type, "text")
	_, charset := p.Param("charset")
	dst = w.appendParams(dst, p.Params, text && !charset)
	dst = append(dst, ' ')
	dst = AppendNString(dst, p.ID, w.UTF8)
	dst = append(dst, ' ')
	dst = AppendNString(dst, p.Description, w.UTF8)
	dst = append(dst, ' ')
	if p.Encoding == nil {
		dst = append(dst, `"7bit"`...)
	} else {
		dst = AppendString(dst, p.Encoding, w.UTF8)
	}
	dst = append(dst, ' ')
	dst = strconv.AppendInt(dst, int64(p.Body.Len), 10)
	if p.Kind == Message {
		dst = append(dst, ' ')
		if len(dst)-w.start < maxStructure {
			w.x.PartEnvelope(i, &w.envelope)
		} else {
			w.envelope.Reset()
		}
		dst = AppendEnvelope(dst, &w.envelope, w.UTF8)
		dst = append(dst, ' ')
		dst = w.writePart(dst, p.Child)
	}
	if text || p.Kind == Message {
		dst = append(dst, ' ')
		dst = strconv.AppendInt(dst, int64(p.Lines), 10)
	}
	if w.Extended {
		dst = append(dst, ' ')
		dst = AppendNString(dst, p.MD5, w.UTF8)
	}
	return dst
}

// avoidLiterals returns a part whose parameters, id, description and encoding fit in quoted strings.
func avoidLiterals(p Part) *Part {
	var params []Param
	for _, param := range joinParams(p.Params) {
		if bytes.Equal(param.Name, makeQuotable(param.Name)) {
			params = append(params, Param{Name: param.Name, Value: makeQuotable(param.Value)})
		}
	}
	p.Params = params
	p.ID = makeQuotable(p.ID)
	p.Description = makeQuotable(p.Description)
	p.Encoding = makeQuotable(p.Encoding)
	return &p
}

// makeQuotable returns a copy of at most maxQuoted bytes, without those that need a literal.
func makeQuotable(s []byte) []byte {
	s = bytes.Clone(s[:min(len(s), maxQuoted)])
	return slices.DeleteFunc(s, func(c byte) bool { return !quotable[c] && c != '"' && c != '\\' })
}

// appendParams appends a list of parameters. If ascii is set, it adds the default charset.
func (w *structureWriter) appendParams(dst []byte, params []Param, ascii bool) []byte {
	params = joinParams(params)
	if len(params) == 0 && !ascii {
		return append(dst, "NIL"...)
	}
	sep := byte('(')
	for _, p := range params {
		dst = append(dst, sep)
		dst = AppendString(dst, p.Name, w.UTF8)
		dst = append(dst, ' ')
		dst = AppendString(dst, p.Value, w.UTF8)
		sep = ' '
	}
	if ascii {
		dst = append(dst, sep)
		dst = append(dst, `"charset" "us-ascii"`...)
	}
	return append(dst, ')')
}

func (w *structureWriter) appendLanguage(dst []byte, tags [][]byte) []byte {
	if len(tags) == 0 {
		return append(dst, "NIL"...)
	}
	sep := byte('(')
	for _, t := range tags {
		dst = append(dst, sep)
		dst = AppendString(dst, t, w.UTF8)
		sep = ' '
	}
	return append(dst, ')')
}
