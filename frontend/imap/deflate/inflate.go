package deflate

import (
	"encoding/binary"
	"fmt"
	"io"
)

// CorruptError reports input that violates RFC 1951. Its text never quotes the input.
type CorruptError struct{ Reason string }

func (e *CorruptError) Error() string { return "corrupt DEFLATE stream: " + e.Reason }

// step identifies the next element of the stream.
type step uint8

const (
	stepHeader step = iota
	stepStoredLen
	stepStored
	stepTable
	stepCodeLens
	stepLens
	stepSymbols
	stepMatch
	stepEnd
)

// Inflater decodes a stream that arrives in arbitrary pieces. The zero value is ready
// to use. It holds up to 32 KiB of recent output, plus 8 KiB of tables while inside a
// block with dynamic codes. It is not safe for concurrent use.
type Inflater struct {
	bitBuffer uint64 // bits that are taken from the input and not used yet
	nbits     uint

	step  step
	final bool
	left  int // remaining bytes of a stored block or a match
	dist  int // of a match

	nlit, ndst, nlen int // of a block's codes
	at               int // which of their lengths is next
	clens            [19]uint8
	own              *tables // from the pool, nil between blocks
	lit, dst         []entry

	win window
	err error
}

// Inflate decodes from src into dst until src is used up or dst is full, and returns
// how much of each it used. It buffers an incomplete final symbol; all other output is
// in dst, if it fits. It returns io.EOF at the end of the stream and a *CorruptError
// for invalid input, along with the preceding output. All errors are permanent.
func (z *Inflater) Inflate(dst, src []byte) (n, m int, err error) {
	if z.err != nil {
		return 0, 0, z.err
	}
	n, m, z.err = z.inflate(dst, src)
	z.win.add(dst[:n])
	if z.err != nil {
		z.release()
	}
	return n, m, z.err
}

// release returns pooled memory.
func (z *Inflater) release() {
	if z.own != nil {
		tablePool.Put(z.own)
		z.own = nil
	}
	z.lit, z.dst = nil, nil
}

func corruptError(format string, args ...any) error {
	return &CorruptError{fmt.Sprintf(format, args...)}
}

// needBits reads input until the given number of bits is available, and reports success.
func (z *Inflater) needBits(bits uint, src []byte, m *int) bool {
	for z.nbits < bits {
		if *m == len(src) {
			return false
		}
		z.bitBuffer |= uint64(src[*m]) << z.nbits
		z.nbits += 8
		*m++
	}
	return true
}

func (z *Inflater) takeBits(bits uint) int {
	v := z.bitBuffer & (1<<bits - 1)
	z.bitBuffer >>= bits
	z.nbits -= bits
	return int(v)
}

// clenOrder is the order in which a block lists the lengths of its code-length code (RFC 1951
// section 3.2.7).
var clenOrder = [19]uint8{16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15}

// inflate runs the steps until it needs more input or more room. n counts the bytes written to
// dst, and m those read from src.
func (z *Inflater) inflate(dst, src []byte) (n, m int, err error) {
	for {
		switch z.step {
		case stepHeader:
			if z.final {
				z.step = stepEnd
				continue
			}
			if !z.needBits(3, src, &m) {
				return n, m, nil
			}
			if err := z.beginBlock(); err != nil {
				return n, m, err
			}
		case stepStoredLen:
			if !z.needBits(32, src, &m) {
				return n, m, nil
			}
			z.left = z.takeBits(16)
			if z.takeBits(16) != z.left^0xffff {
				return n, m, corruptError("length of a stored block")
			}
			z.step = stepStored
		case stepStored:
			for z.left > 0 && z.nbits > 0 && n < len(dst) {
				dst[n] = byte(z.takeBits(8))
				n++
				z.left--
			}
			if z.nbits == 0 {
				c := copy(dst[n:], src[m:min(len(src), m+z.left)])
				n += c
				m += c
				z.left -= c
			}
			if z.left > 0 {
				return n, m, nil
			}
			z.step = stepHeader
		case stepTable:
			if !z.needBits(14, src, &m) {
				return n, m, nil
			}
			if err := z.takeCodeCounts(); err != nil {
				return n, m, err
			}
		case stepCodeLens:
			for z.at < z.nlen {
				if !z.needBits(3, src, &m) {
					return n, m, nil
				}
				z.clens[clenOrder[z.at]] = uint8(z.takeBits(3))
				z.at++
			}
			// The code-length table temporarily uses the memory of the literal table.
			var ok bool
			z.own.lit, ok = buildTables(z.own.lit, z.clens[:], lenMeaning[:], lenRoot)
			if !ok {
				return n, m, corruptError("code of the code lengths")
			}
			z.at, z.step = 0, stepLens
		case stepLens:
			whole, err := z.readCodeLengths(src, &m)
			if err != nil || !whole {
				return n, m, err
			}
			if err := z.buildCodeTables(); err != nil {
				return n, m, err
			}
			z.step = stepSymbols
		case stepSymbols:
			if len(src)-m >= 8 && len(dst)-n > maxMatch {
				n, m, err = z.decodeFast(dst, src, n, m)
				if err != nil {
					return n, m, err
				}
				if z.step != stepSymbols {
					continue
				}
			}
			var more bool
			n, more, err = z.decodeSymbol(dst, n, src, &m)
			if err != nil || !more {
				return n, m, err
			}
		case stepMatch:
			if n == len(dst) {
				return n, m, nil
			}
			c := min(z.left, len(dst)-n)
			z.copyMatch(dst, n, z.dist, c)
			n += c
			z.left -= c
			if z.left == 0 {
				z.step = stepSymbols
			}
		case stepEnd:
			return n, m, io.EOF
		}
	}
}

