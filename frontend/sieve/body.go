package sieve

import (
	"bytes"
	"io"
	"iter"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/fulltext"
)

// subtreeEnd returns the index after a part's last descendant. Parts are in pre-order.
func (r *run) subtreeEnd(part int) int {
	parts := r.index().Parts
	for parts[part].Child >= 0 {
		part = parts[part].Child
		for parts[part].Next >= 0 {
			r.spendBudget(1)
			part = parts[part].Next
		}
	}
	return part + 1
}

// partsInRange yields the parts in a range that the message really has.
func (r *run) partsInRange(from, to int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i := from; i < to; i++ {
			r.spendBudget(costItem)
			if (i == 0 || !r.index().Parts[i].Made) && !yield(i) {
				return
			}
		}
	}
}

// testedParts yields the parts whose headers a test reads (RFC 5703 section 4).
func (r *run) testedParts(n *node) iter.Seq[int] {
	part := 0
	if n.hasTag("mime") {
		part = max(r.part, 0)
	}
	if n.hasTag("anychild") {
		return r.partsInRange(part, r.subtreeEnd(part))
	}
	return r.partsInRange(part, part+1)
}

// forEveryPart visits all parts; an inner loop visits those below the current part.
func (r *run) forEveryPart(n *node) {
	outer := r.part
	for part := range r.partsInRange(outer+1, r.subtreeEnd(max(outer, 0))) {
		r.part = part
		r.executeBlock(n.block)
		if r.jump != jumpNone {
			break
		}
	}
	if r.jump == jumpBreak && (r.label == "" || r.label == loopName(n)) {
		r.jump = jumpNone
	}
	r.part = outer
}

// mimeOption returns what the header test compares of a field (RFC 5703 section 4.1).
func (r *run) mimeOption(n *node, value []byte) []string {
	params := n.tag("param")
	if params == nil && !n.hasTag("type") && !n.hasTag("subtype") && !n.hasTag("contenttype") {
		return []string{decodeValue(value)}
	}
	r.spendBudget(costKept * len(value))
	kind, rest, _ := strings.Cut(string(value), ";")
	if params != nil {
		// The parameters of all MIME fields have one syntax.
		p := &message.Parse([]byte("Content-Type: application/x;" + rest + "\r\n\r\n")).Parts[0]
		var values []string
		for _, name := range r.expandList(params) {
			r.spendBudget(costKept * len(value))
			if v := p.ParamText(name); v != nil {
				values = append(values, string(v))
			}
		}
		return values
	}
	kind, _, _ = strings.Cut(kind, "(")
	typ, subtype, slash := strings.Cut(kind, "/")
	typ, subtype = strings.TrimSpace(typ), strings.TrimSpace(subtype)
	switch {
	case n.hasTag("subtype"):
		return []string{subtype}
	case n.hasTag("contenttype") && slash:
		return []string{typ + "/" + subtype}
	}
	return []string{typ}
}

// textKey names one conversion of a leaf.
type textKey struct {
	part int
	form textForm
}

// textForm is how far a leaf is converted.
type textForm uint8

const (
	formContent textForm = iota // for :content
	formRead                    // fulltext.AsRead
	formWritten                 // fulltext.AsWritten
	formFlat                    // formRead after fulltext.AppendFlat
)

// convertPart returns a leaf in a form. Each form is made once in a run.
func (r *run) convertPart(part int, form textForm) string {
	key := textKey{part, form}
	if s, ok := r.texts[key]; ok {
		return s
	}
	if r.texts == nil {
		r.texts = map[textKey]string{}
	}
	p := &r.index().Parts[part]
	switch form {
	case formContent:
		r.texts[key] = r.decodeContent(p)
	case formFlat:
		read := r.convertPart(part, formRead)
		r.spendBudget(len(read))
		r.texts[key] = string(bytes.TrimSpace(fulltext.AppendFlat(nil, []byte(read))))
	case formWritten:
		r.texts[key], _ = r.readText(p, fulltext.AsWritten)
	case formRead:
		read, altered := r.readText(p, fulltext.AsRead)
		r.texts[key] = read
		if !altered {
			r.texts[textKey{part, formWritten}] = read
		}
	}
	return r.texts[key]
}

// decodeContent returns a leaf without its transfer encoding, and text in UTF-8 (RFC 5173 section
// 5.2). Content that cannot be decoded is empty or ends early.
func (r *run) decodeContent(p *message.Part) string {
	r.spendBudget(1000 + 2*p.Body.Len)
	open := p.NewDecoder
	if isText(p) {
		open = p.NewTextReader
	}
	in, err := open(bytes.NewReader(p.Body.Of(r.Raw)))
	if err != nil {
		return ""
	}
	var b strings.Builder
	_, _ = io.Copy(&b, in) // the text before a damaged group still counts
	return b.String()
}

