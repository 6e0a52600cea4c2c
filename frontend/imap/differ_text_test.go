package imap

import (
	"bytes"
	"html"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/collate"
	"altmail.se/altmail/frontend/message/fulltext"
)

// What a difference in SEARCH rests on is looked at in the message itself, so
// that a rule excuses what it says and nothing else.

// ours reports whether we found the message.
func (x *difference) ours() bool { return x.a.text == "true" }

func has(text []byte, needle string) bool {
	n := fulltext.NewNeedle(needle)
	return n.In(text)
}

// textOf reads a part as its header says, as far as that goes.
func (x *difference) textOf(i int) []byte {
	p := &x.index.Parts[i]
	r, err := p.NewTextReader(bytes.NewReader(p.Body.Of(x.raw)))
	if err != nil {
		return nil
	}
	var b bytes.Buffer
	_, _ = io.Copy(&b, r) // damaged ones have a beginning
	return b.Bytes()
}

// isOnlyInReadText reports whether a part has the text of the search as a reader sees the part, but
// not byte for byte in its declared charset.
func (x *difference) isOnlyInReadText() bool {
	_, text := searchOf(x.att)
	for i := range x.index.Parts {
		p := &x.index.Parts[i]
		if p.Kind != message.Leaf || !bytes.EqualFold(p.Type, []byte("text")) {
			continue
		}
		var read bytes.Buffer
		_, err := fulltext.WriteText(&read, p, bytes.NewReader(p.Body.Of(x.raw)), fulltext.AsRead)
		if err != nil || !has(read.Bytes(), text) {
			continue
		}
		declared := collate.Append(nil, x.textOf(i))
		if !bytes.Contains(declared, collate.Append(nil, []byte(text))) || isMislabelled(p, x.raw) {
			return true
		}
	}
	return false
}

// isMislabelled reports whether a part should be UTF-8 and is not.
func isMislabelled(p *message.Part, raw []byte) bool {
	r, err := p.NewDecoder(bytes.NewReader(p.Body.Of(raw)))
	if err != nil {
		return false
	}
	decoded, err := io.ReadAll(r)
	return err == nil && p.Charset().IsUTF8() && !utf8.Valid(decoded)
}

func headerText(h []byte) []byte { return message.DecodeWords(message.Unfold(h)) }

var (
	tag   = regexp.MustCompile(`<[^<>]*>`)
	white = regexp.MustCompile(`\s+`)
)

// inHTML reports whether the source of a page has a text, and whether what it
// shows has.
func inHTML(source []byte, needle string) (inSource, shown bool) {
	for _, gap := range []string{"", " "} {
		page := html.UnescapeString(string(tag.ReplaceAll(source, []byte(gap))))
		shown = shown || has([]byte(white.ReplaceAllString(page, " ")), needle)
	}
	return has(source, needle), shown
}

// plausible reports whether our search result can be correct: plain text must match,
// and absent text must not.
func (x *difference) plausible() bool {
	name, text := searchOf(x.att)
	if name != "TEXT" && name != "BODY" {
		return true
	}
	somewhere := has(x.raw, text) || has(headerText(x.raw), text)
	for i := range x.index.Parts {
		p := &x.index.Parts[i]
		if p.Kind != message.Leaf {
			continue
		}
		body := p.Body.Of(x.raw)
		cs, named := p.Param("charset")
		if !x.ours() && p.Is("text", "plain") && asIs(p) && utf8.Valid(body) && (!named || strings.EqualFold(string(cs), "utf-8")) && has(body, text) {
			return false
		}
		decoded := x.textOf(i)
		_, shown := inHTML(decoded, text)
		somewhere = somewhere || shown || has(decoded, text) || has(p.FileName(), text)
	}
	return !x.ours() || somewhere || x.isOnlyInReadText()
}

// asIs reports whether a part is in no transfer encoding.
func asIs(p *message.Part) bool {
	return p.Encoding == nil || slices.ContainsFunc([]string{"7bit", "8bit", "binary"}, func(e string) bool { return strings.EqualFold(string(p.Encoding), e) })
}

