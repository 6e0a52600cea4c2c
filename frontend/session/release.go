package session

import (
	"context"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
)

// A planned stop ends releaseBatch connections in each releasePause, or as many as it takes to end all
// within releaseTime.
const (
	releaseBatch = 20
	releasePause = 100 * time.Millisecond
	releaseTime  = 10 * time.Second
)

// lastLineTime is how long ReleaseAll waits. A session that takes longer is in the middle of a command,
// so its client notices a close by itself.
const lastLineTime = time.Second

// ReleaseGradually closes the listeners and asks the clients to leave a few at a time, so that they do
// not reach the other nodes at once. The rest are served meanwhile. It returns when all were asked or
// ctx has ended. Shutdown must follow.
func (r *Registry) ReleaseGradually(ctx context.Context) {
	r.closeListeners()
	conns := r.listConns()
	batch := max(releaseBatch, len(conns)/int(releaseTime/releasePause)+1)
	for i, c := range conns {
		if i > 0 && i%batch == 0 && !cluster.Sleep(ctx, releasePause) {
			return
		}
		c.askToLeave()
	}
}

// ReleaseAll asks all clients to leave at once, and returns how many have left within lastLineTime. The
// caller cuts off the others. The Registry goes on accepting connections.
func (r *Registry) ReleaseAll() (left int) {
	conns := r.listConns()
	for _, c := range conns {
		c.askToLeave()
	}
	ctx, cancel := context.WithTimeout(context.Background(), lastLineTime)
	defer cancel()
	for _, c := range conns {
		select {
		case <-c.Context.Done():
		case <-ctx.Done():
		}
		if c.Context.Err() != nil {
			left++
		}
	}
	return left
}

func (r *Registry) listConns() []*Conn {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.conns))
}

// askToLeave makes the protocol send its last line and end.
func (c *Conn) askToLeave() {
	c.released.Store(true)
	c.interruptRead()
}

// closeListeners makes the Registry refuse new connections for good.
func (r *Registry) closeListeners() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	for l := range r.listeners {
		if err := l.Close(); err != nil {
			r.log.Debug("close listener", "err", err)
		}
	}
}

// IsClosed reports whether ReleaseGradually or Shutdown has begun.
func (r *Registry) IsClosed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.closed
}
