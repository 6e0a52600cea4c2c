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
	b := &cursor{src: src, dst: dst}
	more := true
	for more && z.err == nil {
		more, z.err = z.runStep(b)
	}
	z.win.add(dst[:b.written])
	if z.err != nil {
		z.release()
	}
	return b.written, b.read, z.err
}

// cursor is the position of one call of Inflate in its input and its output.
type cursor struct {
	src     []byte
	read    int // bytes of src
	dst     []byte
	written int // bytes of dst
}

func (b *cursor) isFull() bool { return b.written == len(b.dst) }

// putByte writes one byte of output. The caller has checked that it fits.
func (b *cursor) putByte(c byte) {
	b.dst[b.written] = c
	b.written++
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
func (z *Inflater) needBits(b *cursor, bits uint) bool {
	for z.nbits < bits {
		if b.read == len(b.src) {
			return false
		}
		z.bitBuffer |= uint64(b.src[b.read]) << z.nbits
		z.nbits += 8
		b.read++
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

// runStep decodes the next element of the stream. Like each step, it returns false if it needs
// more input or more space for output. The step is then run again in the next call of Inflate.
func (z *Inflater) runStep(b *cursor) (more bool, err error) {
	switch z.step {
	case stepHeader:
		return z.readBlockHeader(b)
	case stepStoredLen:
		return z.readStoredLength(b)
	case stepStored:
		return z.copyStored(b), nil
	case stepTable:
		return z.readCodeCounts(b)
	case stepCodeLens:
		return z.readLengthCode(b)
	case stepLens:
		return z.readCodeLengths(b)
	case stepSymbols:
		if canDecodeFast(len(b.src)-b.read, len(b.dst)-b.written) {
			return true, z.decodeFast(b)
		}
		return z.decodeSymbol(b)
	default:
		return z.continueMatch(b), nil
	}
}

// readBlockHeader reads the three bits that begin a block, and chooses the next step. After the
// final block it returns io.EOF.
func (z *Inflater) readBlockHeader(b *cursor) (more bool, err error) {
	if z.final {
		return false, io.EOF
	}
	if !z.needBits(b, 3) {
		return false, nil
	}
	z.final = z.takeBits(1) == 1
	switch z.takeBits(2) {
	case 0:
		z.takeBits(z.nbits % 8) // a stored block begins at a byte boundary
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
		return false, corruptError("no such block type")
	}
	return true, nil
}

// readStoredLength reads the length of a stored block and its complement (RFC 1951 section 3.2.4).
func (z *Inflater) readStoredLength(b *cursor) (more bool, err error) {
	if !z.needBits(b, 32) {
		return false, nil
	}
	z.left = z.takeBits(16)
	if z.takeBits(16) != z.left^0xffff {
		return false, corruptError("length of a stored block")
	}
	z.step = stepStored
	return true, nil
}

// copyStored copies the bytes of a stored block, first those that are already in the bit buffer.
func (z *Inflater) copyStored(b *cursor) (more bool) {
	for z.left > 0 && z.nbits > 0 && !b.isFull() {
		b.putByte(byte(z.takeBits(8)))
		z.left--
	}
	if z.nbits == 0 {
		end := min(len(b.src), b.read+z.left)
		copied := copy(b.dst[b.written:], b.src[b.read:end])
		b.written += copied
		b.read += copied
		z.left -= copied
	}
	if z.left > 0 {
		return false
	}
	z.step = stepHeader
	return true
}

// readCodeCounts reads HLIT, HDIST and HCLEN, which begin a block with dynamic codes (RFC 1951
// section 3.2.7).
func (z *Inflater) readCodeCounts(b *cursor) (more bool, err error) {
	if !z.needBits(b, 14) {
		return false, nil
	}
	z.nlit = z.takeBits(5) + 257
	z.ndst = z.takeBits(5) + 1
	z.nlen = z.takeBits(4) + 4
	if z.nlit > maxLit || z.ndst > maxDst {
		return false, corruptError("too many codes")
	}
	clear(z.clens[:])
	z.at = 0
	z.step = stepCodeLens
	return true, nil
}

// readLengthCode reads the code in which a block gives the lengths of its other codes.
func (z *Inflater) readLengthCode(b *cursor) (more bool, err error) {
	for z.at < z.nlen {
		if !z.needBits(b, 3) {
			return false, nil
		}
		z.clens[clenOrder[z.at]] = uint8(z.takeBits(3))
		z.at++
	}
	// The code-length table temporarily uses the memory of the literal table.
	var ok bool
	z.own.lit, ok = buildTables(z.own.lit, z.clens[:], lenMeaning[:], lenRoot)
	if !ok {
		return false, corruptError("code of the code lengths")
	}
	z.at = 0
	z.step = stepLens
	return true, nil
}

// readCodeLengths reads the code lengths of a block, and builds its tables.
func (z *Inflater) readCodeLengths(b *cursor) (more bool, err error) {
	for z.at < z.nlit+z.ndst {
		more, err := z.readLengthSymbol(b)
		if err != nil || !more {
			return false, err
		}
	}
	if err := z.buildCodeTables(); err != nil {
		return false, err
	}
	z.step = stepSymbols
	return true, nil
}

// The symbols of the code-length code below repeatPrevious are lengths. The others repeat a length
// (RFC 1951 section 3.2.7).
const (
	repeatPrevious = 16 // 3 to 6 times
	repeatZero     = 17 // 3 to 10 times
	repeatZeroLong = 18 // 11 to 138 times
)

// readLengthSymbol reads one code length, or one run of equal lengths. If the symbol is incomplete,
// it consumes nothing and returns false.
func (z *Inflater) readLengthSymbol(b *cursor) (more bool, err error) {
	e, ok := z.peekCode(b, z.own.lit, lenRoot, 0)
	if !ok {
		return false, nil
	}
	if e.kind() == kindInvalid {
		return false, corruptError("a code length without a meaning")
	}

	var length uint8
	var extraBits uint
	times := 1
	switch e.value() {
	case repeatPrevious:
		if z.at == 0 {
			return false, corruptError("nothing to repeat")
		}
		length = z.own.lens[z.at-1]
		times, extraBits = 3, 2
	case repeatZero:
		times, extraBits = 3, 3
	case repeatZeroLong:
		times, extraBits = 11, 7
	default:
		length = uint8(e.value())
	}
	if !z.needBits(b, e.len()+extraBits) {
		return false, nil
	}
	z.takeBits(e.len())
	times += z.takeBits(extraBits)

	if z.at+times > z.nlit+z.ndst {
		return false, corruptError("too many code lengths")
	}
	for range times {
		z.own.lens[z.at] = length
		z.at++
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
func (z *Inflater) peekCode(b *cursor, t []entry, root, behind uint) (entry, bool) {
	for {
		if behind <= z.nbits {
			if e := lookUpCode(t, root, z.bitBuffer>>behind); behind+e.len() <= z.nbits {
				return e, true
			}
		}
		if !z.needBits(b, z.nbits+1) {
			return 0, false
		}
	}
}

// decodeSymbol decodes one symbol, including the distance of a match. If the symbol is
// incomplete or dst is full, it consumes nothing and returns false.
func (z *Inflater) decodeSymbol(b *cursor) (more bool, err error) {
	e, ok := z.peekCode(b, z.lit, litRoot, 0)
	if !ok {
		return false, nil
	}
	switch e.kind() {
	case kindLiteral:
		if b.isFull() {
			return false, nil
		}
		z.takeBits(e.len())
		b.putByte(byte(e.value()))
		return true, nil
	case kindEnd:
		z.takeBits(e.len())
		z.endBlock()
		return true, nil
	case kindInvalid:
		return false, corruptError("a symbol without a meaning")
	}
	return z.decodeMatch(b, e)
}

// decodeMatch decodes a match, whose length code is the next in the input. If the match is
// incomplete, it consumes nothing and returns false.
func (z *Inflater) decodeMatch(b *cursor, length entry) (more bool, err error) {
	lengthBits := length.len() + length.extra()
	distance, ok := z.peekCode(b, z.dst, dstRoot, lengthBits)
	if !ok {
		return false, nil
	}
	if distance.kind() == kindInvalid {
		return false, corruptError("a distance without a meaning")
	}
	if !z.needBits(b, lengthBits+distance.len()+distance.extra()) {
		return false, nil
	}
	z.takeBits(length.len())
	z.left = length.value() + z.takeBits(length.extra())
	z.takeBits(distance.len())
	z.dist = distance.value() + z.takeBits(distance.extra())
	if z.dist > b.written+z.win.n {
		return false, corruptError("a distance before the beginning")
	}
	z.step = stepMatch
	return true, nil
}

// continueMatch copies as much of the current match as fits.
func (z *Inflater) continueMatch(b *cursor) (more bool) {
	if b.isFull() {
		return false
	}
	length := min(z.left, len(b.dst)-b.written)
	z.copyMatch(b.dst, b.written, z.dist, length)
	b.written += length
	z.left -= length
	if z.left == 0 {
		z.step = stepSymbols
	}
	return true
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

// canDecodeFast reports whether any symbol is complete in so many bytes of input, and fits into so
// many bytes of output.
func canDecodeFast(input, space int) bool { return input >= 8 && space > maxMatch }

// decodeFast decodes symbols as decodeSymbol does, but only while canDecodeFast holds, so it needs
// no checks within a symbol.
func (z *Inflater) decodeFast(b *cursor) error {
	defer z.dropUncountedBits()
	for canDecodeFast(len(b.src)-b.read, len(b.dst)-b.written) {
		z.fillBitBuffer(b)
		e := z.takeCode(z.lit, litRoot)
		switch e.kind() {
		case kindLiteral:
			b.putByte(byte(e.value()))
			continue
		case kindEnd:
			z.endBlock()
			return nil
		case kindInvalid:
			return corruptError("a symbol without a meaning")
		}

		length := e.value() + z.takeBits(e.extra())
		d := z.takeCode(z.dst, dstRoot)
		if d.kind() == kindInvalid {
			return corruptError("a distance without a meaning")
		}
		distance := d.value() + z.takeBits(d.extra())
		if distance > b.written+z.win.n {
			return corruptError("a distance before the beginning")
		}
		z.copyMatch(b.dst, b.written, distance, length)
		b.written += length
	}
	return nil
}

// fillBitBuffer loads eight bytes of input at once, and counts those that fit whole. The buffer
// then has at least 56 bits; the longest symbol, a match with its distance, has 48.
func (z *Inflater) fillBitBuffer(b *cursor) {
	z.bitBuffer |= binary.LittleEndian.Uint64(b.src[b.read:]) << z.nbits
	wholeBytes := (63 - z.nbits) / 8
	b.read += int(wholeBytes)
	z.nbits += 8 * wholeBytes
}

// dropUncountedBits clears the bits that fillBitBuffer has loaded but not counted.
func (z *Inflater) dropUncountedBits() {
	z.bitBuffer &= 1<<z.nbits - 1
}

// takeCode consumes the next code, which must be complete in the bit buffer.
func (z *Inflater) takeCode(t []entry, root uint) entry {
	e := lookUpCode(t, root, z.bitBuffer)
	z.bitBuffer >>= e.len()
	z.nbits -= e.len()
	return e
}
