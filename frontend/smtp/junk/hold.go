package junk

import (
	"context"
	"sync"
	"time"
)

// maxRefillWait is how long incoming mail waits while an empty classifier is taught. Its sender waits
// for ten minutes (RFC 5321 section 4.5.3.2.6).
const maxRefillWait = 2 * time.Minute

// mailHold makes incoming mail wait. Its zero value holds nothing. It is safe for concurrent use.
type mailHold struct {
	mu       sync.Mutex
	released chan struct{} // nil unless mail is held
}

func (h *mailHold) hold() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.released == nil {
		h.released = make(chan struct{})
	}
}

func (h *mailHold) release() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.released != nil {
		close(h.released)
		h.released = nil
	}
}

// findRelease returns a channel that is closed at the end of the hold, or nil if there is no hold.
func (h *mailHold) findRelease() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.released
}

// WaitForRefill waits for the Trainer's first look at the classifier, and while it teaches an empty
// one from stored mail, so that no spam passes after a reboot. It returns after at most two minutes,
// or when ctx ends. It reports false if rspamd would judge without its classifier, because Redis is down.
func (t *Trainer) WaitForRefill(ctx context.Context) bool {
	if t.Stats().IsRedisDown {
		return false
	}
	released := t.mail.findRelease()
	if released == nil {
		return true
	}
	select {
	case <-released:
	case <-time.After(maxRefillWait):
	case <-ctx.Done():
	}
	return !t.Stats().IsRedisDown
}
