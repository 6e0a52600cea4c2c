package deflate

import (
	"errors"
	"fmt"
	"sync"

	"github.com/klauspost/compress/flate"
)

// Chosen by measurement: a higher level or a longer history gains little.
const (
	level = 1
	// history is the number of sent bytes kept as the dictionary for the next
	// compressor.
	history = 4 << 10
	// hopeless is the size from which a piece that did not shrink gets a second attempt.
	hopeless = 1 << 10
)

// compressor holds the large state. A stream keeps one only while it has much to send.
type compressor struct {
	w *flate.Writer
	// codes uses Huffman coding only, because base64 contains no useful matches.
	codes *flate.Writer
	out   []byte
}

func (c *compressor) Write(p []byte) (int, error) {
	c.out = append(c.out, p...)
	return len(p), nil
}

// maxKept is the size of the largest output buffer that is reused.
const maxKept = 256 << 10

var compressors = sync.Pool{New: func() any {
	c := new(compressor)
	var errs [2]error
	c.w, errs[0] = flate.NewWriter(c, level)
	c.codes, errs[1] = flate.NewWriter(c, flate.HuffmanOnly)
	if err := errors.Join(errs[:]...); err != nil {
		panic(err) // the levels are constants
	}
	return c
}}

// Deflater compresses a stream in pieces that can each be decoded on arrival. The zero
// value is ready to use. It is not safe for concurrent use.
type Deflater struct {
	c    *compressor
	tail []byte // the last bytes sent, at most history
}

// Deflate returns p compressed, ended by a sync flush. The result is valid until the
// next call of any method.
func (d *Deflater) Deflate(p []byte) ([]byte, error) {
	if len(p) == 0 {
		return nil, nil
	}
	if d.c == nil {
		d.c = compressors.Get().(*compressor)
		d.c.w.ResetDict(d.c, d.tail)
	}
	if err := d.c.compressPiece(d.c.w, p); err != nil {
		return nil, err
	}
	if n := len(p); n >= hopeless && len(d.c.out) > n-n/16 {
		// Pieces end at byte boundaries, so another compressor can continue the stream.
		d.c.codes.Reset(d.c)
		if err := d.c.compressPiece(d.c.codes, p); err != nil {
			return nil, err
		}
	}
	d.addToHistory(p)
	return d.c.out, nil
}

// compressPiece compresses p into out.
func (c *compressor) compressPiece(w *flate.Writer, p []byte) error {
	c.out = c.out[:0]
	if _, err := w.Write(p); err != nil {
		return fmt.Errorf("compress: %w", err)
	}
	if err := w.Flush(); err != nil {
		return fmt.Errorf("compress: %w", err)
	}
	return nil
}

func (d *Deflater) addToHistory(p []byte) {
	if len(p) >= history {
		d.tail = append(d.tail[:0], p[len(p)-history:]...)
		return
	}
	if over := len(d.tail) + len(p) - history; over > 0 {
		d.tail = d.tail[:copy(d.tail, d.tail[over:])]
	}
	d.tail = append(d.tail, p...)
}

// Rest returns the compressor to the pool. The stream can continue at any time.
func (d *Deflater) Rest() {
	c := d.c
	if c == nil {
		return
	}
	d.c = nil
	c.w.ResetDict(c, nil) // it must not keep the tail
	if cap(c.out) > maxKept {
		c.out = nil
	}
	compressors.Put(c)
}
