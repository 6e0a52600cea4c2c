package imap

import (
	"net"
	"sync"
)

// cork is the connection under TLS. TLS writes each record of up to 16 KiB separately;
// cork collects them between hold and release, so a large piece of output needs one
// system call. Another goroutine may write meanwhile, as TLS does when it replies to
// input.
type cork struct {
	net.Conn

	mu     sync.Mutex
	corked *[]byte // nil: nothing is held
}

// corkBuffer has room for a piece of output and what TLS adds to it.
const corkBuffer = outputPiece + 1<<10

var corkBuffers = sync.Pool{New: func() any {
	b := make([]byte, 0, corkBuffer)
	return &b
}}

func (c *cork) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.corked == nil {
		return c.Conn.Write(p)
	}
	*c.corked = append(*c.corked, p...)
	return len(p), nil
}

// cork starts collecting. The caller must bound how much it writes before uncork.
func (c *cork) cork() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.corked == nil {
		c.corked = corkBuffers.Get().(*[]byte)
	}
}

// uncork sends the collected records.
func (c *cork) uncork() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.corked == nil {
		return nil
	}
	_, err := c.Conn.Write(*c.corked)
	*c.corked = (*c.corked)[:0]
	corkBuffers.Put(c.corked)
	c.corked = nil
	return err
}
