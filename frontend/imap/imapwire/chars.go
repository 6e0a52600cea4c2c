package imapwire

import (
	"slices"
	"strings"
)

// The character classes of RFC 9051 section 9.
const (
	classAtom = 1 << iota
	classAstring
	classTag
	classList
	classQuoted // may stand in a quoted string as it is
)

var classes = func() (t [256]uint8) {
	for c := 0x20; c < 0x7f; c++ {
		atom := true
		resp := c == ']'
		wild := c == '%' || c == '*'
		switch c {
		case '(', ')', '{', ' ', '%', '*', '"', '\\', ']':
			atom = false
		}
		if atom {
			t[c] |= classAtom
		}
		if atom || resp {
			t[c] |= classAstring
			if c != '+' {
				t[c] |= classTag
			}
		}
		if atom || resp || wild {
			t[c] |= classList
		}
		if c != '"' && c != '\\' {
			t[c] |= classQuoted
		}
	}
	t['\t'] |= classQuoted
	return t
}()

func isAtomChar(c byte) bool { return classes[c]&classAtom != 0 }
func isTagChar(c byte) bool  { return classes[c]&classTag != 0 }

// IsAtom reports whether s can stand as an atom.
func IsAtom[T string | []byte](s T) bool {
	for i := range len(s) {
		if classes[s[i]]&classAtom == 0 {
			return false
		}
	}
	return len(s) > 0
}

// tokens are the words that clients' tokenizers recognize in responses, in any case.
var tokens = strings.Fields(`NIL OK NO BAD BYE PREAUTH CAPABILITY ENABLED LIST LSUB NAMESPACE STATUS SEARCH ESEARCH
	SORT THREAD FLAGS EXISTS RECENT EXPUNGE VANISHED FETCH UID MODSEQ BODY BODYSTRUCTURE BINARY ENVELOPE INTERNALDATE RFC822`)

// isPlainName reports whether a name can be sent without quotes: it is an atom
// that no client can mistake for a word of the grammar, a number, a sequence set,
// a continuation, a binary literal or the start of a section.
func isPlainName(s string) bool {
	if !IsAtom(s) || s[0] == '+' || s[0] == '~' || strings.Contains(s, "[") {
		return false
	}
	if strings.Trim(s, "0123456789:,$") == "" {
		return false
	}
	return !slices.ContainsFunc(tokens, func(t string) bool { return len(t) == len(s) && strings.EqualFold(s, t) })
}
