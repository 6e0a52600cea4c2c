package imapwire

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
)

// buffers are taken while there is something to read and given back when the
// connection is idle.
var buffers = sync.Pool{New: func() any { return new([readBuffer]byte) }}

const (
	readBuffer = 8 << 10
	// idleBuffer is the input buffer size of an idle connection. A typical command fits.
	idleBuffer = 128
)

// Reader reads framed commands from a connection.
type Reader struct {
	conn net.Conn
	// read reads from conn for everything but Watch.
	read func(p []byte) (int, error)

	small  [idleBuffer]byte
	pooled *[readBuffer]byte
	buf    []byte
	r, w   int
	err    error

	received int64

	watch chan struct{}
	begun bool // something of the current command was received
}

// NewReader returns a reader of conn. It calls read in place of conn.Read when it needs
// input: the place to flush and to set a deadline.
func NewReader(conn net.Conn, read func(p []byte) (int, error)) *Reader {
	rd := &Reader{conn: conn, read: read}
	rd.buf = rd.small[:]
	return rd
}

// Buffered reports whether the buffer holds unread input.
func (rd *Reader) Buffered() bool { return rd.r < rd.w }

// Len returns the number of unread bytes in the buffer.
func (rd *Reader) Len() int { return rd.w - rd.r }

// Received returns a running count of the bytes read from the connection.
func (rd *Reader) Received() int64 { return rd.received }

// Begun reports whether ReadFrame is in the middle of a command.
func (rd *Reader) Begun() bool { return rd.begun }

// Discard drops buffered input, as STARTTLS requires (RFC 9051 section 6.2.1), and
// switches to conn.
func (rd *Reader) Discard(conn net.Conn) {
	rd.r, rd.w = 0, 0
	rd.conn = conn
	rd.release()
}

func (rd *Reader) release() {
	if rd.r == rd.w && rd.pooled != nil {
		buffers.Put(rd.pooled)
		rd.pooled = nil
		rd.buf = rd.small[:]
		rd.r, rd.w = 0, 0
	}
}

// growBuffer makes space to read into.
func (rd *Reader) growBuffer() {
	if rd.r == rd.w {
		rd.r, rd.w = 0, 0
		return
	}
	if rd.w < len(rd.buf) {
		return
	}
	if rd.pooled == nil {
		rd.pooled = buffers.Get().(*[readBuffer]byte)
		rd.w = copy(rd.pooled[:], rd.buf[rd.r:rd.w])
		rd.r, rd.buf = 0, rd.pooled[:]
		return
	}
	rd.w = copy(rd.buf, rd.buf[rd.r:rd.w])
	rd.r = 0
}

func (rd *Reader) fill() error {
	if rd.err != nil {
		return rd.err
	}
	rd.growBuffer()
	n, err := rd.read(rd.buf[rd.w:])
	rd.w += n
	rd.received += int64(n)
	if n > 0 {
		return nil
	}
	if err != nil {
		return err
	}
	return io.ErrNoProgress
}

// ReadAhead fills the buffer from readArrived, until that returns no bytes.
func (rd *Reader) ReadAhead(readArrived func(p []byte) int) {
	rd.w = copy(rd.buf, rd.buf[rd.r:rd.w])
	rd.r = 0
	for rd.err == nil && rd.w < readBuffer {
		rd.growBuffer()
		n := readArrived(rd.buf[rd.w:])
		if n == 0 {
			return
		}
		rd.w += n
		rd.received += int64(n)
	}
}

// Watch reads ahead in the background to detect a closed connection or new input. The
// channel closes when data arrives or, if many is set, only on an error or a full
// buffer. Call Unwatch before using the reader again.
func (rd *Reader) Watch(many bool) <-chan struct{} {
	done := make(chan struct{})
	rd.watch = done
	if rd.err != nil {
		close(done)
		return done
	}
	rd.growBuffer()
	go func() {
		defer close(done)
		// The read decrypts and decompresses the client's bytes.
		rd.err = boundary.Run(boundary.IMAP, func() error { return rd.readInBackground(many) })
	}()
	return done
}

// readInBackground is the work of Watch.
func (rd *Reader) readInBackground(many bool) error {
	for rd.w < len(rd.buf) {
		n, err := rd.conn.Read(rd.buf[rd.w:])
		rd.w += n
		rd.received += int64(n)
		if err != nil {
			return err
		}
		if n > 0 && !many {
			return nil
		}
	}
	return nil
}