// takeCodeCounts takes the 14 bits that begin a block with dynamic codes.
func (z *Inflater) takeCodeCounts() error {
	// These are HLIT, HDIST and HCLEN of RFC 1951 section 3.2.7.
	z.nlit = z.takeBits(5) + 257
	z.ndst = z.takeBits(5) + 1
	z.nlen = z.takeBits(4) + 4
	z.at = 0
	if z.nlit > maxLit || z.ndst > maxDst {
		return corruptError("too many codes")
	}
	clear(z.clens[:])
	z.step = stepCodeLens
	return nil
}

// beginBlock takes the three bits of a block header, and chooses the next step.
func (z *Inflater) beginBlock() error {
	z.final = z.takeBits(1) == 1
	switch z.takeBits(2) {
	case 0:
		z.takeBits(z.nbits & 7)
		z.step = stepStoredLen
	case 1:
		t := fixed()
		z.lit = t.lit
		z.dst = t.dst
		z.step = stepSymbols
	case 2:
		z.own = tablePool.Get().(*tables)
		z.step = stepTable
	default:
		return corruptError("no such block type")
	}
	return nil
}

// readCodeLengths reads the code lengths of a block.
func (z *Inflater) readCodeLengths(src []byte, m *int) (whole bool, err error) {
	all := z.nlit + z.ndst
	lens := &z.own.lens
	for z.at < all {
		e, ok := z.peekCode(z.own.lit, lenRoot, 0, src, m)
		if !ok {
			return false, nil
		}
		if e.kind() == kindInvalid {
			return false, corruptError("a code length without a meaning")
		}
		sym := e.value()
		if sym < 16 {
			z.takeBits(e.len())
			lens[z.at] = uint8(sym)
			z.at++
			continue
		}
		var extra uint
		var times int
		var what uint8
		switch sym {
		case 16:
			extra, times = 2, 3
		case 17:
			extra, times = 3, 3
		default:
			extra, times = 7, 11
		}
		if !z.needBits(e.len()+extra, src, m) {
			return false, nil
		}
		z.takeBits(e.len())
		times += z.takeBits(extra)
		if sym == 16 {
			if z.at == 0 {
				return false, corruptError("nothing to repeat")
			}
			what = lens[z.at-1]
		}
		if z.at+times > all {
			return false, corruptError("too many code lengths")
		}
		for range times {
			lens[z.at] = what
			z.at++
		}
	}
	return true, nil
}

// buildCodeTables builds the tables of a block from its code lengths.
func (z *Inflater) buildCodeTables() error {
	t := z.own
	if t.lens[endOfBlock] == 0 {
		return corruptError("a block without an end")
	}
	var ok bool
	t.lit, ok = buildTables(t.lit, t.lens[:z.nlit], litMeaning[:], litRoot)
	if !ok {
		return corruptError("code of the literals and lengths")
	}
	t.dst, ok = buildTables(t.dst, t.lens[z.nlit:z.nlit+z.ndst], dstMeaning[:], dstRoot)
	if !ok {
		return corruptError("code of the distances")
	}
	z.lit, z.dst = t.lit, t.dst
	return nil
}

// lookUpCode decodes the lowest bits. Missing bits count as zero, so the result is valid
// only if its length does not exceed the available bits.
func lookUpCode(t []entry, root uint, bitBuffer uint64) entry {
	e := t[bitBuffer&(1<<root-1)]
	if e.kind() == kindLink {
		e = t[uint64(e.value())+bitBuffer>>root&(1<<e.extra()-1)]
	}
	return e
}

// peekCode decodes the code at bit offset behind without consuming it. It returns false if
// the code is incomplete.
func (z *Inflater) peekCode(t []entry, root, behind uint, src []byte, m *int) (entry, bool) {
	for {
		if behind <= z.nbits {
			if e := lookUpCode(t, root, z.bitBuffer>>behind); behind+e.len() <= z.nbits {
				return e, true
			}
		}
		if !z.needBits(z.nbits+1, src, m) {
			return 0, false
		}
	}
}

