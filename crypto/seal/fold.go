package seal

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"slices"
	"sync"
)

// Attachments are base64, and most encode incompressible data. Folding stores the
// decoded bytes: a 78-byte line becomes 57 bytes, compared with 59 if the base64 text
// were compressed. Compressible data shrinks further. A run is folded only if
// unfolding restores it exactly: its lines have equal length and end in CRLF, and the
// last may be shorter and padded.
//
// A folded chunk is a sequence of records (docs/formats/crypto.md):
//
//	gap u24 | quads u8 | size u24 | gap literal bytes | size decoded bytes
//
// The gap is the text before a run. A quad is a group of four letters, which encodes three bytes, and
// quads is their number in a line. A record with quads 0 is the last one.
const (
	foldHead    = 7 // bytes of the first three fields
	quadsOffset = 3
	sizeOffset  = 4

	// minWidth is the least number of letters in a line of a run.
	minWidth = 40
	// foldLeast is the minimum decoded size of a run that is worth a record.
	foldLeast = 512
	maxQuads  = 255
)

// textLen returns the encoded length of size bytes in lines of 4*quads letters.
func textLen(size, quads int) int {
	line := 3 * quads
	n := size / line * (4*quads + 2)
	if rest := size % line; rest > 0 {
		n += (rest+2)/3*4 + 2
	}
	return n
}

// resemblesBase64 reports whether b begins with a line of width bytes and a CR that is worth
// decoding. It looks at only two of its letters.
func resemblesBase64(b []byte, width int) bool {
	if width < minWidth || width > 4*maxQuads || width%4 != 0 {
		return false
	}
	return letters[b[0]] >= 0 && letters[b[width/2]] >= 0 && b[width] == '\r'
}

// foldBase64 appends the folded form of plain, of at most ChunkSize bytes, to dst. It
// reports false, and appends nothing, where there is no base64 to fold.
func foldBase64(dst, plain []byte) ([]byte, bool) {
	start := len(dst)
	gapStart := 0 // plain is in dst up to here
	pos := 0      // the line that is looked at
	for pos < len(plain) {
		newline := bytes.IndexByte(plain[pos:], '\n')
		if newline < 0 {
			break
		}
		lineLen := newline + 1
		width := lineLen - len("\r\n")
		if !resemblesBase64(plain[pos:], width) {
			pos += lineLen
			continue
		}
		if len(dst) == start {
			// Folding a run always saves more than the record's overhead.
			dst = slices.Grow(dst, len(plain)+2*foldHead+decodeSlack)
		}

		// Decode the run to its place in the record, behind the head and the gap. Those are written
		// only once the run is confirmed. Otherwise every line that merely resembles base64 would
		// cost a copy of the gap.
		gap := pos - gapStart
		headAt := len(dst)
		gapAt := headAt + foldHead
		runAt := gapAt + gap
		out, used := decodeRun(dst[:runAt], plain[pos:], width)
		size := len(out) - runAt
		if size < foldLeast {
			pos += max(used, lineLen)
			continue
		}
		dst = out
		copy(dst[gapAt:runAt], plain[gapStart:pos])
		put24(dst[headAt:], gap)
		dst[headAt+quadsOffset] = byte(width / 4)
		put24(dst[headAt+sizeOffset:], size)
		pos += used
		gapStart = pos
	}
	if len(dst) == start {
		return dst, false
	}

	// The last record has only a gap.
	dst = append(dst, 0, 0, 0, 0, 0, 0, 0)
	put24(dst[len(dst)-foldHead:], len(plain)-gapStart)
	return append(dst, plain[gapStart:]...), true
}

// unfoldBase64 appends the original n bytes to dst. It returns false if folded does not
// yield exactly n bytes.
func unfoldBase64(dst, folded []byte, n int) ([]byte, bool) {
	end := len(dst) + n
	dst = grow(dst, n+decodeSlack)
	for {
		if len(folded) < foldHead {
			return dst, false
		}
		gap := get24(folded)
		quads := int(folded[quadsOffset])
		size := get24(folded[sizeOffset:])
		folded = folded[foldHead:]
		if gap > len(folded) || gap > end-len(dst) {
			return dst, false
		}
		dst = append(dst, folded[:gap]...)
		folded = folded[gap:]
		if quads == 0 {
			return dst, size == 0 && len(folded) == 0 && len(dst) == end
		}
		if size > len(folded) || textLen(size, quads) > end-len(dst) {
			return dst, false
		}
		dst = encodeRun(dst, folded[:size], quads)
		folded = folded[size:]
	}
}

func put24(b []byte, n int) { b[0], b[1], b[2] = byte(n>>16), byte(n>>8), byte(n) }
func get24(b []byte) int    { return int(b[0])<<16 | int(b[1])<<8 | int(b[2]) }

