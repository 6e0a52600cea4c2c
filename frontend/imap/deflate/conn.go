package deflate

import (
	"io"
	"net"
	"sync"
)

const (
	// idleBuffer is the input buffer size of an idle connection. A typical command fits.
	idleBuffer = 256
	readBuffer = 8 << 10
)

var buffers = sync.Pool{New: func() any { return new([readBuffer]byte) }}

// Conn adds compression to a connection. The peer can decode each Write as soon as it
// arrives, and Read returns all data that can be decoded. Read errors of the
// underlying connection, including timeouts, leave it usable. One goroutine may read
// while another writes.
//
// While a Read waits, a Conn holds only the last 32 KiB received (required by RFC
// 1951), the last 4 KiB sent and a small buffer. Read returns a *CorruptError for a
// corrupt stream and io.EOF after the peer's stream ends.
type Conn struct {
	net.Conn // the underlying connection

	in     Inflater
	small  [idleBuffer]byte
	pooled *[readBuffer]byte
	src    []byte // received and not decoded yet
	full   bool   // the last read filled its buffer
	more   bool   // more output may be available without new input

	mu      sync.Mutex
	out     Deflater
	waiting bool // a Read is waiting for the peer
	werr    error
}

// NewConn compresses over conn from the next byte on, in both directions.
func NewConn(conn net.Conn) *Conn { return &Conn{Conn: conn} }

// Read implements net.Conn.
func (c *Conn) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	for {
		if c.more || len(c.src) > 0 {
			n, m, err := c.in.Inflate(p, c.src)
			c.src = c.src[m:]
			// If p is not full, it holds all available output. The next call returns any
			// error.
			c.more = n == len(p) || err != nil
			if n > 0 {
				return n, nil
			}
			if err != nil {
				return 0, err
			}
		}
		if err := c.receive(); err != nil {
			return 0, err
		}
	}
}

// receive waits for bytes.
func (c *Conn) receive() error {
	buf := c.small[:]
	switch {
	case c.full:
		// There is more than a command.
		if c.pooled == nil {
			c.pooled = buffers.Get().(*[readBuffer]byte)
		}
		buf = c.pooled[:]
	case c.pooled != nil:
		buffers.Put(c.pooled)
		c.pooled = nil
	}
	c.releaseCompressor(true)
	n, err := c.Conn.Read(buf)
	c.releaseCompressor(false)
	c.src, c.full = buf[:n], n == len(buf)
	if n > 0 {
		return nil
	}
	if err != nil {
		return err
	}
	return io.ErrNoProgress
}

// releaseCompressor releases the compressor while the connection waits for the peer.
func (c *Conn) releaseCompressor(waiting bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting = waiting
	if waiting {
		c.out.Rest()
	}
}

// writeCompressed compresses p and sends the result. mu is held.
func (c *Conn) writeCompressed(p []byte) error {
	b, err := c.out.Deflate(p)
	if err != nil || len(b) == 0 {
		return err
	}
	_, err = c.Conn.Write(b)
	return err
}

// Write implements net.Conn. An error leaves the stream incomplete, so all later
// writes fail too.
func (c *Conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.werr != nil {
		return 0, c.werr
	}
	err := c.writeCompressed(p)
	if c.waiting {
		c.out.Rest()
	}
	if err != nil {
		c.werr = err
		return 0, err
	}
	return len(p), nil
}
