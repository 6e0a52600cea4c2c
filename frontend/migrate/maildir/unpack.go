package maildir

import (
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"

	"altmail.se/altmail/frontend/migrate"
)

const lz4Magic = "Dovecot-LZ4\r\x2a\x9b\xc5"

var errPacked = errors.New("the compressed file is damaged or cut off")

// decompress undoes Dovecot's compression. It returns migrate.ErrTooLong as soon as the
// text exceeds limit.
func decompress(raw []byte, limit int) (text []byte, packed bool, err error) {
	has := func(magic string) bool { return bytes.HasPrefix(raw, []byte(magic)) }
	switch {
	case has("CRYPTED\x03\x07"):
		return nil, true, errors.New("the file is encrypted with Dovecot's mail_crypt; import this account over IMAP")
	case has("\xfd7zXZ\x00"), has("\x04\x22\x4d\x18"):
		return nil, true, errors.New("the file is compressed with xz or the lz4 program; unpack it, " +
			"or import this account over IMAP")
	case has(lz4Magic):
		text, err = unpackLZ4(raw[len(lz4Magic):], limit)
	case has("\x1f\x8b"):
		text, err = unpackGzip(raw, limit)
	case has("BZh") && len(raw) > 4 && bytes.HasPrefix(raw[4:], []byte("1AY&SY")):
		text, err = readUnpacked(bzip2.NewReader(bytes.NewReader(raw)), limit)
	case has("\x28\xb5\x2f\xfd"):
		text, err = unpackZstd(raw, limit)
	default:
		return raw, false, nil
	}
	return text, true, err
}

func unpackGzip(raw []byte, limit int) ([]byte, error) {
	r, err := gzip.NewReader(bytes.NewReader(raw))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errPacked, err)
	}
	return readUnpacked(r, limit)
}

func unpackZstd(raw []byte, limit int) ([]byte, error) {
	r, err := zstd.NewReader(bytes.NewReader(raw),
		zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(migrate.MaxMessage+1))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errPacked, err)
	}
	defer r.Close()
	return readUnpacked(r, limit)
}

// readUnpacked reads the output of a decompressor, which must not exceed limit.
func readUnpacked(r io.Reader, limit int) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errPacked, err)
	}
	if len(text) > limit {
		return nil, migrate.ErrTooLong
	}
	return text, nil
}

// unpackLZ4 reads Dovecot's container: the largest chunk size, then LZ4 blocks that
// each follow their length. Both numbers have four bytes, big-endian.
func unpackLZ4(b []byte, limit int) (out []byte, err error) {
	if len(b) < 4 {
		return nil, errPacked
	}
	for b = b[4:]; len(b) > 0; {
		if len(b) < 4 || int64(binary.BigEndian.Uint32(b)) > int64(len(b)-4) {
			return nil, errPacked
		}
		end := 4 + int(binary.BigEndian.Uint32(b))
		out, err = appendLZ4Block(out, b[4:end], limit)
		if err != nil {
			return nil, err
		}
		b = b[end:]
	}
	return out, nil
}

// appendLZ4Block decodes a block, which is a series of sequences. Each has a token with two
// lengths, literal bytes, and a match that repeats earlier output of the block. The last
// sequence has no match.
func appendLZ4Block(out, block []byte, limit int) ([]byte, error) {
	const (
		distanceSize = 2 // bytes that say how far back a match begins
		minMatch     = 4 // is added to the stored length of a match
	)
	start := len(out)
	for len(block) > 0 {
		token := block[0]
		literals, rest := cutLZ4Length(token>>4, block[1:], limit)
		if len(out)+literals > limit {
			return nil, migrate.ErrTooLong
		}
		if literals == len(rest) { // the last sequence
			return append(out, rest...), nil
		}
		if literals+distanceSize > len(rest) {
			return nil, errPacked
		}
		out = append(out, rest[:literals]...)
		rest = rest[literals:]

		distance := int(binary.LittleEndian.Uint16(rest))
		if distance == 0 || distance > len(out)-start {
			return nil, errPacked
		}
		length, rest := cutLZ4Length(token&0x0f, rest[distanceSize:], limit)
		length += minMatch
		if len(out)+length > limit {
			return nil, migrate.ErrTooLong
		}
		out = appendMatch(out, distance, length)
		block = rest
	}
	return nil, errPacked
}

// cutLZ4Length reads a length that begins in one half of a token. If that half is 15, the next
// bytes of b are added, up to the first that is not 255. It stops early above limit.
func cutLZ4Length(half byte, b []byte, limit int) (length int, rest []byte) {
	length = int(half)
	more := half == 15
	for more && len(b) > 0 && length <= limit {
		length += int(b[0])
		more = b[0] == 255
		b = b[1:]
	}
	return length, b
}

// appendMatch repeats length bytes that begin distance bytes before the end of out. A match may
// overlap its own output, so it is copied in steps.
func appendMatch(out []byte, distance, length int) []byte {
	from := len(out) - distance
	for length > 0 {
		n := min(length, len(out)-from)
		out = append(out, out[from:from+n]...)
		length -= n
	}
	return out
}
