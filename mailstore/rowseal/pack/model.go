package pack

import (
	_ "embed"
	"fmt"
	"math/bits"
	"strconv"
	"strings"
	"sync"
)

// The model consists of phrases and code lengths. It is frozen.
var (
	//go:embed phrases.txt
	phraseText string
	//go:embed lengths.bin
	lengthData []byte
)

// The symbols of a context. A literal's symbol is its byte value.
const (
	symEscape = 256             // then a byte in 8 bits
	symCopy   = symEscape + 1   // + slot: a copy of what came before
	symFold   = symCopy + slots // + slot: the same in lower case
	symPhrase = symFold + slots // + number of the phrase

	maxBits   = 10 // of a code
	slots     = 14
	distSlots = 26
)

// A copy's length is base + extra bits, by slot.
var (
	lenBase  = [slots]int{3, 4, 5, 6, 7, 8, 9, 11, 13, 17, 25, 41, 73, 137}
	lenExtra = [slots]uint{0, 0, 0, 0, 0, 0, 1, 1, 2, 3, 4, 5, 6, 8}
)

// distBase returns the smallest distance of a slot and its number of extra bits. There
// are two slots for each power of two.
func distBase(slot int) (base int, extra uint) {
	if slot < 2 {
		return slot + 1, 0
	}
	extra = uint(slot/2 - 1)
	return (2+slot&1)<<extra + 1, extra
}

// Classes of bytes. The context of a symbol comes of the two bytes before it: the
// class of the last one, except for digits and letters of hex numbers.
const (
	clsControl = iota
	clsSpace
	clsVowel
	clsLiquid
	clsSibilant
	clsOther
	clsDigit
	clsUpper
	clsJoin
	clsAt
	clsOpen
	clsEqual
	clsMark
	clsHigh
	clsHex // [a-f] after a digit, a digit after [a-f], [A-F0-9] after =
	clsFirst
	contexts
)

var class = func() (t [256]uint8) {
	for c := range t {
		switch {
		case c < ' ' || c == 0x7f:
			t[c] = clsControl
		case c >= 0x80:
			t[c] = clsHigh
		case c >= '0' && c <= '9':
			t[c] = clsDigit
		case c >= 'A' && c <= 'Z':
			t[c] = clsUpper
		case c >= 'a' && c <= 'z':
			t[c] = clsOther
		default:
			t[c] = clsMark
		}
	}
	for _, g := range []struct {
		bytes string
		class uint8
	}{
		{" _", clsSpace}, {"aeiouy", clsVowel}, {"lmnr", clsLiquid}, {"st", clsSibilant},
		{".-+", clsJoin}, {"@", clsAt}, {"<\"(", clsOpen}, {"=", clsEqual},
	} {
		for _, c := range []byte(g.bytes) {
			t[c] = g.class
		}
	}
	return t
}()

// kinds classifies a byte for the context two bytes later: 1 a digit, 2 a letter from
// a to f, 3 one from A to F, 4 an equals sign.
var kinds = func() (t [256]uint8) {
	for c := range t {
		switch {
		case c >= '0' && c <= '9':
			t[c] = 1
		case c >= 'a' && c <= 'f':
			t[c] = 2
		case c >= 'A' && c <= 'F':
			t[c] = 3
		case c == '=':
			t[c] = 4
		}
	}
	return t
}()

// after gives the context after two bytes: the kind of the first, the second.
var after = func() (t [5 << 8]uint8) {
	for before := range 5 {
		for c := range 256 {
			x := class[c]
			switch k := kinds[c]; {
			case before == 1 && k == 2, before == 2 && k == 1, before == 4 && k >= 1 && k <= 3:
				x = clsHex
			}
			t[before<<8|c] = x
		}
	}
	return t
}()

// model holds the model files as decoding tables.
type model struct {
	phrases   [][]byte
	table     [contexts << maxBits]uint16 // symbol<<4 | length by context and the next bits; 0: none
	distTable [1 << maxBits]uint16
}

var theModel = sync.OnceValue(func() *model {
	m, err := newModel(phraseText, lengthData)
	if err != nil {
		panic(err) // the files are part of the program
	}
	return m
})

// newModel builds the tables from quoted phrases, one per line, and code lengths.
func newModel(text string, lengths []byte) (*model, error) {
	m := new(model)
	for line := range strings.Lines(text) {
		p, err := strconv.Unquote(strings.TrimSuffix(line, "\n"))
		if err != nil {
			return nil, fmt.Errorf("phrase %q: %w", line, err)
		}
		m.phrases = append(m.phrases, []byte(p))
	}
	n := symPhrase + len(m.phrases)
	if n > 1<<12 || len(lengths) != contexts*n+distSlots {
		return nil, fmt.Errorf("%d symbols, %d lengths", n, len(lengths))
	}
	for c := range contexts {
		if err := fillTable(m.table[c<<maxBits:(c+1)<<maxBits], lengths[c*n:(c+1)*n]); err != nil {
			return nil, err
		}
	}
	return m, fillTable(m.distTable[:], lengths[contexts*n:])
}

// fillTable fills the table that reads the canonical code (RFC 1951 section 3.2.2)
// with these lengths, first bit lowest.
func fillTable(table []uint16, lengths []uint8) error {
	code := uint32(0)
	for l := uint8(1); l <= maxBits; l++ {
		for s, n := range lengths {
			if n > maxBits {
				return fmt.Errorf("a code of %d bits", n)
			}
			if n != l {
				continue
			}
			if code >= 1<<l {
				return fmt.Errorf("too many codes of %d bits", l)
			}
			r := bits.Reverse16(uint16(code)) >> (16 - l)
			for at := int(r); at < 1<<maxBits; at += 1 << l {
				table[at] = uint16(s)<<4 | uint16(l)
			}
			code++
		}
		code <<= 1
	}
	return nil
}
