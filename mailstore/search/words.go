package search

import (
	"bytes"
	"hash/maphash"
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

// query is a prepared search.
type query struct {
	needle []byte
	body   bool // in bodies only
	// patterns all occur in the 0-delimited words of any document that contains the
	// needle.
	patterns [][]byte
	// exact is set when every document whose words have the pattern has the
	// needle.
	exact bool
}

// maxPatterns bounds the patterns of a needle: more narrow it no further.
const maxPatterns = 6

func newQuery(needle []byte, body bool) *query {
	q := &query{needle: needle, body: body}
	for i := 0; i < len(needle); {
		if !inWord[needle[i]] {
			i++
			continue
		}
		start := i
		for i < len(needle) && inWord[needle[i]] {
			i++
		}
		w := needle[start:i]
		begins := start > 0
		ends := i < len(needle)
		q.exact = !begins && !ends && len(w) <= wordWhole
		var p []byte
		switch {
		case !begins && !ends:
			p = w[:min(len(w), wordWhole)]
		case !begins: // the end of a word
			p = append(bytes.Clone(w[max(0, len(w)-wordWhole):]), 0)
		case !ends || len(w) > wordMax: // the beginning of one
			p = append([]byte{0}, w[:min(len(w), wordWhole)]...)
		default:
			p = append(append([]byte{0}, w...), 0)
		}
		q.add(p)
	}
	return q
}

// add adds a pattern. If there are too many, it keeps the longest.
func (q *query) add(p []byte) {
	shortest := 0
	for i, o := range q.patterns {
		if bytes.Equal(o, p) {
			return
		}
		if len(o) < len(q.patterns[shortest]) {
			shortest = i
		}
	}
	if len(q.patterns) < maxPatterns {
		q.patterns = append(q.patterns, p)
	} else if len(q.patterns[shortest]) < len(p) {
		q.patterns[shortest] = p
	}
}

// vocabulary collects words and the places they are in. A place is twice the
// number of a document, and one more in its body.
type vocabulary struct {
	seed  maphash.Seed
	slots []uint32 // index in terms plus one, or 0 if the slot is free
	terms []term
	arena []byte
}

// headPlace and bodyPlace return the two places of the document with a number.
func headPlace(doc int) int { return 2 * doc }
func bodyPlace(doc int) int { return 2*doc + 1 }

// term is a word, which lies in the vocabulary's arena, with its places.
type term struct {
	off   uint32
	n     uint8
	first uint32 // place
	last  uint32
	rest  []byte // the differences between further places, as varints
}

func newVocabulary() *vocabulary {
	return &vocabulary{seed: maphash.MakeSeed(), slots: make([]uint32, 1<<12)}
}

func (v *vocabulary) word(t *term) []byte { return v.arena[t.off : t.off+uint32(t.n)] }

// addText adds the words of a text that stands at a place. Places ascend.
func (v *vocabulary) addText(place uint32, text []byte) {
	eachWord(text, func(w []byte) { v.addWord(place, w) })
}

func (v *vocabulary) addWord(place uint32, w []byte) {
	mask := uint64(len(v.slots) - 1)
	i := maphash.Bytes(v.seed, w) & mask
	for ; v.slots[i] != 0; i = (i + 1) & mask {
		t := &v.terms[v.slots[i]-1]
		if int(t.n) != len(w) || !bytes.Equal(v.word(t), w) {
			continue
		}
		if t.last != place {
			t.rest = appendUint(t.rest, uint64(place-t.last))
			t.last = place
		}
		return
	}
	v.terms = append(v.terms, term{off: uint32(len(v.arena)), n: uint8(len(w)), first: place, last: place})
	v.arena = append(v.arena, w...)
	v.slots[i] = uint32(len(v.terms))
	if len(v.terms)*4 > len(v.slots)*3 {
		v.grow()
	}
}

func (v *vocabulary) grow() {
	v.slots = make([]uint32, 2*len(v.slots))
	mask := uint64(len(v.slots) - 1)
	for k := range v.terms {
		i := maphash.Bytes(v.seed, v.word(&v.terms[k])) & mask
		for v.slots[i] != 0 {
			i = (i + 1) & mask
		}
		v.slots[i] = uint32(k + 1)
	}
}
