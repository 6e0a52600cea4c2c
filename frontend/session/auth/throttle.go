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
	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore/lookup"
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
	// maxDelay bounds the pauses that earlier failures cause.
	maxDelay = 15 * time.Second
	// repeatPause is the pause before a refusal, and between the checks of wrong passwords that
	// one IPv4 /24 or IPv6 /48 repeats.
	repeatPause = 500 * time.Millisecond
	// serverPause is added to each turn of a trusted server while it is over its limit. So its unnamed
	// visitors get at most maxAttempts guesses in that time.
	serverPause = 2 * time.Second
	// warnFor is how long cluster status shows a refusal.
	warnFor seconds = 120
)

// Throttle slows down password guessing. It counts failures by source (see findSource)
// and by network, never by account alone, so a stranger cannot lock an account.
// docs/design/receiving.md has the rules. It is safe for concurrent use.
type Throttle struct {
	// Crowd counts the attempts that the Throttle has admitted.
	Crowd Crowd
	// Lookup, if set, resolves user names. With it, other spellings of a name give no further guesses
	// through a trusted server. Set it before the first login.
	Lookup *lookup.Reader

	key   [sha256.Size]byte
	start time.Time
	share *sharing // nil for none

	delayed, refused, repeated atomic.Uint64

	mu        sync.Mutex
	history   history
	timeouts  history // in the hashing queue of this node
	sites     map[netip.Prefix]*site
	warning   condition.Condition
	warnUntil seconds
}

// site limits the concurrent attempts of a network.
type site struct {
	attempts *semaphore.Weighted // see findTurns
	repeats  *semaphore.Weighted // see repeatPause
	users    int                 // guarded by Throttle.mu; the last one removes the site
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
	return ThrottleStats{
		Places:   len(t.history.sources),
		Delayed:  t.delayed.Load(),
		Refused:  t.refused.Load(),
		Repeated: t.repeated.Load(),
	}
}

// NewThrottle returns an empty Throttle that counts alone. User names and wrong
// passwords are remembered as short hashes keyed with secret.
func NewThrottle(secret []byte) *Throttle {
	return &Throttle{
		key:      sha256.Sum256(append([]byte("altmail failed logins"), secret...)),
		start:    time.Now(),
		history:  newHistory(),
		timeouts: newHistory(),
		sites:    map[netip.Prefix]*site{},
	}
}

// NewSharedThrottle returns an empty Throttle that counts together with those of
// the other nodes. All nodes must use the same secret.
func NewSharedThrottle(secret []byte, peers cluster.Peers, groups cluster.Groups) *Throttle {
	t := NewThrottle(secret)
	t.share = &sharing{peers: peers, groups: groups}
	peers.Handle(cluster.MethodThrottle, t.receiveEvents)
	return t
}

// Check verifies credentials at a rank (see WithRank), and returns who has logged in.
type Check func(Rank) (sasl.Identity, error)

// Try runs check, which verifies the credentials, when remote may make an attempt. It
// records the result and returns the error of check, ErrThrottled, or the error of
// ctx. After a wrong password it returns once the other nodes have counted it.
func (t *Throttle) Try(ctx context.Context, remote net.Addr, credentials sasl.Credentials, check Check) error {
	peer, _ := splitRemote(remote)
	peerSource, ok := Origin(peer)
	if !ok {
		_, err := check(Known)
		return err
	}
	source, err := t.findSource(remote, credentials.User)
	if err != nil {
		return err
	}
	if t.isServerOverLimit(source) {
		t.warnOfServer(peer)
	}
	e := event{client: client{source, t.keyedHash(0, []byte(strings.ToLower(credentials.User)))}}
	if credentials.Password != nil {
		guess := passwd.ConvertToUTF8(credentials.Password)
		e.password = max(uint32(t.keyedHash(e.user, guess)), 1) // 0 means no password
	}
	if t.isKnownApp(e.client, credentials) {
		_, err := check(Known | appOnly)
		return err
	}
	rank, done, err := t.admitAttempt(ctx, e)
	if errors.Is(err, ErrThrottled) {
		t.recordRefusal(e.client, remote)
		if err := waitOrCancel(ctx, repeatPause); err != nil {
			return err
		}
		return err // ErrThrottled
	}
	if err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return err
	}
	defer done()
	t.Crowd.beginLogin(peerSource) // webmail logs in for each click, which is no crowd
	defer t.Crowd.endLogin()
	return t.checkAndRecord(e, rank, check)
}

