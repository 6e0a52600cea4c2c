package collate

import (
	"encoding/binary"
	"math/bits"
	"sync"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"
)

// common covers the European scripts, which would otherwise need a table search.
const common = 0x530

var table = sync.OnceValue(func() *[common][]byte {
	t := new([common][]byte)
	for r := range rune(common) {
		t[r] = appendRune(nil, r)
	}
	return t
})

// Append appends the canonical form of text (RFC 5051 section 2). Equality, substring
// and order tests on that form are plain byte comparisons. text is UTF-8; an invalid
// byte counts as U+FFFD. The spare capacity of dst may be overwritten.
func Append(dst, text []byte) []byte {
	t := table()
	for len(text) > 0 {
		if len(text) >= 8 {
			// Take the ASCII at the start of the next eight bytes.
			eight := binary.LittleEndian.Uint64(text)
			n := bits.TrailingZeros64(eight&(0x80*ones)) / 8
			dst = binary.LittleEndian.AppendUint64(dst, toUpper(eight))[:len(dst)+n]
			text = text[n:]
			if n == 8 {
				continue
			}
		}
		r, n := utf8.DecodeRune(text)
		text = text[n:]
		if r < common {
			dst = append(dst, t[r]...)
		} else {
			dst = appendRune(dst, r)
		}
	}
	return dst
}

const ones = 0x0101010101010101 // multiplying a byte by this repeats it eight times

// toUpper converts eight bytes, the lowest first. The result is right up to the first one that is
// not ASCII.
func toUpper(eight uint64) uint64 {
	// Bit 7 is set in each byte between 'a' and 'z'.
	lower := (eight + (0x80-'a')*ones) &^ (eight + (0x80-'z'-1)*ones) & (0x80 * ones)
	return eight ^ lower>>2
}

// appendRune is steps 2 (a) and (b) of RFC 5051 section 2: the titlecase of a
// character, decomposed as far as it goes. Marks are left in their order.
func appendRune(dst []byte, r rune) []byte {
	r = unicode.ToTitle(r)
	var buf [utf8.UTFMax]byte
	text := buf[:utf8.EncodeRune(buf[:], r)]
	if r >= hangul && r < hangulEnd {
		return append(dst, text...) // UnicodeData.txt does not decompose them
	}
	if d := norm.NFKD.Properties(text).Decomposition(); len(d) > 0 {
		text = d
	}
	return append(dst, text...)
}

// The syllables that are composed by rule.
const (
	hangul    = 0xac00
	hangulEnd = 0xd7a4
)
