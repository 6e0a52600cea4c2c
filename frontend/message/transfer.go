package message

import (
	"errors"
	"io"
)

// ErrUnknownEncoding is returned for a transfer encoding that cannot be
// undone; IMAP answers NO [UNKNOWN-CTE] (RFC 3516 section 4.3).
var ErrUnknownEncoding = errors.New("unknown content transfer encoding")

// ErrBadEncoding is returned by a decoder at the end of content that breaks
// off in the middle of a group.
var ErrBadEncoding = errors.New("damaged transfer encoding")

// NewDecoder undoes the part's transfer encoding while reading from r, which
// gives the part's body. Multiparts and messages are not decoded: RFC 2045
// section 6.4 allows them no encoding.
func (p *Part) NewDecoder(r io.Reader) (io.Reader, error) {
	if p.Kind == Multipart {
		return r, nil
	}
	return NewDecoder(p.Encoding, r)
}

// NewDecoder decodes a content transfer encoding (RFC 2045 section 6). It skips
// characters outside the encoding, as section 6.8 requires.
func NewDecoder(encoding []byte, r io.Reader) (io.Reader, error) {
	switch {
	case isIdentityEncoding(encoding):
		return r, nil
	case equalFold(encoding, "base64"):
		return &decoder{r: r, codec: &base64Codec{}}, nil
	case equalFold(encoding, "quoted-printable"):
		return &decoder{r: r, codec: quotedCodec{}}, nil
	}
	return nil, ErrUnknownEncoding
}

// codec appends the decoded src to dst and returns how much of src it used. It may
// leave a remainder for a later call with more bytes or with eof.
type codec interface {
	decode(dst, src []byte, eof bool) (out []byte, used int, err error)
}

// decoder is a codec over a reader.
type decoder struct {
	r              io.Reader
	codec          codec
	in             [4096]byte
	inStart, inEnd int // in[inStart:inEnd] is not decoded yet
	out            []byte
	outStart       int // out[outStart:] is not read yet
	err            error
}

// Read implements io.Reader.
func (d *decoder) Read(p []byte) (int, error) {
	for d.outStart == len(d.out) {
		if d.err != nil && d.inStart == d.inEnd {
			return 0, d.err
		}
		if len(p) < 2*len(d.in) {
			d.out = d.decodeMore(d.out[:0])
			d.outStart = 0
			continue
		}
		// The result is sure to fit, so it needs no buffer.
		if n := len(d.decodeMore(p[:0])); n > 0 {
			return n, nil
		}
	}
	n := copy(p, d.out[d.outStart:])
	d.outStart += n
	return n, nil
}

// decodeMore reads more input and appends what can be decoded to dst. It leaves any error in d.err.
func (d *decoder) decodeMore(dst []byte) []byte {
	d.fill()
	if d.err != nil && d.err != io.EOF {
		d.inStart = d.inEnd // the rest of a group is of no use
	}
	dst, used, err := d.codec.decode(dst, d.in[d.inStart:d.inEnd], d.err == io.EOF)
	d.inStart += used
	if err != nil {
		d.inStart = d.inEnd
		d.err = err
	}
	return dst
}

// fill moves the unread bytes to the front and reads more. Repeated empty reads are an
// error.
func (d *decoder) fill() {
	d.inEnd = copy(d.in[:], d.in[d.inStart:d.inEnd])
	d.inStart = 0
	for tries := 0; d.err == nil && d.inEnd < len(d.in); tries++ {
		if tries == 100 {
			d.err = io.ErrNoProgress
			return
		}
		n, err := d.r.Read(d.in[d.inEnd:])
		d.inEnd += n
		d.err = err
		if n > 0 {
			return
		}
	}
}

var base64Values = func() (t [256]byte) {
	for i := range t {
		t[i] = 0xff
	}
	for i, c := range []byte("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/") {
		t[c] = byte(i)
	}
	return t
}()

type base64Codec struct {
	bits uint32
	n    int // characters in bits
}