// fieldSays reports whether a field of the message's header has the text of a
// search, read as it stands, and gives its values.
func (x *difference) fieldSays() (found bool, values [][]byte) {
	name, text := searchOf(x.att)
	name = strings.TrimPrefix(name, "HEADER ")
	for _, f := range message.LookupAll(x.index.Parts[0].Header.Of(x.raw), name) {
		_, v, _ := bytes.Cut(f, []byte(":"))
		values = append(values, v)
		found = found || has(headerText(v), text) || text == ""
	}
	return found, values
}

// sentSays is what a SENT key says of a Date field: of one without a date that
// can be read, what it says of the internal date.
func (x *difference) sentSays(date []byte) bool {
	t, ok := message.ParseDate(date)
	if !ok {
		t = x.when
	}
	key, day, _ := strings.Cut(x.att, " ")
	want, err := time.Parse("2-Jan-2006", day)
	if err != nil {
		return false
	}
	t = time.Date(t.Year(), t.Month(), t.Day(), 0, 0, 0, 0, time.UTC)
	switch key {
	case "SENTBEFORE":
		return t.Before(want)
	case "SENTON":
		return t.Equal(want)
	}
	return !t.Before(want)
}

// containedHeader reports whether the difference is that we look into the
// headers of contained messages for BODY, or that Dovecot looks into
// message/delivery-status and the like.
func (x *difference) containedHeader() bool {
	_, text := searchOf(x.att)
	for i := range x.index.Parts {
		p := &x.index.Parts[i]
		if p.Kind == message.Message {
			h := x.index.Parts[p.Child].Header.Of(x.raw)
			if x.ours() && (has(headerText(h), text) || has(h, text)) {
				return true
			}
		} else if !x.ours() && strings.EqualFold(string(p.Type), "message") && has(x.textOf(i), text) {
			return true
		}
	}
	return false
}

// markup reports whether the difference comes from separating markup and visible text.
func (x *difference) markup() bool {
	_, text := searchOf(x.att)
	for i := range x.index.Parts {
		if !x.index.Parts[i].Is("text", "html") {
			continue
		}
		if inSource, shown := inHTML(x.textOf(i), text); x.ours() && shown && !inSource || !x.ours() && inSource {
			return true
		}
	}
	return false
}

// quotedWord is an encoded word where RFC 2047 section 5 has none.
var quotedWord = regexp.MustCompile(`"[^"]*=\?[^"]*\?=[^"]*"`)

// oddWords reports whether a header has encoded words that are none, or bytes that are
// not UTF-8.
func oddWords(h []byte) bool {
	rest := encodedWord.ReplaceAll(h, nil)
	return !utf8.Valid(h) || quotedWord.Match(h) || bytes.Contains(rest, []byte("=?")) || bytes.Contains(rest, []byte("?="))
}

// leaves collects the texts in a datum, without the numbers of pieces.
func leaves(n *datum) (all []string) {
	if n == nil {
		return nil
	}
	if n.kind == datumString {
		return []string{pieceOf.ReplaceAllString(strings.ToLower(plain(strings.ReplaceAll(n.text, "\r", ""))), "$1")}
	}
	for i, k := range n.kids {
		if i%2 == 1 && n.kids[i-1].kind == datumString && n.kids[i-1].text == "" {
			continue // the value of a parameter without a name, which is none
		}
		all = append(all, leaves(k)...)
	}
	return all
}

var pieceOf = regexp.MustCompile(`\*\d+(\*?)$`)

// hasLeaves reports whether we have at least every text that Dovecot has. Dovecot
// assumes US-ASCII for a missing charset, even if one is given in continuations.
func hasLeaves(ours, theirs *datum) bool {
	all := append(leaves(ours), "charset", "us-ascii")
	return !slices.ContainsFunc(leaves(theirs), func(s string) bool {
		return !slices.ContainsFunc(all, func(a string) bool { return strings.HasPrefix(a, s) })
	})
}

var notOfAddress = strings.NewReplacer(" ", "", "\t", "", "\r", "", "\n", "", `"`, "", `\`, "", "\x00", "")

// inventsNone reports whether all of the addresses we found stand in the field.
func inventsNone(ours *datum, field []byte) bool {
	text := notOfAddress.Replace(string(field)) + notOfAddress.Replace(string(headerText(field)))
	return !slices.ContainsFunc(ours.kids, func(a *datum) bool {
		return slices.ContainsFunc(a.kids[2:], func(s *datum) bool { return !strings.Contains(text, notOfAddress.Replace(s.text)) })
	})
}
