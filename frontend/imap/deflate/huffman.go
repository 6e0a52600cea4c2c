package deflate

import (
	"math/bits"
	"sync"
)

// entry is what a code stands for:
//
//	bits 0-4    length of the code, or of its first part
//	bits 5-9    extra bits behind the code; index bits of the second table
//	bits 10-12  kind
//	bits 16-31  literal, base of a length or distance, or place of the second
//	            table
type entry uint32

const (
	kindLiteral entry = iota << 10
	kindBase
	kindEnd
	kindLink
	kindInvalid

	kindMask entry = 7 << 10
)

func (e entry) len() uint    { return uint(e & 31) }
func (e entry) extra() uint  { return uint(e>>5) & 31 }
func (e entry) kind() entry  { return e & kindMask }
func (e entry) value() int   { return int(e >> 16) }
func base(v, x uint16) entry { return entry(v)<<16 | entry(x)<<5 | kindBase }

const (
	maxCode = 15 // bits
	litRoot = 10 // index bits of the first table
	dstRoot = 8
	lenRoot = 7

	endOfBlock = 256
	maxLit     = 286
	maxDst     = 30
	maxMatch   = 258
	windowSize = 32 << 10
)

// litMeaning and dstMeaning map the symbols of RFC 1951 section 3.2.5, including the
// invalid ones.
var (
	litMeaning = func() (m [288]entry) {
		for i := range endOfBlock {
			m[i] = entry(i)<<16 | kindLiteral
		}
		m[endOfBlock] = kindEnd
		v := uint16(3)
		for i := range 28 {
			x := uint16(max(i/4-1, 0))
			m[257+i] = base(v, x)
			v += 1 << x
		}
		m[285] = base(maxMatch, 0)
		m[286], m[287] = kindInvalid, kindInvalid
		return m
	}()
	dstMeaning = func() (m [32]entry) {
		v := uint16(1)
		for i := range maxDst {
			x := uint16(max(i/2-1, 0))
			m[i] = base(v, x)
			v += 1 << x
		}
		m[30], m[31] = kindInvalid, kindInvalid
		return m
	}()
	lenMeaning = func() (m [19]entry) {
		for i := range m {
			m[i] = entry(i)<<16 | kindLiteral
		}
		return m
	}()
)

// tables holds the decoding tables of a block with dynamic codes.
type tables struct {
	lit, dst []entry
	lens     [maxLit + maxDst]uint8
}

var tablePool = sync.Pool{New: func() any {
	return &tables{lit: make([]entry, 0, 1<<litRoot+512), dst: make([]entry, 0, 1<<dstRoot+256)}
}}

// fixed are the codes of RFC 1951 section 3.2.6.
var fixed = sync.OnceValue(func() *tables {
	t := new(tables)
	var lens [288]uint8
	for i := range lens {
		switch {
		case i < 144:
			lens[i] = 8
		case i < 256:
			lens[i] = 9
		case i < 280:
			lens[i] = 7
		default:
			lens[i] = 8
		}
	}
	t.lit, _ = buildTables(nil, lens[:], litMeaning[:], litRoot)
	for i := range 32 {
		lens[i] = 5
	}
	t.dst, _ = buildTables(nil, lens[:32], dstMeaning[:], dstRoot)
	return t
})

// buildTables makes the decoding tables for the given code lengths, reusing dst. It returns
// false unless the lengths form a complete prefix code, a single one-bit code or an
// empty code.
func buildTables(dst []entry, lens []uint8, meaning []entry, root uint) ([]entry, bool) {
	var count [maxCode + 1]int
	for _, n := range lens {
		count[n]++
	}
	longest := maxCode
	for longest > 0 && count[longest] == 0 {
		longest--
	}
	var next [maxCode + 2]uint // the next code of a length
	code := uint(0)
	for n := 1; n <= longest; n++ {
		next[n] = code
		code = (code + uint(count[n])) << 1
	}
	dst = appendEmptyTable(dst[:0], root)
	switch {
	case longest == 0:
		return dst, true
	case code == 2<<longest: // complete
	case longest == 1 && count[1] == 1:
	default:
		return dst, false
	}
	return fillTables(dst, lens, meaning, root, next, longest), true
}

// fillTables enters each symbol into the first table in dst, or into a second table that it
// appends. next holds the first code of each length, and longest is the greatest length.
func fillTables(dst []entry, lens []uint8, meaning []entry, root uint, next [maxCode + 2]uint, longest int) []entry {
	// The prefix of a code is its first root bits. Longer codes with one prefix share a second table.
	var longestByPrefix [1 << litRoot]uint8
	if uint(longest) > root {
		measurePrefixes(longestByPrefix[:], lens, root, next)
	}
	for symbol, n := range lens {
		if n == 0 {
			continue
		}
		length := uint(n)
		code := next[length]
		next[length]++
		e := meaning[symbol] | entry(length)
		if length <= root {
			enterCode(dst[:1<<root], code, length, e)
			continue
		}

		restBits := length - root
		prefix := code >> restBits
		rest := code & (1<<restBits - 1)
		indexBits := uint(longestByPrefix[prefix]) - root
		link := reverseBits(prefix, root)
		if dst[link].kind() != kindLink {
			dst[link] = entry(len(dst))<<16 | entry(indexBits)<<5 | kindLink | entry(root)
			dst = appendEmptyTable(dst, indexBits)
		}
		second := dst[dst[link].value():][:1<<indexBits]
		enterCode(second, rest, restBits, e)
	}
	return dst
}

// measurePrefixes records the length of the longest code for each prefix of root bits.
func measurePrefixes(longestByPrefix, lens []uint8, root uint, next [maxCode + 2]uint) {
	for _, n := range lens {
		if uint(n) <= root {
			continue
		}
		prefix := next[n] >> (uint(n) - root)
		next[n]++
		longestByPrefix[prefix] = max(longestByPrefix[prefix], n)
	}
}

// appendEmptyTable appends a table in which every code is invalid.
func appendEmptyTable(dst []entry, indexBits uint) []entry {
	for range 1 << indexBits {
		dst = append(dst, kindInvalid|1)
	}
	return dst
}

// enterCode stores e at each index of a table whose low bits are the code, since the input may go
// on with any bits.
func enterCode(table []entry, code, length uint, e entry) {
	for i := reverseBits(code, length); i < uint(len(table)); i += 1 << length {
		table[i] = e
	}
}

// reverseBits turns the first bit of a code into the lowest, as codes are packed.
func reverseBits(c, n uint) uint { return uint(bits.Reverse16(uint16(c)) >> (16 - n)) }