func (c *base64Codec) decode(dst, src []byte, eof bool) ([]byte, int, error) {
	bits, n := c.bits, c.n
	for _, ch := range src {
		v := base64Values[ch]
		if v < 64 {
			bits = bits<<6 | uint32(v)
			n++
			if n == 4 {
				dst = append(dst, byte(bits>>16), byte(bits>>8), byte(bits))
				n = 0
			}
		} else if ch == '=' {
			// Padding ends a group, and content may go on after it: some
			// mailers join encoded pieces.
			dst = appendGroup(dst, bits, n)
			n = 0
		}
	}
	c.bits, c.n = bits, n
	if eof && n > 0 {
		dst = appendGroup(dst, bits, n)
		c.n = 0
		if n == 1 {
			return dst, len(src), ErrBadEncoding
		}
	}
	return dst, len(src), nil
}

// appendGroup appends the whole bytes of a group of n < 4 characters.
func appendGroup(dst []byte, bits uint32, n int) []byte {
	switch n {
	case 2:
		return append(dst, byte(bits>>4))
	case 3:
		return append(dst, byte(bits>>10), byte(bits>>2))
	}
	return dst
}

type quotedCodec struct{}

func (quotedCodec) decode(dst, src []byte, eof bool) ([]byte, int, error) {
	rest := src
	for len(rest) > 0 {
		var used int
		switch rest[0] {
		case '=':
			dst, used = decodeEqualSign(dst, rest, eof)
		case ' ', '\t':
			dst, used = decodeBlanks(dst, rest, eof)
		default:
			used = countPlainBytes(rest)
			dst = append(dst, rest[:used]...)
		}
		if used == 0 {
			break // more input must decide
		}
		rest = rest[used:]
	}
	return dst, len(src) - len(rest), nil
}

// countPlainBytes returns how many bytes at the start of src stand for themselves, given that the
// first does. It stops at "=", and at white space unless a word follows.
func countPlainBytes(src []byte) int {
	for i := 1; i < len(src)-1; i++ {
		// A test for each single space would be slow, because a processor cannot predict it.
		if src[i] == '=' || max(src[i], src[i+1]) <= ' ' && (src[i] == ' ' || src[i] == '\t') {
			return i
		}
	}
	return max(1, len(src)-1)
}

// maxBlankRun is the length of a run of white space, longer than a legal line, from which the
// decoder no longer waits to see what follows.
const maxBlankRun = 1000

// lookPastBlanks returns the offset behind the first byte of src and the white space after it.
// mayWait is set if fewer than two bytes follow there, and a later call may see more.
func lookPastBlanks(src []byte, eof bool) (end int, mayWait bool) {
	end = 1
	for end < len(src) && (src[end] == ' ' || src[end] == '\t') {
		end++
	}
	return end, len(src)-end < 2 && !eof && end < maxBlankRun
}

// decodeBlanks decodes the white space at the start of src. used is 0 if it needs more input.
func decodeBlanks(dst, src []byte, eof bool) (out []byte, used int) {
	end, mayWait := lookPastBlanks(src, eof)
	next := src[end:]
	if mayWait && (len(next) == 0 || next[0] == '\r') {
		return dst, 0
	}
	if startsWithLineEnd(next) || (len(next) == 0 && eof) {
		// RFC 2045 section 6.7 rule 3: white space at the end of a line was added on the way.
		return dst, end
	}
	return append(dst, src[:end]...), end
}

// decodeEqualSign decodes the encoded byte or the soft line break at the start of src. used is 0
// if it needs more input.
func decodeEqualSign(dst, src []byte, eof bool) (out []byte, used int) {
	if len(src) >= 3 && unhex(src[1]) < 16 && unhex(src[2]) < 16 {
		return append(dst, unhex(src[1])<<4|unhex(src[2])), 3
	}
	end, mayWait := lookPastBlanks(src, eof)
	next := src[end:]
	switch {
	case mayWait:
		return dst, 0
	case len(next) == 0:
		return dst, end // a soft line break that lost its line end
	case next[0] == '\n':
		return dst, end + 1
	case startsWithLineEnd(next):
		return dst, end + len("\r\n")
	}
	return append(dst, '='), 1 // not an encoding: shown as it stands
}

// startsWithLineEnd reports whether b begins with LF or CRLF.
func startsWithLineEnd(b []byte) bool {
	if len(b) > 0 && b[0] == '\n' {
		return true
	}
	return len(b) > 1 && b[0] == '\r' && b[1] == '\n'
}

// unhex returns the value of a hexadecimal digit, or 0xff for any other byte.
func unhex(c byte) byte {
	switch {
	case '0' <= c && c <= '9':
		return c - '0'
	case 'A' <= c && c <= 'F':
		return c - 'A' + 10
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10
	}
	return 0xff
}
