package message

import (
	"bytes"
	"iter"
	"regexp"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"
)

// Enclosed returns the length of the quoted string or comment that v begins with,
// or -1 if it does not end.
func Enclosed(v []byte) int {
	comment := v[0] == '('
	depth := 1
	for i := 1; i < len(v); i++ {
		switch c := v[i]; {
		case c == '\\':
			i++
		case comment && c == '(':
			depth++
		case comment && c == ')', !comment && c == '"':
			depth--
			if depth == 0 {
				return i + 1
			}
		}
	}
	return -1
}

// Outline returns a field value with each quoted string and each comment reduced to its
// first byte. It returns false if one of them does not end.
func Outline(v []byte) ([]byte, bool) {
	outline := make([]byte, 0, len(v))
	for len(v) > 0 {
		end := 1
		if v[0] == '"' || v[0] == '(' {
			end = Enclosed(v)
			if end < 0 {
				return nil, false
			}
		}
		outline = append(outline, v[0])
		v = v[end:]
	}
	return outline, true
}

// mailboxList matches the Outline of a mailbox list.
var mailboxList = func() *regexp.Regexp {
	const (
		atom    = `[^"()<>@,;:\\\[\].\s]+`
		dotAtom = atom + `(?:\.` + atom + `)*`
		gap     = `[\s(]*`
		address = gap + `(?:"|` + dotAtom + `)` + gap + `@` + gap + dotAtom + gap
		name    = gap + `(?:(?:"|` + atom + `)[^)<>@,;:\\\[\]]*)?`
		mailbox = `(?:` + address + `|` + name + `<` + address + `>` + gap + `)`
	)
	return regexp.MustCompile(`^` + mailbox + `(?:,` + mailbox + `)*$`)
}()

// IsMailboxList reports whether a field value is a mailbox-list (RFC 5322 section 3.4,
// RFC 6532) whose addresses have domain names. Of the obsolete syntax it accepts only dots
// in display names, because mail clients read the rest differently. An address must not
// contain an encoded word (RFC 2047 section 5).
func IsMailboxList(value []byte) bool {
	value = Unfold(value)
	outline, ok := Outline(value)
	isControl := func(c rune) bool { return (c < ' ' && c != '\t') || c == 0x7f }
	if !ok || bytes.ContainsFunc(value, isControl) || !mailboxList.Match(outline) {
		return false
	}
	for _, a := range ParseAddresses(value) {
		address := string(a.Mailbox) + "@" + string(a.Host)
		if strings.Contains(address, "=?") && strings.Contains(address, "?=") {
			return false
		}
	}
	return true
}

// NamedDomains yields each text that a reader may take for the domain of an address in a
// field value: what follows an "@", also in display names, comments, encoded words and
// malformed parts. The texts may repeat or be empty. Each costs up to one pass over the
// value, so the caller must bound their number.
func NamedDomains(value []byte) iter.Seq[string] {
	return func(yield func(string) bool) {
		texts := [][]byte{Unfold(value)}
		shown := renderAsShown(texts[0])
		if !bytes.Equal(shown, texts[0]) {
			texts = append(texts, shown)
		}
		for _, text := range texts {
			for i := bytes.IndexByte(text, '@'); i >= 0; i = bytes.IndexByte(text, '@') {
				text = text[i+1:]
				plain := firstName(text)
				joined := firstName(Domain(text))
				if !yield(plain) || (joined != plain && !yield(joined)) {
					return
				}
			}
		}
	}
}

// renderAsShown returns an unfolded value as a reader sees it: decoded, normalized, and without
// quoting and invisible characters.
func renderAsShown(value []byte) []byte {
	keepVisible := func(c rune) rune {
		isInvisible := unicode.In(c, unicode.Cc, unicode.Cf) && c != '\t'
		if c == '"' || c == '\\' || isInvisible {
			return -1
		}
		return c
	}
	return bytes.Map(keepVisible, norm.NFKC.Bytes(DecodeWords(value)))
}

// firstName returns the first run of characters that can form a domain name, without
// empty labels.
func firstName(text []byte) string {
	isDot := func(c rune) bool { return c == '.' || c == '\u3002' }
	endsName := func(c rune) bool {
		return !isDot(c) && c != '-' && c != '_' && !unicode.In(c, unicode.L, unicode.M, unicode.N)
	}
	for name := range bytes.FieldsFuncSeq(text, endsName) {
		return strings.Join(strings.FieldsFunc(string(name), isDot), ".")
	}
	return ""
}
