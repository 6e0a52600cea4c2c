package auth

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/condition"
)

const (
	// A crowd is crowdSize logins at a time, or logins from crowdRate sources within a second.
	crowdSize = 32
	crowdRate = 15
	// crowdGap is how long a crowd may thin out before it counts as over.
	crowdGap = 3 * time.Second
	// crowdShown is how long cluster status shows a crowd that is over.
	crowdShown = time.Minute
)

// Crowd notices when many clients log in at once. It is safe for concurrent use, and its zero value
// is ready.
type Crowd struct {
	mu      sync.Mutex
	waiting int
	second  time.Time    // when sources was emptied
	sources []netip.Addr // at most crowdRate
	seen    time.Time    // when there last was a crowd
	queued  time.Time    // when crowdSize logins last waited
}

func (c *Crowd) beginLogin(source netip.Addr) {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.second) >= time.Second {
		c.second = now
		c.sources = c.sources[:0]
	}
	if len(c.sources) < crowdRate && !slices.Contains(c.sources, source) {
		c.sources = append(c.sources, source)
	}
	c.waiting++
	if len(c.sources) == crowdRate {
		c.seen = now
	}
}

func (c *Crowd) endLogin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting >= crowdSize {
		c.seen = time.Now()
		c.queued = c.seen
	}
	c.waiting--
}

// CountWaiting returns how many logins wait for a majority or a hash, or are being checked.
func (c *Crowd) CountWaiting() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waiting
}

// IsPresent reports whether a crowd is logging in.
func (c *Crowd) IsPresent() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waiting >= crowdSize || time.Since(c.seen) < crowdGap
}

// ListNotes returns the line of cluster status about a recent crowd that had to wait.
func (c *Crowd) ListNotes() []condition.Condition {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting < crowdSize && time.Since(c.queued) >= crowdShown {
		return nil
	}
	return []condition.Condition{loginCrowd.New("", "many clients have tried to log in at once, and %d still wait; "+
		"if no node has stopped, look for guessers: journalctl -u altmail -g reason=wrong-password", c.waiting)}
}