// decodeSymbol decodes one symbol, including the distance of a match. If the symbol is
// incomplete or dst is full, it consumes nothing and returns false.
func (z *Inflater) decodeSymbol(dst []byte, n int, src []byte, m *int) (_ int, more bool, err error) {
	e, ok := z.peekCode(z.lit, litRoot, 0, src, m)
	if !ok {
		return n, false, nil
	}
	switch e.kind() {
	case kindLiteral:
		if n == len(dst) {
			return n, false, nil
		}
		z.takeBits(e.len())
		dst[n] = byte(e.value())
		return n + 1, true, nil
	case kindEnd:
		z.takeBits(e.len())
		z.endBlock()
		return n, true, nil
	case kindInvalid:
		return n, false, corruptError("a symbol without a meaning")
	}
	bits := e.len() + e.extra() // in all at most 48
	d, ok := z.peekCode(z.dst, dstRoot, bits, src, m)
	if !ok {
		return n, false, nil
	}
	if d.kind() == kindInvalid {
		return n, false, corruptError("a distance without a meaning")
	}
	if !z.needBits(bits+d.len()+d.extra(), src, m) {
		return n, false, nil
	}
	z.takeBits(e.len())
	z.left = e.value() + z.takeBits(e.extra())
	z.takeBits(d.len())
	z.dist = d.value() + z.takeBits(d.extra())
	if z.dist > n+z.win.n {
		return n, false, corruptError("a distance before the beginning")
	}
	z.step = stepMatch
	return n, true, nil
}

func (z *Inflater) endBlock() {
	z.release()
	z.step = stepHeader
}

// copyMatch copies output from dist bytes back. Source and destination may overlap.
func (z *Inflater) copyMatch(dst []byte, n, dist, length int) {
	if dist > n {
		c := z.win.copy(dst[n:n+length], dist-n)
		n, length = n+c, length-c
	}
	for length > 0 {
		c := copy(dst[n:n+length], dst[n-dist:n])
		n, length = n+c, length-c
	}
}

// decodeFast decodes symbols while there are eight bytes of input and space for the longest
// match, so it needs no such checks within a symbol.
func (z *Inflater) decodeFast(dst, src []byte, n, m int) (int, int, error) {
	bitBuffer, nbits := z.bitBuffer, z.nbits
	lit, dt := z.lit, z.dst
	var err error
	for len(src)-m >= 8 && len(dst)-n > maxMatch {
		bitBuffer |= binary.LittleEndian.Uint64(src[m:]) << nbits
		m += int(63-nbits) >> 3
		nbits |= 56
		e := lit[bitBuffer&(1<<litRoot-1)]
		// Three literals of the first table use at most 30 of the 56 bits. The next
		// iteration refills the bits for a following match.
		if e.kind() == kindLiteral {
			bitBuffer >>= e.len()
			nbits -= e.len()
			dst[n] = byte(e.value())
			n++
			e = lit[bitBuffer&(1<<litRoot-1)]
			if e.kind() == kindLiteral {
				bitBuffer >>= e.len()
				nbits -= e.len()
				dst[n] = byte(e.value())
				n++
				e = lit[bitBuffer&(1<<litRoot-1)]
				if e.kind() == kindLiteral {
					bitBuffer >>= e.len()
					nbits -= e.len()
					dst[n] = byte(e.value())
					n++
				}
				continue
			}
			if nbits < 48 {
				continue
			}
		}
		if e.kind() == kindLink {
			e = lit[uint64(e.value())+bitBuffer>>litRoot&(1<<e.extra()-1)]
		}
		if e.kind() != kindBase {
			bitBuffer >>= e.len()
			nbits -= e.len()
			if e.kind() == kindLiteral {
				dst[n] = byte(e.value())
				n++
				continue
			}
			if e.kind() == kindEnd {
				z.endBlock()
			} else {
				err = corruptError("a symbol without a meaning")
			}
			break
		}
		bitBuffer >>= e.len()
		length := e.value() + int(bitBuffer&(1<<e.extra()-1))
		bitBuffer >>= e.extra()
		d := lookUpCode(dt, dstRoot, bitBuffer)
		if d.kind() == kindInvalid {
			err = corruptError("a distance without a meaning")
			break
		}
		bitBuffer >>= d.len()
		dist := d.value() + int(bitBuffer&(1<<d.extra()-1))
		bitBuffer >>= d.extra()
		nbits -= e.len() + e.extra() + d.len() + d.extra()
		if dist > n {
			if dist > n+z.win.n {
				err = corruptError("a distance before the beginning")
				break
			}
			z.copyMatch(dst, n, dist, length)
		} else if dist >= length {
			copy(dst[n:n+length], dst[n-dist:])
		} else {
			z.copyMatch(dst, n, dist, length)
		}
		n += length
	}
	z.bitBuffer = bitBuffer & (1<<nbits - 1)
	z.nbits = nbits
	return n, m, err
}