// checkAndRecord runs the check of an admitted attempt and records its outcome.
func (t *Throttle) checkAndRecord(e event, rank Rank, check Check) error {
	id, err := check(rank)
	switch {
	case err == nil:
		e.how = right
		e.password = 0
		if id.App != "" {
			e.how = rightApp
		}
		t.recordEverywhere(e)
	case errors.Is(err, ErrBusy) && rank&mustQueue == 0:
		t.timedOut(e.source)
	case errors.Is(err, sasl.ErrCredentials):
		e.how = wrong
		if !t.recordEverywhere(e) {
			t.repeated.Add(1)
			return errRepeated
		}
	}
	return err
}

// isKnownApp reports whether a client that would have to wait may be a device that has logged in
// with an app password before. Those are too long to guess, so they can be checked at once.
func (t *Throttle) isKnownApp(c client, credentials sasl.Credentials) bool {
	t.mu.Lock()
	failures, _ := t.history.rankClient(c, t.now())
	isKnown := t.now() < t.history.knownApps[c]
	t.mu.Unlock()
	mustWait := failures > freeFailures || t.isServerOverLimit(c.source)
	if !mustWait || !isKnown {
		return false
	}
	_, ok := passwd.ParseAppPassword(string(credentials.Password))
	return ok
}

func waitOrCancel(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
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

// enterSite returns the semaphores of a network, valid until leave is called.
func (t *Throttle) enterSite(network netip.Prefix) (s *site, leave func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s = t.sites[network]
	if s == nil {
		s = &site{attempts: semaphore.NewWeighted(maxAttempts), repeats: semaphore.NewWeighted(1)}
		t.sites[network] = s
	}
	s.users++
	return s, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		s.users--
		if s.users == 0 {
			delete(t.sites, network)
		}
	}
}

// attemptWeight returns how much of maxAttempts one attempt takes: each node has an equal share.
func (t *Throttle) attemptWeight() int64 {
	if t.share == nil {
		return 1
	}
	return min(int64(len(t.share.groups.Others(cluster.Directory)))+1, maxAttempts)
}

// admitAttempt pauses and then takes a turn of the client's site until done is called. The pause
// comes first so that it does not hold up other users at the same site.
func (t *Throttle) admitAttempt(ctx context.Context, e event) (rank Rank, done func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, MaxWait)
	defer cancel()
	if err := t.delayAttempt(ctx, e); err != nil {
		return 0, nil, err
	}
	s, leave := t.enterSite(t.findTurns(e.client))
	part := t.attemptWeight()
	if err := s.attempts.Acquire(ctx, part); err != nil {
		leave()
		return 0, nil, fmt.Errorf("%w: %w", ErrBusy, err)
	}
	done = func() {
		s.attempts.Release(part)
		leave()
	}
	failures, rank := t.rankClient(e.client)
	if failures >= refuseAfter { // other attempts failed meanwhile
		done()
		return 0, nil, ErrThrottled
	}
	if rank&^mustQueue != Known && t.isServerOverLimit(e.source) {
		t.delayed.Add(1)
		if err := waitOrCancel(ctx, serverPause); err != nil {
			done()
			return 0, nil, fmt.Errorf("%w: %w", ErrBusy, err)
		}
	}
	return rank, done, nil
}

// findTurns returns the network whose maxAttempts a client shares: an IPv4 address, an IPv6 /48 or a
// trusted server. A name that is known at such a server and has no failures shares them with nobody.
func (t *Throttle) findTurns(c client) netip.Prefix {
	_, rank := t.rankClient(c)
	if c.source.Is4() || (isVirtual(c.source) && rank&^mustQueue == Known) {
		return netip.PrefixFrom(c.source, c.source.BitLen())
	}
	return findSite(c.source)
}