// letters gives the value of a letter of base64, -1 for any other byte.
var letters = func() (t [256]int8) {
	for i := range t {
		t[i] = -1
	}
	for i, c := range []byte(alphabet) {
		t[c] = int8(i)
	}
	return t
}()

const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"

// quad maps a letter and its position in a group of four to its bits in the 24-bit
// result. Invalid bytes set a higher bit.
var quad = func() (t [4][256]uint32) {
	for place := range t {
		for c, v := range letters {
			t[place][c] = 1 << 31
			if v >= 0 {
				t[place][c] = uint32(v) << (18 - 6*place)
			}
		}
	}
	return t
}()

// pairs gives the two letters for twelve bits, the first in the low byte.
var pairs = func() (t [4096]uint16) {
	for i := range t {
		t[i] = uint16(alphabet[i>>6]) | uint16(alphabet[i&63])<<8
	}
	return t
}()

// decodeRun decodes the leading lines of src that have width letters, and one shorter line after
// them. It appends the bytes to dst, which must have enough capacity, and returns the number of
// source bytes used.
func decodeRun(dst, src []byte, width int) (out []byte, used int) {
	lineLen := width + len("\r\n")
	lineBytes := width / 4 * 3 // what a full line decodes to
	for len(src)-used >= lineLen && src[used+width] == '\r' && src[used+width+1] == '\n' {
		at := len(dst)
		if !decodeLine(dst[at:at+lineBytes+lineSlack], src[used:used+width]) {
			break
		}
		dst = dst[:at+lineBytes]
		used += lineLen
	}

	// The run may end with a shorter or padded line, of one or more quads and CRLF.
	rest := src[used:min(len(src), used+lineLen)]
	newline := bytes.IndexByte(rest, '\n')
	lastWidth := newline - 1
	if used == 0 || lastWidth < 4 || rest[lastWidth] != '\r' || lastWidth%4 != 0 {
		return dst, used
	}
	at := len(dst)
	buf := dst[at : at+lastWidth/4*3] // dst has no more capacity if the message ends here
	lastBytes, err := strict.Decode(buf, rest[:lastWidth])
	// A full line was tried above. The decoder skips line ends, so the bytes may encode to
	// fewer letters than the line has.
	isShorter := lastBytes > 0 && lastBytes < lineBytes
	encodesBack := (lastBytes+2)/3*4 == lastWidth
	if err != nil || !isShorter || !encodesBack {
		return dst, used
	}
	return dst[:at+lastBytes], used + newline + 1
}

// lineSlack is the room that decodeLine needs after its output, because it writes whole words.
const lineSlack = 8

var strict = base64.StdEncoding.Strict()

// decodeLine decodes letters, a multiple of four, without padding. dst has room
// for lineSlack bytes more than the result.
func decodeLine(dst, src []byte) bool {
	var bad uint32
	for len(src) >= 8 && len(dst) >= 8 {
		x := quad[0][src[0]] | quad[1][src[1]] | quad[2][src[2]] | quad[3][src[3]]
		y := quad[0][src[4]] | quad[1][src[5]] | quad[2][src[6]] | quad[3][src[7]]
		bad |= x | y
		binary.BigEndian.PutUint64(dst, uint64(x)<<40|uint64(y)<<16)
		src, dst = src[8:], dst[6:]
	}
	if len(src) >= 4 && len(dst) >= 4 {
		x := quad[0][src[0]] | quad[1][src[1]] | quad[2][src[2]] | quad[3][src[3]]
		bad |= x
		binary.BigEndian.PutUint32(dst, x<<8)
	}
	return bad>>31 == 0
}

// encodeRun appends bytes as lines of base64 to dst, which has room for them and eight
// bytes more.
func encodeRun(dst, src []byte, quads int) []byte {
	line := 3 * quads
	for len(src) > 0 {
		n := min(line, len(src))
		at := len(dst)
		letters := (n + 2) / 3 * 4
		dst = dst[:at+letters+2]
		encodeLine(dst[at:at+letters], src[:n], len(src) >= n+2)
		dst[at+letters], dst[at+letters+1] = '\r', '\n'
		src = src[n:]
	}
	return dst
}

// encodeLine encodes one line. If more is set, it may read two bytes past src.
func encodeLine(dst, src []byte, more bool) {
	if more {
		src = src[: len(src) : len(src)+2]
	}
	for len(src) >= 6 && cap(src) >= 8 && len(dst) >= 8 {
		v := binary.BigEndian.Uint64(src[:8])
		binary.LittleEndian.PutUint64(dst, uint64(pairs[v>>52])|uint64(pairs[v>>40&4095])<<16|
			uint64(pairs[v>>28&4095])<<32|uint64(pairs[v>>16&4095])<<48)
		src, dst = src[6:], dst[8:]
	}
	base64.StdEncoding.Encode(dst, src)
}

// foldBuffers holds buffers for folded chunks.
var foldBuffers = sync.Pool{New: func() any { return new([]byte) }}
