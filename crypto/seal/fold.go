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
// A record with quads 0 is the last one.
const (
	foldHead = 7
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

// resemblesBase64 reports whether b begins with a line of n bytes and a CR that is worth
// decoding. It looks at only two of its letters.
func resemblesBase64(b []byte, n int) bool {
	if n < 40 || n > 4*maxQuads || n%4 != 0 {
		return false
	}
	return letters[b[0]] >= 0 && letters[b[n/2]] >= 0 && b[n] == '\r'
}

// foldBase64 appends the folded form of plain, of at most ChunkSize bytes, to dst. It
// reports false, and appends nothing, where there is no base64 to fold.
func foldBase64(dst, plain []byte) ([]byte, bool) {
	start := len(dst)
	done, pos := 0, 0 // bytes written, bytes scanned
	for pos < len(plain) {
		end := bytes.IndexByte(plain[pos:], '\n')
		if end < 0 {
			break
		}
		n := end - 1 // letters of the line
		if !resemblesBase64(plain[pos:], n) {
			pos += end + 1
			continue
		}
		if len(dst) == start {
			// Folding a run always saves more than the record's overhead.
			dst = slices.Grow(dst, len(plain)+2*foldHead+decodeSlack)
		}
		head := len(dst)
		body := head + foldHead + pos - done
		// Copy the gap only once a run is confirmed. Otherwise every line that merely
		// resembles base64 would cost a copy.
		out, used := decodeRun(dst[:body], plain[pos:], n)
		size := len(out) - body
		if size < foldLeast {
			pos += max(used, end+1)
			continue
		}
		dst = out
		copy(dst[head+foldHead:body], plain[done:pos])
		put24(dst[head:], pos-done)
		dst[head+3] = byte(n / 4)
		put24(dst[head+4:], size)
		pos += used
		done = pos
	}
	if len(dst) == start {
		return dst, false
	}
	dst = append(dst, 0, 0, 0, 0, 0, 0, 0)
	put24(dst[len(dst)-foldHead:], len(plain)-done)
	return append(dst, plain[done:]...), true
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
		quads := int(folded[3])
		size := get24(folded[4:])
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

// decodeRun decodes the leading n-letter lines of src, and one shorter line after
// them, and appends the bytes to dst, which must have enough capacity. It returns the
// number of source bytes used.
func decodeRun(dst, src []byte, n int) (out []byte, used int) {
	for len(src)-used >= n+2 && src[used+n] == '\r' && src[used+n+1] == '\n' {
		at := len(dst)
		if !decodeLine(dst[at:at+n/4*3+8], src[used:used+n]) {
			break
		}
		dst = dst[:at+n/4*3]
		used += n + 2
	}
	rest := src[used:min(len(src), used+n+2)]
	end := bytes.IndexByte(rest, '\n')
	if used == 0 || end < 5 || rest[end-1] != '\r' || end%4 != 1 {
		return dst, used
	}
	at := len(dst)
	buf := dst[at : at+end/4*3] // dst has no more capacity if the message ends here
	k, err := strict.Decode(buf, rest[:end-1])
	// The decoder skips line ends, and the case of a full line was already tried.
	if err != nil || k == 0 || k >= n/4*3 || (k+2)/3*4 != end-1 {
		return dst, used
	}
	return dst[:at+k], used + end + 1
}

var strict = base64.StdEncoding.Strict()

// decodeLine decodes letters, a multiple of four, without padding. dst has room
// for eight bytes more than that.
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