// isServerOverLimit reports whether a source is virtual, and its server has too many failures.
func (t *Throttle) isServerOverLimit(source netip.Addr) bool {
	if !isVirtual(source) {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.history.networks[findSite(source)].count(t.now()) >= serverNetwork.limit
}

// delayAttempt pauses for as long as the earlier failures demand, or returns ErrThrottled.
func (t *Throttle) delayAttempt(ctx context.Context, e event) error {
	ctx, cancel := context.WithTimeout(ctx, maxDelay)
	defer cancel()
	failures, _ := t.rankClient(e.client)
	if failures >= refuseAfter {
		return ErrThrottled
	}
	if failures > freeFailures {
		t.delayed.Add(1)
		pause := 100 * time.Millisecond << (failures - freeFailures) // doubles with each failure
		if err := waitOrCancel(ctx, min(pause, maxPause)); err != nil {
			return err
		}
	}
	t.mu.Lock()
	isRepeated := t.history.hasFailure(e.client, e.password, t.now())
	t.mu.Unlock()
	if !isRepeated {
		return nil
	}
	// A repeated password is no new failure, but it must be checked: it may have become right.
	s, leave := t.enterSite(findSite(e.source))
	defer leave()
	if s.repeats.Acquire(ctx, 1) != nil {
		return ErrThrottled
	}
	defer s.repeats.Release(1)
	if waitOrCancel(ctx, repeatPause) != nil {
		return ErrThrottled
	}
	return nil
}

// recordRefusal counts a refused attempt. A single address that guesses is no news, so only a
// refusal that may keep out customers becomes a warning.
func (t *Throttle) recordRefusal(c client, remote net.Addr) {
	t.refused.Add(1)
	t.mu.Lock()
	hitsCustomers := t.history.hitsCustomers(c, t.now())
	isShared := t.history.isShared(c.source, t.now())
	t.mu.Unlock()
	peer, _ := splitRemote(remote)
	_, isVisit := remote.(visit)
	switch {
	case isShared && !isVisit:
		t.setWarning(loginsThrottled.New("", "several users log in from %s, which has reached its limit of failed logins, "+
			"so further users are refused there for up to 15 minutes; "+trustAdvice, admission.FindIP(peer)))
	case hitsCustomers && isVirtual(c.source):
		t.warnOfServer(peer)
	case hitsCustomers:
		t.setWarning(loginsThrottled.New("", "a network or a customer's address (such as %s) has reached its limit of failed logins, "+
			"and is refused for up to 15 minutes; look for reason=wrong-password in the log (journalctl -u altmail)", c.source))
	}
}

func (t *Throttle) warnOfServer(server net.Addr) {
	t.setWarning(loginsThrottled.New("", "somebody guesses passwords through the trusted server %s, so some of its users wait "+
		"or are refused; make it name its visitors (docs/webmail.md), and look for visitor=unknown in the log "+
		"(journalctl -u altmail)", admission.FindIP(server)))
}

func (t *Throttle) setWarning(warning condition.Condition) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.warning = warning
	t.warnUntil = t.now() + warnFor
}

// ListWarnings returns the lines of cluster status about refused logins.
func (t *Throttle) ListWarnings() []condition.Condition {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.now() >= t.warnUntil {
		return nil
	}
	return []condition.Condition{t.warning}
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
	if e.how != wrong {
		t.history.recordUser(e.client, t.now())
	}
	switch e.how {
	case right:
		return t.history.recordSuccess(e.client, t.now())
	case rightApp:
		// An app password proves nothing about the account's password, so it clears no failure.
		return markKnown(t.history.knownApps, e.client, t.now())
	}
	return t.history.recordFailure(e.client, e.password, t.now())
}

// recordEverywhere notes an event on all nodes and reports whether it was new.
func (t *Throttle) recordEverywhere(e event) bool {
	news := t.recordLocally(e)
	if news && t.share != nil {
		sent := t.share.queueEvent(e)
		if e.how == wrong {
			<-sent // the next guess may go to any node
		}
	}
	return news
}
