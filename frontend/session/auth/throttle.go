package auth

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/session/sasl"
)

// Errors of Throttle.Try.
var (
	// ErrThrottled means that the attempt was refused without checking the password.
	ErrThrottled = errors.New("too many failed logins")
	errRepeated  = fmt.Errorf("%w: the same password as before", sasl.ErrCredentials)
)

const (
	freeFailures = 5 // cost no pause
	maxPause     = 8 * time.Second
	refuseAfter  = 30
	// maxAttempts is how many attempts from one site run at a time in the whole
	// cluster. It bounds the guesses that pass before the first one has failed.
	maxAttempts = 9
	// maxWait bounds the pause and the wait for other attempts together.
	maxWait = 15 * time.Second
)

// Throttle slows down password guessing. It counts failures by source (see Origin)
// and by network, never by account alone, so a stranger cannot lock an account.
// docs/design/receiving.md has the rules. It is safe for concurrent use.
type Throttle struct {
	key   [sha256.Size]byte
	start time.Time
	share *sharing // nil for none

	delayed, refused, repeated atomic.Uint64

	mu       sync.Mutex
	history  history
	timeouts history // in the hashing queue of this node
	sites    map[netip.Addr]*site
}

// site limits concurrent attempts from one IPv4 address or one IPv6 /48.
type site struct {
	attempts *semaphore.Weighted
	users    int // guarded by Throttle.mu; the last one removes the site
}

// ThrottleStats are counts since the start, except for Places.
type ThrottleStats struct {
	Places           int    // sources with remembered failures
	Delayed, Refused uint64 // attempts
	Repeated         uint64 // wrong passwords that were not counted again
}

// Stats returns the counters.
func (t *Throttle) Stats() ThrottleStats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return ThrottleStats{Places: len(t.history.sources), Delayed: t.delayed.Load(), Refused: t.refused.Load(), Repeated: t.repeated.Load()}
}

// NewThrottle returns an empty Throttle that counts alone. User names and wrong
// passwords are remembered as short hashes keyed with secret.
func NewThrottle(secret []byte) *Throttle {
	return &Throttle{
		key: sha256.Sum256(append([]byte("altmail failed logins"), secret...)), start: time.Now(),
		history: newHistory(), timeouts: newHistory(), sites: map[netip.Addr]*site{},
	}
}

// NewSharedThrottle returns an empty Throttle that counts together with those of
// the other nodes. All nodes must use the same secret.
func NewSharedThrottle(secret []byte, peers cluster.Peers, others func() []cluster.NodeID) *Throttle {
	t := NewThrottle(secret)
	t.share = &sharing{peers: peers, others: others}
	peers.Handle(cluster.MethodThrottle, t.receiveEvents)
	return t
}

// Try runs check, which verifies the claim, when remote may make an attempt. It
// records the result and returns the error of check, ErrThrottled, or the error of
// ctx. After a wrong password it returns once the other nodes have counted it.
func (t *Throttle) Try(ctx context.Context, remote net.Addr, claim sasl.Claim, check func(Rank) error) error {
	source, ok := Origin(remote)
	if !ok {
		return check(Known)
	}
	e := event{client: client{source, t.keyedHash(0, []byte(strings.ToLower(claim.User)))}}
	attempts, leave := t.siteSemaphore(source)
	defer leave()
	part := t.attemptWeight()
	rank, err := t.admitAttempt(ctx, e.client, attempts, part)
	if err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		t.refused.Add(1)
		return ErrThrottled
	}
	defer attempts.Release(part)
	err = check(rank)
	switch {
	case err == nil:
		e.how = right
		t.recordEverywhere(e)
	case errors.Is(err, errBusy) && rank&mustQueue == 0:
		t.timedOut(source)
	case errors.Is(err, sasl.ErrCredentials):
		e.how = wrong
		if claim.Password != nil {
			e.password = max(uint32(t.keyedHash(e.user, claim.Password)), 1)
		}
		if !t.recordEverywhere(e) {
			t.repeated.Add(1)
			return errRepeated
		}
	}
	return err
}

