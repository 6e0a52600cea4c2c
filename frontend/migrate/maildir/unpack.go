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

// appendLZ4Block decodes sequences of a token, literal bytes, and a match that
// repeats earlier output. The last sequence has no match.
func appendLZ4Block(out, b []byte, limit int) ([]byte, error) {
	length := func(nibble byte) int {
		n := int(nibble)
		more := n == 15
		for more && len(b) > 0 && n <= limit {
			n += int(b[0])
			more = b[0] == 255
			b = b[1:]
		}
		return n
	}
	for start := len(out); len(b) > 0; {
		token := b[0]
		b = b[1:]
		n := length(token >> 4)
		if len(out)+n > limit {
			return nil, migrate.ErrTooLong
		}
		if n == len(b) {
			return append(out, b...), nil
		}
		if n+2 > len(b) {
			break
		}
		out = append(out, b[:n]...)
		from := len(out) - int(binary.LittleEndian.Uint16(b[n:]))
		b = b[n+2:]
		if from < start || from == len(out) {
			break
		}
		end := len(out) + length(token&15) + 4
		if end > limit {
			return nil, migrate.ErrTooLong
		}
		for len(out) < end { // a match may overlap its own output
			out = append(out, out[from:min(len(out), from+end-len(out))]...)
		}
	}
	return nil, errPacked
}
