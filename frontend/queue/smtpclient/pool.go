package smtpclient

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	maxIdle  = 256
	idleTime = 5 * time.Second
	// A limit by time and not by messages keeps a slow server from attracting all traffic.
	maxAge = 5 * time.Minute
)

// poolKey is equal for connections that can replace each other.
type poolKey struct {
	host   string
	addr   netip.Addr
	relay  *relay
	demand string
}

// pool holds idle connections.
type pool struct {
	mu      sync.Mutex
	idle    map[poolKey][]*conn
	count   int
	closed  bool
	leaving sync.WaitGroup
}

func (p *pool) has(key poolKey) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.idle[key]) > 0
}

// take returns the most recently used connection, so that surplus ones expire.
func (p *pool) take(key poolKey) *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	list := p.idle[key]
	if len(list) == 0 {
		return nil
	}
	c := list[len(list)-1]
	p.remove(c)
	return c
}

// remove reports whether the connection was idle. The caller holds mu.
func (p *pool) remove(c *conn) bool {
	list := p.idle[c.key]
	i := slices.Index(list, c)
	if i < 0 {
		return false
	}
	p.idle[c.key] = slices.Delete(list, i, i+1)
	if len(list) == 1 {
		delete(p.idle, c.key)
	}
	p.count--
	c.expiry.Stop()
	return true
}

// put takes a connection that is between two transactions. It keeps or ends it.
func (p *pool) put(c *conn) {
	worn := time.Since(c.opened) > maxAge || (c.ext.maxMessages > 0 && c.messages >= c.ext.maxMessages)
	p.mu.Lock()
	defer p.mu.Unlock()
	if worn || p.closed || p.count >= maxIdle || c.in.Buffered() > 0 {
		p.quitLocked(c)
		return
	}
	if p.idle == nil {
		p.idle = map[poolKey][]*conn{}
	}
	p.idle[c.key] = append(p.idle[c.key], c)
	p.count++
	c.expiry = time.AfterFunc(idleTime, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.remove(c) {
			p.quitLocked(c)
		}
	})
}

// quit ends a connection in the background, so that the caller can record its result first.
func (p *pool) quit(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.quitLocked(c)
}

// quitLocked is quit for a caller that holds mu.
func (p *pool) quitLocked(c *conn) {
	if p.closed {
		c.abort()
	} else {
		p.leaving.Go(c.quit)
	}
}

func (p *pool) close() {
	p.mu.Lock()
	for _, list := range p.idle {
		for _, c := range list {
			c.expiry.Stop()
			p.quitLocked(c)
		}
	}
	p.idle = nil
	p.count = 0
	p.closed = true
	p.mu.Unlock()
	p.leaving.Wait()
}
