package search

import (
	"bytes"
	"crypto/sha256"
	"slices"
)

// A word is a run of bytes of letters and digits, and of anything that is not ASCII. A
// long one is taken in pieces that overlap, so that the words of a segment stay short
// and yet everything in a word is in one of its pieces.
const (
	wordMax   = 64 // longer words are taken in pieces of this
	wordStep  = 32 // from one piece to the next
	wordWhole = 33 // a substring up to this length fits within one piece
)

// EndOfText ends each text of a document. It never occurs in UTF-8, so no needle
// contains it.
const EndOfText = 0xff

// inWord marks the bytes that belong to words. Texts are folded, but decompositions
// contain lower-case letters.
var inWord = func() (t [256]bool) {
	for c := range t {
		isDigit := '0' <= c && c <= '9'
		isLetter := ('A' <= c && c <= 'Z') || ('a' <= c && c <= 'z')
		isBeyondASCII := 0x80 <= c && c < 0xfe
		t[c] = isDigit || isLetter || isBeyondASCII
	}
	return t
}()

// eachWord calls fn for the words of a text and the pieces of its long words.
func eachWord(text []byte, fn func(w []byte)) {
	for i := 0; i < len(text); {
		if !inWord[text[i]] {
			i++
			continue
		}
		start := i
		for i < len(text) && inWord[text[i]] {
			i++
		}
		w := text[start:i]
		for len(w) > wordMax {
			fn(w[:wordMax])
			w = w[wordStep:]
		}
		fn(w)
	}
}

// needle is a text that is searched for.
type needle struct {
	text []byte
	body bool // in bodies only
	key  needleKey
	// patterns all occur in the words of any document that contains the text. The longest come first.
	patterns []pattern
	// exact is set if every document whose words have the only pattern contains the text.
	exact bool
}

// needleKey identifies a needle without keeping its text.
type needleKey struct {
	digest [sha256.Size]byte
	body   bool
}

// pattern is a part of a word. A 0 at one of its ends stands for that end of the word.
type pattern struct {
	bytes []byte
	rows  []int // of the filter
}

// maxPatterns bounds the patterns of a needle: more narrow it no further.
const maxPatterns = 6

func newNeedle(text []byte, body bool) *needle {
	n := &needle{text: text, body: body, key: needleKey{digest: sha256.Sum256(text), body: body}}
	for i := 0; i < len(text); {
		if !inWord[text[i]] {
			i++
			continue
		}
		start := i
		for i < len(text) && inWord[text[i]] {
			i++
		}
		word := text[start:i]
		n.exact = len(word) == len(text) && len(word) <= wordWhole
		n.addPattern(makePattern(word, start > 0, i < len(text)))
	}
	for i := range n.patterns {
		n.patterns[i].rows = listRows(n.patterns[i].bytes)
	}
	return n
}

// makePattern returns the pattern for a word of a needle. begins and ends say whether the needle shows
// that the word begins and ends there.
func makePattern(word []byte, begins, ends bool) []byte {
	start := word[:min(len(word), wordWhole)]
	switch {
	case !begins && !ends:
		return start
	case !begins:
		return slices.Concat(word[max(0, len(word)-wordWhole):], zero)
	case !ends || len(word) > wordMax:
		return slices.Concat(zero, start)
	}
	return slices.Concat(zero, word, zero)
}

// addPattern adds a pattern. If there are too many, it keeps the longest.
func (n *needle) addPattern(p []byte) {
	if slices.ContainsFunc(n.patterns, func(other pattern) bool { return bytes.Equal(other.bytes, p) }) {
		return
	}
	i := len(n.patterns)
	for i > 0 && len(n.patterns[i-1].bytes) < len(p) {
		i--
	}
	n.patterns = slices.Insert(n.patterns, i, pattern{bytes: p})
	n.patterns = n.patterns[:min(len(n.patterns), maxPatterns)]
}

// firstZone returns the first of the zones in which the needle is looked for.
func (n *needle) firstZone() zone {
	if n.body {
		return zoneBody
	}
	return zoneHeader
}
