package message

import (
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/transform"
)

// utf7 is the charset of RFC 2152, which golang.org/x/text lacks. Exchange writes delivery
// reports in it.
type utf7 struct{}

// NewDecoder implements encoding.Encoding.
func (utf7) NewDecoder() *encoding.Decoder { return &encoding.Decoder{Transformer: new(utf7Decoder)} }

// NewEncoder implements encoding.Encoding. Charset never encodes, so it returns nil.
func (utf7) NewEncoder() *encoding.Encoder { return nil }

// utf7Decoder converts UTF-7 to UTF-8.
type utf7Decoder struct {
	shifted   bool   // in base64, after "+"
	afterPlus bool   // the last byte began the base64
	bits      uint32 // its lowest bitCount bits are not decoded yet
	bitCount  int
	surrogate rune // the first half of a pair, or 0
}

// Reset implements transform.Transformer.
func (d *utf7Decoder) Reset() { *d = utf7Decoder{} }

// Transform implements transform.Transformer.
func (d *utf7Decoder) Transform(dst, src []byte, _ bool) (nDst, nSrc int, err error) {
	for i, c := range src {
		if len(dst)-nDst < utf8.UTFMax {
			return nDst, i, transform.ErrShortDst
		}
		if r, ok := d.decodeByte(c); ok {
			nDst += utf8.EncodeRune(dst[nDst:], r)
		}
	}
	return nDst, len(src), nil
}

// decodeByte returns the character that a byte completes, if any.
func (d *utf7Decoder) decodeByte(c byte) (r rune, ok bool) {
	if d.shifted && base64Values[c] < 64 {
		return d.decodeDigit(base64Values[c])
	}
	before := *d
	d.Reset()
	switch {
	case c == '+':
		d.shifted = true
		d.afterPlus = true
		return 0, false
	case c == '-' && before.shifted:
		return '+', before.afterPlus // "+-" is a plus sign; any other hyphen only ends the base64
	}
	return charmap.Windows1252.DecodeByte(c), true
}

// decodeDigit returns the character that six more bits of UTF-16 complete, if any.
func (d *utf7Decoder) decodeDigit(digit byte) (r rune, ok bool) {
	d.afterPlus = false
	d.bits = d.bits<<6 | uint32(digit)
	d.bitCount += 6
	if d.bitCount < 16 {
		return 0, false
	}
	d.bitCount -= 16
	r = rune(uint16(d.bits >> d.bitCount))
	first := d.surrogate
	d.surrogate = 0
	switch {
	case !utf16.IsSurrogate(r):
		return r, true
	case first != 0:
		return utf16.DecodeRune(first, r), true
	}
	d.surrogate = r
	return 0, false
}
