package group

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// addNonVoter adds a fourth member to a simulated world.
func (w *world) addNonVoter() *testNode {
	n := w.add(len(w.nodes))
	n.open(true, false)
	w.eventually("entry", func() bool { return w.leader().g.AddNonvoter(w.t.Context(), n.id, n.inc) == nil })
	w.same()
	return n
}

// tryBriefly runs an operation that cannot commit.
func (w *world) tryBriefly(operation func(context.Context) error) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), 100*time.Millisecond)
	defer cancel()
	if operation(ctx) == nil {
		w.t.Fatal("the operation has committed")
	}
}

// Only the member that loses its vote hears of that before the leader is lost.
func TestElectionAfterUnfinishedDemotion(t *testing.T) {
	runSimulated(t, func(w *world, _ []atomic.Bool) {
		l, staying := w.leader(), w.followers()
		fourth := w.addNonVoter()
		w.join(fourth)
		w.same()
		for _, f := range staying {
			w.net.Cut(l.id, f.id)
		}
		w.tryBriefly(func(ctx context.Context) error { return l.g.Demote(ctx, fourth.id) })
		if l.g.IsConfigurationCommitted() {
			w.t.Error("the demotion counts as committed")
		}
		l.kill()
		staying[0].proposeOK("set k v")
	})
}

// The new voter has the longest log, and one of the others has not heard of its promotion.
func TestElectionAfterUnfinishedPromotion(t *testing.T) {
	runSimulated(t, func(w *world, _ []atomic.Bool) {
		l, f := w.leader(), w.followers()
		fourth := w.addNonVoter()
		w.net.Cut(l.id, f[0].id)
		w.join(fourth)
		w.net.Cut(l.id, f[1].id)
		w.tryBriefly(func(ctx context.Context) error {
			_, err := l.g.Propose(ctx, cluster.Proposal{Op: newOp(), Command: []byte("set k lost")})
			return err
		})
		l.kill()
		f[0].proposeOK("set k v")
	})
}

// A former voter that has missed its removal must not be elected.
func TestStaleCandidateIsNotAdmitted(t *testing.T) {
	runSimulated(t, func(w *world, _ []atomic.Bool) {
		g := w.followers()[0].g
		end, err := g.findLogEnd(g.raft.Load())
		testkit.NoError(w.t, err)
		req := &raft.RequestVoteRequest{LastLogTerm: end.term, LastLogIndex: end.index}
		req.ID = []byte("former")
		if err := g.admitCandidate(req); err != nil || string(req.ID) != "former" {
			w.t.Errorf("admitted as %s: %v", req.ID, err)
		}
	})
}

// A host that is lost answers no call, and refuses none.
func TestSilentMemberDelaysNoPromotion(t *testing.T) {
	runSimulated(t, func(w *world, _ []atomic.Bool) {
		l, silent := w.leader(), w.followers()[0]
		fourth := w.addNonVoter()
		silent.kill()
		w.net.ClosePort(l.id, silent.id)
		ctx, cancel := context.WithTimeout(w.t.Context(), 10*time.Second)
		defer cancel()
		if err := l.g.Promote(ctx, fourth.id, false); err != nil {
			w.t.Error(err)
		}
	})
}

// A member without a vote serves clients, so its state must be right too.
func TestCheckRepairsNonVoter(t *testing.T) {
	runSimulated(t, func(w *world, _ []atomic.Bool) {
		l := w.leader()
		l.proposeOK("set k v")
		fourth := w.addNonVoter()
		fourth.m.Corrupt("k", "rotten")
		testkit.NoError(w.t, l.check())
		if c := l.g.Status().Check; c.Agree != 3 || c.Differ != 1 {
			w.t.Errorf("the result is %+v", c)
		}
		w.eventually("repair", func() bool { return fourth.alarmed(AlarmRepaired) && fourth.m.Get("k") == "v" })
	})
}
