package fulltext

import (
	"bytes"
	"io"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/html"
)

const (
	// maxToken is the size in bytes at which a token is cut, so that memory is bounded. Inline
	// images and preformatted text can be much longer.
	maxToken = 128 << 10
	// maxCarry is how many bytes at the end of a cut token are read again. It exceeds the longest
	// character reference, and the end tags of script and style.
	maxCarry = 40
	// longTag is the size in bytes of a tag after which the tokenizer is replaced. In x/net 0.62
	// the tag with the most attributes so far determines the cost of each later one.
	longTag = 2 << 10
)

// token is a text or a tag.
type token struct {
	kind html.TokenType
	data []byte // the text, or the name in lower case; valid until the next token is read
}

// tokenReader reads the texts and tags of HTML, without comments, scripts and styles. It adds two
// things to html.Tokenizer: it goes on behind a token of any length, and it finds the text behind
// an element whose end tag is missing.
type tokenReader struct {
	tokenizer *html.Tokenizer
	input     pushbackReader
	name      []byte // of the current tag
	rawName   string // "script" or "style" directly after such a start tag
	sawLong   bool   // the tokenizer has read a long tag
	repaired  bool   // an unclosed script or style was found; more would make the work quadratic
}

// newTokenReader returns a reader of the HTML in r, which is in UTF-8.
func newTokenReader(r io.Reader) *tokenReader {
	t := &tokenReader{input: pushbackReader{r: r}}
	t.resetTokenizer()
	return t
}

// resetTokenizer begins to read t.input with a new tokenizer.
func (t *tokenReader) resetTokenizer() {
	t.tokenizer = html.NewTokenizer(&t.input)
	t.tokenizer.SetMaxBuf(maxToken)
	t.sawLong = false
}

// resumeWith lets a new tokenizer read prefix, and then what follows the current token.
func (t *tokenReader) resumeWith(prefix []byte) {
	t.input.pending = slices.Concat(prefix, t.tokenizer.Buffered(), t.input.pending)
	t.resetTokenizer()
}

// readToken returns the next token, or io.EOF.
func (t *tokenReader) readToken() (token, error) {
	for {
		if t.sawLong && t.rawName == "" {
			t.resumeWith(nil)
		}
		rawName := t.rawName
		t.rawName = ""
		kind := t.tokenizer.Next()
		raw := t.tokenizer.Raw()
		isCut := len(raw) >= maxToken
		switch {
		case kind == html.TextToken && rawName != "":
			t.skipRawText(rawName, raw)
		case kind == html.TextToken && isCut:
			return t.cutText(raw), nil
		case kind == html.TextToken:
			return token{kind, t.tokenizer.Text()}, nil
		case isCut:
			t.resumeWith(shortenMarkup(raw))
		case kind == html.ErrorToken:
			return token{}, t.tokenizer.Err()
		case kind != html.CommentToken && kind != html.DoctypeToken:
			t.sawLong = t.sawLong || len(raw) > longTag
			return t.finishTag(kind), nil
		}
	}
}

// finishTag returns the current tag. Only scripts and styles have raw text. If title or textarea had,
// a missing end tag would hide the rest of the document.
func (t *tokenReader) finishTag(kind html.TokenType) token {
	name := t.copyTagName()
	if kind == html.StartTagToken && (string(name) == "script" || string(name) == "style") {
		t.rawName = string(name)
	} else {
		t.tokenizer.NextIsNotRawText()
	}
	return token{kind, name}
}

// endsTagName marks the bytes that end the name of a tag.
var endsTagName = [256]bool{' ': true, '\t': true, '\n': true, '\r': true, '\f': true, '/': true, '>': true}

// copyTagName returns the name of the current tag in lower case. Unlike Tokenizer.TagName it does not
// allocate, which took a fifth of the time for HTML.
func (t *tokenReader) copyTagName() []byte {
	t.name = t.name[:0]
	for _, c := range bytes.TrimPrefix(t.tokenizer.Raw()[1:], []byte("/")) {
		if endsTagName[c] {
			break
		}
		if c >= 'A' && c <= 'Z' {
			c += 'a' - 'A'
		}
		t.name = append(t.name, c)
	}
	return t.name
}

// cutText returns a text of maxToken bytes. A tag or character reference that may begin near its
// end is left for the next token.
func (t *tokenReader) cutText(raw []byte) token {
	end := len(raw)
	if i := bytes.LastIndexAny(raw[end-maxCarry:], "<&"); i >= 0 {
		end += i - maxCarry
	}
	text := html.UnescapeString(string(raw[:end]))
	t.resumeWith(raw[end:])
	return token{html.TextToken, []byte(text)}
}

var (
	endOfHead = regexp.MustCompile(`<(?i:/head)>`)
	anyTag    = regexp.MustCompile(`</?[a-zA-Z][a-zA-Z0-9]*[\s/>]`)
)

// skipRawText skips the content of a script or style. If the element is not closed, the HTML goes
// on at the end of the head, or else at the first tag.
func (t *tokenReader) skipRawText(name string, raw []byte) {
	isCut := len(raw) >= maxToken
	if !t.repaired {
		at := endOfHead.FindIndex(raw)
		hasEndTag := len(t.tokenizer.Buffered()) > 0
		if at == nil && !isCut && !hasEndTag {
			at = anyTag.FindIndex(raw)
		}
		if at != nil {
			t.repaired = true
			t.resumeWith(raw[at[0]:])
			return
		}
	}
	if isCut {
		t.resumeWith(append([]byte("<"+name+">"), raw[len(raw)-maxCarry:]...))
	}
}

// shortenMarkup returns a few bytes that leave a tokenizer in the same state as a cut comment,
// declaration or tag.
func shortenMarkup(raw []byte) []byte {
	if bytes.HasPrefix(raw, []byte("<!--")) {
		return append([]byte("<!-- "), raw[len(raw)-len("--!>"):]...)
	}
	// The tokenizer has stopped before it looked at the last byte.
	seen, last := raw[:len(raw)-1], raw[len(raw)-1]
	name := seen[:maxCarry]
	if i := bytes.IndexAny(name, " \t\r\n\f"); i >= 0 {
		name = name[:i+1]
	}
	for _, quote := range []string{"", `"`, "'"} {
		probe := html.NewTokenizer(io.MultiReader(bytes.NewReader(seen), strings.NewReader(quote+">")))
		if probe.Next() != html.ErrorToken {
			return slices.Concat(name, []byte(" a="+quote+"a"), []byte{last})
		}
	}
	return []byte{'<', '?', last}
}

// pushbackReader reads pending, and then r. It repeats the first error of r.
type pushbackReader struct {
	pending []byte
	r       io.Reader
	err     error
}

// Read implements io.Reader.
func (p *pushbackReader) Read(b []byte) (n int, err error) {
	if len(p.pending) > 0 {
		n = copy(b, p.pending)
		p.pending = p.pending[n:]
		return n, nil
	}
	if p.err == nil {
		n, p.err = p.r.Read(b)
	}
	return n, p.err
}
