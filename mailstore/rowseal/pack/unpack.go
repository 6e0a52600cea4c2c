package pack

import (
	"encoding/binary"
	"errors"
	"slices"
)

// Max is the length of the longest packed text, in bytes.
const Max = 8 << 10

// ErrDamaged is returned for bytes that are not a packed text.
var ErrDamaged = errors.New("damaged packed text")

// Unpack appends the unpacked text, at most Max bytes, to dst. It is safe for
// concurrent use and allocates only to grow dst.
func Unpack(dst, packed []byte) ([]byte, error) {
	n, w := binary.Uvarint(packed)
	if w <= 0 || n > Max {
		return dst, ErrDamaged
	}
	start := len(dst)
	dst = slices.Grow(dst, int(n))[:start+int(n)]
	if !theModel().unpack(dst[start:], packed[w:]) {
		return dst[:start], ErrDamaged
	}
	return dst, nil
}

// unpack decodes in to fill out, and reports whether in is well formed.
func (m *model) unpack(out, in []byte) bool {
	var (
		acc  uint64 // bits to come, the next one lowest
		have int    // how many of acc are from in; below 0: in had too few
		at   int
		end  = len(out)
		ctx  = uint64(clsFirst)
		kind uint8 // of the last byte
	)
	for at < end {
		// A copy takes at most 10+8+10+11 bits. have stays below 48 only when the input is
		// exhausted, so it is never negative when used as a shift.
		if have < 48 {
			if len(in) >= 8 {
				acc |= binary.LittleEndian.Uint64(in) << (have & 63)
				k := (63 - have) >> 3
				in = in[k:]
				have += k * 8
			} else {
				for have <= 56 && len(in) > 0 {
					acc |= uint64(in[0]) << (have & 63)
					in = in[1:]
					have += 8
				}
			}
		}
		e := m.table[ctx<<maxBits|acc&(1<<maxBits-1)]
		l := int(e & 15)
		acc >>= l & 63
		have -= l
		sym := int(e >> 4)
		if sym < symEscape && l != 0 {
			c := byte(sym)
			out[at] = c
			at++
			ctx = uint64(after[int(kind)<<8|int(c)])
			kind = kinds[c]
			continue
		}
		switch {
		case l == 0:
			return false
		case sym >= symPhrase:
			phrase := m.phrases[sym-symPhrase]
			if len(phrase) > end-at {
				return false
			}
			at += copy(out[at:], phrase)
		case sym == symEscape:
			out[at] = byte(acc)
			acc >>= 8
			have -= 8
			at++
		default:
			slot := sym - symCopy
			fold := slot >= slots
			if fold {
				slot -= slots
			}
			x := lenExtra[slot]
			n := lenBase[slot] + int(acc&(1<<x-1))
			acc >>= x & 63
			have -= int(x)
			d := m.distTable[acc&(1<<maxBits-1)]
			l := int(d & 15)
			if l == 0 {
				return false
			}
			acc >>= l & 63
			base, x := distBase(int(d >> 4))
			base += int(acc & (1<<x - 1))
			acc >>= x & 63
			have -= l + int(x)
			if base > at || n > end-at {
				return false
			}
			from := out[at-base:]
			switch to := out[at : at+n]; {
			case fold:
				for i := range to {
					to[i] = small[from[i]]
				}
			case base >= n:
				copy(to, from)
			default:
				for i := range to {
					to[i] = from[i]
				}
			}
			at += n
		}
		c := out[at-1]
		kind = 0
		if at > 1 {
			kind = kinds[out[at-2]]
		}
		ctx = uint64(after[int(kind)<<8|int(c)])
		kind = kinds[c]
	}
	// Require that all input was consumed and the padding bits are 0, so that the
	// encoding is unique.
	return len(in) == 0 && have >= 0 && have < 8 && acc == 0
}

// small maps ASCII letters to lower case and all other bytes to themselves.
var small = func() (t [256]byte) {
	for c := range t {
		t[c] = byte(c)
		if c >= 'A' && c <= 'Z' {
			t[c] += 'a' - 'A'
		}
	}
	return t
}()
