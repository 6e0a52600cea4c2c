package logstore

import (
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// TestVoteAndCompact: Compact cannot replace the file between the write of a vote and
// its update in memory. The new file would get the old vote, and the node could vote
// twice in one term.
func TestVoteAndCompact(t *testing.T) {
	o := testOptions(t, t.TempDir())
	var s *Store
	armed := false
	o.Fault = func(op Op) error {
		if armed && op == OpSetStable {
			s.mu.Lock() // the writer can't take note of the vote
		}
		return nil
	}
	s = mustOpen(t, o)
	armed = true
	done := make(chan error, 1)
	go func() { done <- s.SetUint64([]byte(keyTerm), 7) }()
	term := func() uint64 {
		s.handle.RLock()
		defer s.handle.RUnlock()
		rec, err := s.db.Get([]byte(recordVote))
		if err != nil {
			return 0 // none yet
		}
		plain, err := s.sealer.Open(nil, PurposeVote, 0, 0, 0, rec)
		testkit.NoError(t, err)
		v, err := decodeVote(plain)
		testkit.NoError(t, err)
		return v.term
	}
	for deadline := time.Now().Add(10 * time.Second); term() != 7; {
		if time.Now().After(deadline) {
			t.Fatal("the vote does not reach the file")
		}
	}
	for deadline := time.Now().Add(50 * time.Millisecond); time.Now().Before(deadline); {
		if s.handle.TryLock() {
			s.handle.Unlock()
			t.Error("the file could be exchanged")
			break
		}
	}
	s.mu.Unlock()
	testkit.NoError(t, <-done)
}
