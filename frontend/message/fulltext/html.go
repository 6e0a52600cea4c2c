package fulltext

import (
	"html"
	"io"
	"slices"
	"strings"
)

// HTMLOptions adjust the conversion of HTML to text. SEARCH uses the zero value.
type HTMLOptions struct {
	// Hidden lists further elements, in lower case, whose content is left out like that of
	// script and style.
	Hidden []string
	// Verbatim keeps white space as it is, and lets every tag or comment separate words by
	// one space.
	Verbatim bool
}

// ConvertHTML returns the visible text of an HTML document in UTF-8. It accepts any input.
func ConvertHTML(document []byte, o HTMLOptions) []byte {
	h := &htmlReader{HTMLOptions: o}
	h.feed(document)
	h.endDocument()
	return h.out
}

// htmlReader extracts the visible text of HTML. It removes tags, comments, scripts and
// styles, decodes character references and collapses white space. It follows the
// relevant parts of the HTML standard's tokenizer, accepts any input and uses bounded
// memory.
type htmlReader struct {
	HTMLOptions
	r   io.Reader
	err error
	in  []byte
	out []byte
	o   int // out[o:] is not read yet

	state   htmlState
	name    []byte // of the tag, in lower case
	closing bool
	afterEq bool   // the value of an attribute may begin
	raw     string // the open element whose content is left out
	dashes  int    // of the end of a comment
	ref     []byte // a character reference
	space   byte   // white space that is due before the next text, or 0
	inWord  bool   // text was written, and white space must separate it from the next
}

type htmlState uint8

const (
	htmlText      htmlState = iota
	htmlOpen                // after "<"
	htmlOpenEnd             // after "</"
	htmlDeclare             // after "<!"
	htmlDash                // after "<!-"
	htmlComment             // in a comment
	htmlBogus               // to the next ">"
	htmlName                // in the name of a tag
	htmlAttrs               // in a tag, behind its name
	htmlDouble              // in a value in double quotes
	htmlSingle              // in single quotes
	htmlReference           // after "&"
	htmlRaw                 // in a script or style
	htmlRawOpen             // after "<" in it
	htmlRawName             // after "</" in it
)

// maxName bounds the stored tag name, and maxRef a character reference.
const (
	maxName = 16
	maxRef  = 33
)

func newHTMLReader(r io.Reader) *htmlReader {
	return &htmlReader{r: r, in: make([]byte, 16<<10)}
}

// Read implements io.Reader.
func (h *htmlReader) Read(p []byte) (int, error) {
	for tries := 0; h.o == len(h.out); tries++ {
		if h.err != nil {
			return 0, h.err
		}
		if tries == 1000 {
			return 0, nil // long invisible input: return control to the caller
		}
		n, err := h.r.Read(h.in)
		h.out, h.o = h.out[:0], 0
		h.feed(h.in[:n])
		if err != nil {
			h.endDocument()
			h.err = err
		}
	}
	n := copy(p, h.out[h.o:])
	h.o += n
	return n, nil
}

// writeText writes text.
func (h *htmlReader) writeText(text ...byte) {
	if h.space != 0 {
		if h.inWord {
			h.out = append(h.out, h.space)
		}
		h.space = 0
	}
	h.inWord = !h.Verbatim || text[len(text)-1] > ' '
	h.out = append(h.out, text...)
}

// queueSpace queues white space before the next text. A line end overrides a space.
func (h *htmlReader) queueSpace(c byte) {
	if h.Verbatim {
		c = ' '
	}
	if h.space != '\n' {
		h.space = c
	}
}

// writeSpace writes white space of the document.
func (h *htmlReader) writeSpace(text ...byte) {
	if h.Verbatim {
		h.writeText(text...)
		return
	}
	h.queueSpace(' ')
}

// special marks the bytes that cannot be copied as plain text.
var special = [256]bool{'<': true, '&': true, ' ': true, '\t': true, '\n': true, '\r': true, '\f': true}

