package group

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
)

// TestLaneRounds: proposals that arrive during a round share the next one. The
// gathering delay is bounded, and a single proposer does not wait.
func TestLaneRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work = 8 * time.Millisecond
		var sizes []int
		l := submitter{stop: t.Context().Done(), full: make(chan struct{}, 1), roundTrip: func() time.Duration { return 0 }}
		l.propose = func(batch []*submission) {
			sizes = append(sizes, len(batch))
			time.Sleep(work)
			for _, o := range batch {
				o.finish(cluster.Result{}, 1, 1, nil)
			}
		}
		ask := func(n int) chan error {
			ended := make(chan error, n)
			for range n {
				l.add(&submission{done: func(_ cluster.Result, _, _ uint64, err error) { ended <- err }})
			}
			return ended
		}
		all := func(ended chan error) {
			for range cap(ended) {
				if err := <-ended; err != nil {
					t.Error(err)
				}
			}
			synctest.Wait() // the submitter ends its round after it has answered
		}
		start := time.Now()
		for range 10 {
			all(ask(1))
		}
		if took := time.Since(start); took != 10*work {
			t.Errorf("a lone proposer waited: %v for ten rounds of %v", took, work)
		}
		synctest.Wait()

		// One goes, three wait for it and go together.
		sizes = nil
		first := ask(1)
		synctest.Wait()
		three := ask(3)
		all(first)
		all(three)
		synctest.Wait()
		if len(sizes) != 2 || sizes[1] != 3 {
			t.Errorf("rounds of %v proposals, not of 1 and 3", sizes)
		}

		// Four are answered and come back one by one: they go together again,
		// without waiting for the end of the gathering.
		sizes = nil
		all(ask(4))
		start = time.Now()
		var chans []chan error
		for range sizes[len(sizes)-1] {
			time.Sleep(100 * time.Microsecond)
			chans = append(chans, ask(1))
		}
		for _, c := range chans {
			all(c)
		}
		if took := time.Since(start); took > work+500*time.Microsecond {
			t.Errorf("a round of all who had been there took %v", took)
		}
		synctest.Wait()
		if n := len(chans); sizes[len(sizes)-1] != n {
			t.Errorf("rounds of %v proposals, the last not of %d", sizes, n)
		}

		// Of several only one comes back: it waits for the others as long as
		// half a round, and no longer.
		all(ask(4))
		all(ask(4))
		start = time.Now()
		all(ask(1))
		if took := time.Since(start); took > work+gatherMost {
			t.Errorf("one waited %v", took)
		}
	})
}

// TestLaneEarlyAnswer: a lone caller that returns before its round has ended does not wait
// for a second one.
func TestLaneEarlyAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work, rounds = 8 * time.Millisecond, 10
		l := submitter{stop: t.Context().Done(), full: make(chan struct{}, 1), roundTrip: func() time.Duration { return 0 }}
		left, done := rounds, make(chan struct{})
		l.propose = func([]*submission) {
			l.recordEarlyAnswers(1)
			if left--; left > 0 {
				l.add(new(submission))
			} else {
				defer close(done)
			}
			<-time.After(work)
		}
		start := time.Now()
		l.add(new(submission))
		<-done
		if took := time.Since(start); took != rounds*work {
			t.Errorf("%d rounds of %v took %v", rounds, work, took)
		}
	})
}

// TestLaneGiveUp: when raft stops, queued offers fail without effect and submitted
// ones have an unknown outcome. A late response is ignored, and the submitter stays usable.
func TestLaneGiveUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := make(chan struct{})
		l := submitter{stop: t.Context().Done(), full: make(chan struct{}, 1), roundTrip: func() time.Duration { return 0 }}
		l.propose = func(batch []*submission) {
			<-hang
			for _, o := range batch {
				o.finish(cluster.Result{}, 7, 1, nil)
			}
		}
		var had, waited error
		calls := 0
		l.add(&submission{done: func(_ cluster.Result, _, _ uint64, err error) { calls++; had = err }})
		synctest.Wait()
		l.add(&submission{done: func(_ cluster.Result, _, _ uint64, err error) { calls++; waited = err }})
		l.giveUp()
		if !errors.Is(had, errUnknown) || !errors.Is(waited, errNotLeader) {
			t.Errorf("given up: %v, %v", had, waited)
		}
		close(hang)
		again := make(chan error, 1)
		l.add(&submission{done: func(_ cluster.Result, _, _ uint64, err error) { again <- err }})
		if err := <-again; err != nil {
			t.Errorf("after it: %v", err)
		}
		synctest.Wait()
		if calls != 2 {
			t.Errorf("%d ends of two offers", calls)
		}
	})
}