// Unwatch stops the background read and returns its connection error, if any.
func (rd *Reader) Unwatch() error {
	if rd.watch == nil {
		return rd.err
	}
	select {
	case <-rd.watch:
	default:
		// A read is interrupted by a deadline that has passed; the connection
		// stays usable, also under TLS.
		if err := rd.conn.SetReadDeadline(time.Unix(1, 0)); err != nil {
			rd.err = err
		}
		<-rd.watch
	}
	rd.watch = nil
	if errors.Is(rd.err, os.ErrDeadlineExceeded) {
		rd.err = nil
	}
	return rd.err
}

// Broken reports whether the background read ended with an error. It may be
// called once the channel of Watch is closed.
func (rd *Reader) Broken() bool { return rd.err != nil }

// appendLine appends one line, with its line end, to dst. If the line exceeds limit, whole
// is false and the caller must skip the rest with skipLine.
func (rd *Reader) appendLine(dst []byte, limit int) (_ []byte, whole bool, err error) {
	for {
		if rd.r == rd.w {
			if err := rd.fill(); err != nil {
				return dst, false, err
			}
		}
		b := rd.buf[rd.r:rd.w]
		i := bytes.IndexByte(b, '\n')
		n := i + 1
		if i < 0 {
			n = len(b)
		}
		if len(dst)+n > limit {
			return dst, false, nil
		}
		dst = append(dst, b[:n]...)
		rd.r += n
		rd.begun = true
		if i >= 0 {
			return dst, true, nil
		}
	}
}

// ReadLine reads a line that is not a command (DONE or a SASL response) and strips its
// line end. It refuses a line longer than limit.
func (rd *Reader) ReadLine(dst []byte, limit int) ([]byte, error) {
	start := len(dst)
	dst, whole, err := rd.appendLine(dst, start+limit)
	if err != nil {
		return dst, err
	}
	if !whole {
		return dst, ErrTooMuch
	}
	return trimEOL(dst), nil
}

// HasLine reports whether a whole line is there already.
func (rd *Reader) HasLine() bool {
	return bytes.IndexByte(rd.buf[rd.r:rd.w], '\n') >= 0
}

// tailLength is how many bytes are kept of a skipped line, to find the announcement of a literal.
const tailLength = 32

// skipLine discards the rest of a line and returns its last bytes, in which a literal
// would be announced.
func (rd *Reader) skipLine(tail []byte, drain *int64) ([]byte, error) {
	for {
		if rd.r == rd.w {
			if err := rd.fill(); err != nil {
				return nil, err
			}
		}
		b := rd.buf[rd.r:rd.w]
		i := bytes.IndexByte(b, '\n')
		if i >= 0 {
			b = b[:i+1]
		}
		rd.r += len(b)
		*drain -= int64(len(b))
		if *drain < 0 {
			return nil, ErrTooMuch
		}
		tail = append(tail, b...)
		if n := len(tail) - tailLength; n > 0 {
			tail = append(tail[:0], tail[n:]...)
		}
		if i >= 0 {
			return tail, nil
		}
	}
}

func (rd *Reader) skip(n int64, drain *int64) error {
	*drain -= n
	if *drain < 0 {
		return ErrTooMuch
	}
	for n > 0 {
		if rd.r == rd.w {
			if err := rd.fill(); err != nil {
				return err
			}
		}
		m := min(n, int64(rd.w-rd.r))
		rd.r += int(m)
		n -= m
	}
	return nil
}

// readFull fills p, bypassing the buffer where possible.
func (rd *Reader) readFull(p []byte) error {
	n := copy(p, rd.buf[rd.r:rd.w])
	rd.r += n
	for n < len(p) {
		if len(p)-n < len(rd.buf) {
			if err := rd.fill(); err != nil {
				return err
			}
			m := copy(p[n:], rd.buf[rd.r:rd.w])
			rd.r += m
			n += m
			continue
		}
		if rd.err != nil {
			return rd.err
		}
		// Bounded, so that the deadline measures progress.
		m, err := rd.read(p[n:min(len(p), n+64<<10)])
		n += m
		rd.received += int64(m)
		if m == 0 {
			if err != nil {
				return err
			}
			return io.ErrNoProgress
		}
	}
	return nil
}