func isLetter(c byte) bool { return c|0x20 >= 'a' && c|0x20 <= 'z' }

// feed runs the tokenizer over the next bytes.
func (h *htmlReader) feed(b []byte) {
	for len(b) > 0 {
		if h.state == htmlText {
			n := h.feedText(b)
			b = b[n:]
			continue
		}
		if h.feedMarkup(b[0]) {
			b = b[1:]
		}
	}
}

// feedText takes a run of plain text, or else one special byte. It returns the number of bytes.
func (h *htmlReader) feedText(b []byte) int {
	n := 0
	for n < len(b) && !special[b[n]] {
		n++
	}
	if n > 0 {
		h.writeText(b[:n]...)
		return n
	}
	switch b[0] {
	case '<':
		h.state = htmlOpen
	case '&':
		h.state = htmlReference
		h.ref = append(h.ref[:0], '&')
	default:
		h.writeSpace(b[0])
	}
	return 1
}

// feedMarkup takes a byte in any state but htmlText. It returns false if it has only changed the
// state, and the new state must see the same byte.
func (h *htmlReader) feedMarkup(c byte) (consumed bool) {
	switch h.state {
	case htmlReference:
		return h.feedReference(c)
	case htmlOpen, htmlOpenEnd:
		return h.feedOpening(c)
	case htmlRaw, htmlRawOpen, htmlRawName:
		return h.feedRawText(c)
	case htmlDeclare, htmlDash, htmlComment, htmlBogus:
		h.feedComment(c)
	default:
		h.feedTag(c)
	}
	return true
}

// feedReference takes a byte after "&". It returns false for a byte that is not part of the
// character reference.
func (h *htmlReader) feedReference(c byte) (consumed bool) {
	isDigit := c >= '0' && c <= '9'
	beginsNumber := c == '#' && len(h.ref) == 1
	if (isLetter(c) || isDigit || beginsNumber) && len(h.ref) < maxRef {
		h.ref = append(h.ref, c)
		return true
	}
	if c == ';' {
		h.ref = append(h.ref, c)
	}
	h.writeCharReference()
	return c == ';'
}

// feedRawText takes a byte of an element whose content is left out, and looks for its end tag. It
// returns false for the byte behind the name of a possible end tag.
func (h *htmlReader) feedRawText(c byte) (consumed bool) {
	if h.state == htmlRawName {
		return h.feedRawName(c)
	}
	switch {
	case c == '<':
		h.state = htmlRawOpen
	case c == '/' && h.state == htmlRawOpen:
		h.state = htmlRawName
		h.name = h.name[:0]
	default:
		h.state = htmlRaw
	}
	return true
}

// feedRawName takes a byte after "</" in an element whose content is left out.
func (h *htmlReader) feedRawName(c byte) (consumed bool) {
	if isLetter(c) && len(h.name) < len(h.raw) {
		h.name = append(h.name, c|0x20)
		return true
	}
	if string(h.name) != h.raw || isLetter(c) {
		h.state = htmlRaw
		return false
	}
	h.state = htmlAttrs
	h.closing = true
	h.afterEq = false
	return false
}

// feedOpening takes a byte after "<" or "</". It returns false if the next state must see the
// same byte.
func (h *htmlReader) feedOpening(c byte) (consumed bool) {
	switch h.state {
	case htmlOpen:
		switch {
		case isLetter(c):
			h.state = htmlName
			h.closing = false
			h.name = h.name[:0]
			return false
		case c == '/':
			h.state = htmlOpenEnd
		case c == '!':
			h.state = htmlDeclare
			if h.Verbatim {
				h.queueSpace(' ')
			}
		case c == '?':
			h.state = htmlBogus
		default:
			h.writeText('<')
			h.state = htmlText
			return false
		}
	case htmlOpenEnd:
		if isLetter(c) {
			h.state = htmlName
			h.closing = true
			h.name = h.name[:0]
			return false
		}
		h.state = htmlBogus
		if c == '>' {
			h.state = htmlText
		}
	}
	return true
}

