package group

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

var errAway = errors.New("the member does not answer")

// awayAfter is the number of consecutive failed heartbeats after which a member counts
// as away. A single one may fail on a stale connection.
const awayAfter = 2

// recheckInterval is how often a held append checks whether it is still needed.
const recheckInterval = 50 * time.Millisecond

// retryFirst and retryMost bound the pause before a failed append is sent again.
const (
	retryFirst = 10 * time.Millisecond
	retryMost  = 500 * time.Millisecond
)

// offerRetryMost bounds the pause before an offer is sent again. Each offer takes a new connection.
const offerRetryMost = time.Second

// reach tracks which members answer this leader's heartbeats.
type reach struct {
	mu   sync.Mutex
	miss map[raft.ServerID]*missed
	next map[raft.ServerID]time.Time // when the next heartbeat is due, after a successful one
}

// nextHeartbeat returns the time of a member's next heartbeat. It is zero after a failure.
func (r *reach) nextHeartbeat(id raft.ServerID) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.next[id]
}

// missed counts the heartbeats in a row that a member has not answered.
type missed struct {
	n    int
	back chan struct{} // closed when it answers again
}

// recordHeartbeat records the result of a heartbeat, and when the next one is due if it succeeded.
func (r *reach) recordHeartbeat(id raft.ServerID, next time.Time, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.next, func(other raft.ServerID, at time.Time) bool {
		return other == id || time.Since(at) > 0
	})
	m := r.miss[id]
	if err != nil {
		if m == nil {
			m = &missed{back: make(chan struct{})}
			if r.miss == nil {
				r.miss = map[raft.ServerID]*missed{}
			}
			r.miss[id] = m
		}
		m.n++
		return
	}
	if r.next == nil {
		r.next = map[raft.ServerID]time.Time{}
	}
	r.next[id] = next
	if m != nil {
		close(m.back)
		delete(r.miss, id)
	}
}

// whenReachable returns a channel that is closed when the member answers again, nil when
// it is not away.
func (r *reach) whenReachable(id raft.ServerID) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m := r.miss[id]; m != nil && m.n >= awayAfter {
		return m.back
	}
	return nil
}

// forgetMember drops the records of a former member.
func (r *reach) forgetMember(id raft.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.miss, id)
}

// delayAppend delays an append or offer to an unreachable member until it answers heartbeats again.
// Otherwise raft would count each failure and back off for up to ten seconds. Nothing
// interrupts that sleep, so a returning member would wait that long for entries.
func (t *transport) delayAppend(id raft.ServerID, term uint64) error {
	back := t.reach.whenReachable(id)
	if back == nil {
		return nil
	}
	tick := time.NewTicker(recheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-back:
			return nil
		case <-t.stop:
			return errAway
		case <-tick.C:
			if t.replicatingRaft(id, term) == nil {
				return errAway
			}
		}
	}
}

// replicatingRaft returns the raft instance if it still leads in term and id is still a
// member, and otherwise nil.
func (t *transport) replicatingRaft(id raft.ServerID, term uint64) *raft.Raft {
	r := t.g.leaderIn(term)
	if r == nil {
		return nil
	}
	servers := r.GetConfiguration().Configuration().Servers
	if !slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id }) {
		t.reach.forgetMember(id)
		return nil
	}
	return r
}

// retryAppend repeats an append until the member answers it, or until the leadership or the
// membership ends. Raft would repeat it only with the next entry or after the commit
// timeout, which is long.
func (t *transport) retryAppend(id raft.ServerID, args *raft.AppendEntriesRequest, send func() error) error {
	for wait := retryFirst; ; wait = min(2*wait, retryMost) {
		err := send()
		if err == nil {
			return nil
		}
		if !t.waitFor(wait, args.Term) {
			return err
		}
		r := t.replicatingRaft(id, args.Term)
		if r == nil {
			return err
		}
		// The member's gate lets committed entries pass (R9). The index counts only if this node still
		// leads after reading it.
		commit := r.CommitIndex()
		if t.g.leaderIn(args.Term) != r || t.g.isDeposed(args.Term) {
			return err
		}
		args.LeaderCommitIndex = t.g.capAtDurable(commit)
	}
}