// readText returns the text of a leaf, and the result altered of fulltext.WriteText.
func (r *run) readText(p *message.Part, form fulltext.Form) (text string, altered bool) {
	isHTML := p.Is("text", "html")
	r.spendBudget(1000 + 2*p.Body.Len)
	if isHTML {
		r.spendBudget(4 * p.Body.Len)
	}
	var b strings.Builder
	altered, err := fulltext.WriteText(&b, p, bytes.NewReader(p.Body.Of(r.Raw)), form)
	if err != nil {
		r.fail("cannot read the text of the message: %v", err)
	}
	if isHTML {
		return strings.TrimSpace(b.String()), altered
	}
	return b.String(), altered
}

// listTexts yields what :text compares of a leaf (RFC 5173 section 5.3): the text that a reader
// sees, the same as one line, and the text as it is written. So a key matches a wrapped phrase, and
// a key that has line ends matches too. Relational tests get only the first.
func (r *run) listTexts(n *node, part int) iter.Seq[string] {
	return func(yield func(string) bool) {
		read := r.convertPart(part, formRead)
		if !yield(read) || n.hasTag("count") || n.hasTag("value") {
			return
		}
		for _, form := range []textForm{formFlat, formWritten} {
			if other := r.convertPart(part, form); other != read && !yield(other) {
				return
			}
		}
	}
}

func isText(p *message.Part) bool { return strings.EqualFold(string(p.Type), "text") }

// prologueAndEpilogue returns the prologue and the epilogue of a multipart.
func (r *run) prologueAndEpilogue(p *message.Part) []string {
	boundary, _ := p.Param("boundary")
	r.spendBudget(2 * p.Body.Len)
	body := "\n" + string(p.Body.Of(r.Raw))
	prologue, _, _ := strings.Cut(body, "\n--"+string(boundary))
	_, epilogue, _ := strings.Cut(body, "\n--"+string(boundary)+"--")
	_, epilogue, _ = strings.Cut(epilogue, "\n")
	return []string{strings.TrimPrefix(prologue, "\n"), epilogue}
}

// testBody implements RFC 5173.
func (r *run) testBody(n *node) bool {
	x := r.index()
	header := r.Raw[:x.HeaderLen]
	hasEmptyLine := bytes.HasSuffix(header, []byte("\n\r\n")) || bytes.HasSuffix(header, []byte("\n\n"))
	if x.HeaderLen == len(r.Raw) && !hasEmptyLine {
		return false // a message without an empty line has no body
	}
	if n.hasTag("raw") {
		return r.matchValues(n, singleValue(string(r.Raw[x.HeaderLen:])))
	}
	types := []string{"text"}
	if a := n.tag("content"); a != nil {
		types = r.expandList(a)
	}
	return r.matchValues(n, func(yield func(string) bool) {
		for i := range x.Parts {
			p := &x.Parts[i]
			r.spendBudget(costItem * len(types))
			if !hasContentType(p, types) {
				continue
			}
			for value := range r.listBodyValues(n, i) {
				if !yield(value) {
					return
				}
			}
		}
	})
}

// listBodyValues yields what the body test compares of a part, unless it has :raw.
func (r *run) listBodyValues(n *node, part int) iter.Seq[string] {
	parts := r.index().Parts
	p := &parts[part]
	switch {
	case p.Kind == message.Multipart:
		return slices.Values(r.prologueAndEpilogue(p))
	case p.Kind == message.Message:
		return singleValue(string(parts[p.Child].Header.Of(r.Raw)))
	case n.hasTag("content"):
		return singleValue(r.convertPart(part, formContent))
	}
	return r.listTexts(n, part)
}

// hasContentType reports whether a part has one of the types of :content, which have the forms
// "type/subtype", "type" and "" (RFC 5173 section 5.2).
func hasContentType(p *message.Part, types []string) bool {
	return slices.ContainsFunc(types, func(t string) bool {
		if typ, subtype, ok := strings.Cut(t, "/"); ok {
			return p.Is(typ, subtype)
		}
		return t == "" || strings.EqualFold(t, string(p.Type))
	})
}

// extractText implements RFC 5703 section 7.
func (r *run) extractText(n *node) {
	s := ""
	if p := &r.index().Parts[r.part]; p.Kind == message.Leaf && isText(p) {
		s = message.TruncateText(r.convertPart(r.part, formRead), maxValue)
	}
	r.spendBudget(len(s))
	if a := n.tag("first"); a != nil {
		left := a.number
		for i := range s {
			if left == 0 {
				s = s[:i]
				break
			}
			left--
		}
	}
	r.setVariable(n.args[0].texts[0].raw, r.applyModifiers(n, s))
}