// feedComment takes a byte of a comment or a declaration.
func (h *htmlReader) feedComment(c byte) {
	switch h.state {
	case htmlDeclare:
		h.state = htmlBogus
		if c == '-' {
			h.state = htmlDash
		} else if c == '>' {
			h.state = htmlText
		}
	case htmlDash:
		// "<!-->" is a complete comment.
		h.state, h.dashes = htmlBogus, 2
		if c == '-' {
			h.state = htmlComment
		} else if c == '>' {
			h.state = htmlText
		}
	case htmlComment:
		switch {
		case c == '-':
			h.dashes++
		case c == '>' && h.dashes >= 2:
			h.state = htmlText
		default:
			h.dashes = 0
		}
	case htmlBogus:
		if c == '>' {
			h.state = htmlText
		}
	}
}

// feedTag takes a byte of the name or the attributes of a tag.
func (h *htmlReader) feedTag(c byte) {
	switch h.state {
	case htmlName:
		h.feedTagName(c)
	case htmlAttrs:
		h.feedAttributes(c)
	case htmlDouble:
		if c == '"' {
			h.state = htmlAttrs
		}
	case htmlSingle:
		if c == '\'' {
			h.state = htmlAttrs
		}
	}
}

// feedTagName takes a byte of the name of a tag, or the byte that ends it.
func (h *htmlReader) feedTagName(c byte) {
	switch c {
	case ' ', '\t', '\n', '\r', '\f', '/':
		h.state = htmlAttrs
		h.afterEq = false
	case '>':
		h.endTag()
	default:
		if isLetter(c) {
			c |= 0x20 // lower case
		}
		if len(h.name) < maxName {
			h.name = append(h.name, c)
		}
	}
}

// feedAttributes takes a byte of a tag behind its name and outside quotes. A quote counts only at
// the start of a value.
func (h *htmlReader) feedAttributes(c byte) {
	switch c {
	case ' ', '\t', '\n', '\r', '\f':
		return
	case '>':
		h.endTag()
		return
	case '"':
		if h.afterEq {
			h.state = htmlDouble
		}
	case '\'':
		if h.afterEq {
			h.state = htmlSingle
		}
	}
	h.afterEq = c == '='
}

// writeCharReference writes what a character reference stands for.
func (h *htmlReader) writeCharReference() {
	h.state = htmlText
	text := html.UnescapeString(string(h.ref))
	if strings.TrimLeft(text, " \t\r\n\f\u00a0") == "" {
		h.writeSpace([]byte(text)...)
		return
	}
	h.writeText([]byte(text)...)
}

// endTag is called at the end of a tag.
func (h *htmlReader) endTag() {
	h.state = htmlText
	name := string(h.name)
	switch {
	case name == "script" || name == "style" || slices.Contains(h.Hidden, name):
		if !h.closing {
			h.state, h.raw = htmlRaw, name
		}
		h.queueSpace('\n')
	case name == "td" || name == "th" || h.Verbatim:
		h.queueSpace(' ')
	case !inlineHTML[name] && !strings.Contains(name, ":"):
		h.queueSpace('\n')
	}
}

// endDocument is called at the end of the HTML.
func (h *htmlReader) endDocument() {
	switch h.state {
	case htmlReference:
		h.writeCharReference()
	case htmlOpen:
		h.writeText('<')
	}
}

// inlineHTML lists the elements that do not separate words.
var inlineHTML = map[string]bool{
	"a": true, "abbr": true, "acronym": true, "b": true, "bdi": true, "bdo": true, "big": true, "cite": true, "code": true,
	"del": true, "dfn": true, "em": true, "font": true, "i": true, "img": true, "ins": true, "kbd": true, "label": true, "mark": true,
	"nobr": true, "q": true, "s": true, "samp": true, "small": true, "span": true, "strike": true, "strong": true, "sub": true,
	"sup": true, "time": true, "tt": true, "u": true, "var": true, "wbr": true,
}