// keyedHash returns a keyed hash. It is truncated, so a key prefix is not open to length
// extension.
func (t *Throttle) keyedHash(scope uint64, text []byte) uint64 {
	b := append(make([]byte, 0, 128), t.key[:]...)
	b = append(binary.BigEndian.AppendUint64(b, scope), text...)
	sum := sha256.Sum256(b)
	clear(b)
	return binary.BigEndian.Uint64(sum[:])
}

// siteSemaphore returns the semaphore of the source's site, valid until leave is called.
func (t *Throttle) siteSemaphore(source netip.Addr) (attempts *semaphore.Weighted, leave func()) {
	if source.Is6() {
		source = netip.PrefixFrom(source, 48).Masked().Addr()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.sites[source]
	if s == nil {
		s = &site{attempts: semaphore.NewWeighted(maxAttempts)}
		t.sites[source] = s
	}
	s.users++
	return s.attempts, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if s.users--; s.users == 0 {
			delete(t.sites, source)
		}
	}
}

// attemptWeight returns how much of maxAttempts one attempt takes: each node has an equal share.
func (t *Throttle) attemptWeight() int64 {
	if t.share == nil {
		return 1
	}
	return min(int64(len(t.share.others()))+1, maxAttempts)
}

// admitAttempt pauses and then acquires part of attempts. The pause comes first so that
// it does not hold up other users at the same site.
func (t *Throttle) admitAttempt(ctx context.Context, c client, attempts *semaphore.Weighted, part int64) (Rank, error) {
	failures, _ := t.rankClient(c)
	if failures >= refuseAfter {
		return 0, ErrThrottled
	}
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	if failures > freeFailures {
		t.delayed.Add(1)
		select {
		case <-time.After(min(100*time.Millisecond<<(failures-freeFailures), maxPause)):
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	if err := attempts.Acquire(ctx, part); err != nil {
		return 0, err
	}
	failures, rank := t.rankClient(c)
	if failures >= refuseAfter { // other attempts failed meanwhile
		attempts.Release(part)
		return 0, ErrThrottled
	}
	return rank, nil
}

func (t *Throttle) now() seconds { return seconds(time.Since(t.start) / time.Second) }

func (t *Throttle) rankClient(c client) (failures int, rank Rank) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	failures, rank = t.history.rankClient(c, now)
	if n, _ := t.timeouts.rankClient(c, now); n >= freeFailures {
		rank |= mustQueue
	}
	return failures, rank
}

// timedOut counts a timeout in the hashing queue. The password may be right, so it is
// not a failure. But it reveals that the password is not cached, so after a few the
// source loses the shortcut for cached passwords.
func (t *Throttle) timedOut(source netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timeouts.recordFailure(client{source: source}, 0, t.now())
}

// recordLocally records an event on this node and reports whether it was new.
func (t *Throttle) recordLocally(e event) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e.how == right {
		return t.history.recordSuccess(e.client, t.now())
	}
	return t.history.recordFailure(e.client, e.password, t.now())
}

// recordEverywhere notes an event on all nodes and reports whether it was new.
func (t *Throttle) recordEverywhere(e event) bool {
	news := t.recordLocally(e)
	if news && t.share != nil {
		if sent := t.share.queueEvent(e); e.how == wrong {
			<-sent // the next guess may go to any node
		}
	}
	return news
}

// Origin returns the source that an address counts as: an IPv4 address or an IPv6 /64.
// It returns false if there is no IP address.
func Origin(a net.Addr) (netip.Addr, bool) {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return netip.Addr{}, false
	}
	ip := tcp.AddrPort().Addr().Unmap()
	if ip.Is6() {
		p, err := ip.Prefix(64)
		if err != nil {
			return netip.Addr{}, false
		}
		return p.Addr(), true
	}
	return ip, ip.IsValid()
}
