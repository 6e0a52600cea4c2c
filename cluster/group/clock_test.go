package group

import (
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
)

func TestLeaderClock(t *testing.T) {
	now := time.UnixMilli(1_000_000)
	c := leaderClock{wall: func() time.Time { return now }}
	c.beginLeadership(500_000, true)
	if s := c.nextTimestamp(); s != 1_000_000 {
		t.Fatalf("stamp %d", s)
	}
	now = now.Add(24 * time.Hour)
	if s := c.nextTimestamp(); s > 1_000_000+2000 {
		t.Fatalf("a jump ahead moved the stamp to %d", s)
	}
	last := c.nextTimestamp()
	now = now.Add(-48 * time.Hour)
	if s := c.nextTimestamp(); s < last {
		t.Fatalf("the stamp went back from %d to %d", last, s)
	}
	c.beginLeadership(5_000_000, true) // the machine is ahead of this wall clock
	if s := c.nextTimestamp(); s < 5_000_000 {
		t.Fatalf("stamp %d below the machine's time", s)
	}
}

// TestLeaderClockCatchesUp: if a leader's clock is set forward, its stamps catch up
// within the size of the correction.
func TestLeaderClockCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		behind := 10 * time.Hour
		c := leaderClock{wall: func() time.Time { return time.Now().Add(-behind) }}
		c.beginLeadership(0, true)
		behind = 0
		before := c.nextTimestamp()
		time.Sleep(time.Hour)
		if passed := time.Duration(c.nextTimestamp()-before) * time.Millisecond; passed > 2*time.Hour+clockStep {
			t.Errorf("%s passed in an hour", passed)
		}
		time.Sleep(9 * time.Hour)
		if now := uint64(time.Now().UnixMilli()); c.nextTimestamp() != now {
			t.Errorf("the stamp is %d ms off", int64(now-c.nextTimestamp()))
		}
	})
}

// TestLeaderClockGoesOn: cluster time keeps advancing after the clocks are set back.
// Otherwise values derived from it, such as a new account's UIDVALIDITY, would repeat.
func TestLeaderClockGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := leaderClock{wall: time.Now}
		c.beginLeadership(uint64(time.Now().Add(2*time.Hour).UnixMilli()), true)
		before := c.nextTimestamp()
		time.Sleep(time.Minute)
		if passed := time.Duration(c.nextTimestamp()-before) * time.Millisecond; passed != 30*time.Second {
			t.Errorf("%s passed in a minute", passed)
		}
		time.Sleep(4 * time.Hour)
		if now := uint64(time.Now().UnixMilli()); c.nextTimestamp() != now {
			t.Errorf("the stamp is %d ms off", int64(now-c.nextTimestamp()))
		}
	})
}

// TestLeaderClockStaysBound: the bounds do not widen during a long leadership.
func TestLeaderClockStaysBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		off := 2 * time.Hour
		c := leaderClock{wall: func() time.Time { return time.Now().Add(off) }}
		c.beginLeadership(0, true)
		lead := func(d time.Duration) {
			for range d / time.Minute {
				time.Sleep(time.Minute)
				c.nextTimestamp()
			}
		}
		passes := func(most time.Duration) {
			t.Helper()
			before := c.nextTimestamp()
			time.Sleep(time.Minute)
			if passed := time.Duration(c.nextTimestamp()-before) * time.Millisecond; passed < 30*time.Second || passed > most {
				t.Errorf("%s passed in a minute", passed)
			}
		}
		lead(10 * time.Hour)
		off = 0 // put right
		passes(time.Minute)
		lead(48 * time.Hour)
		off = 24 * time.Hour
		passes(2*time.Minute + 2*clockStep)
	})
}

// skewClocks sets the wall clocks of nodes to an offset.
func skewClocks(offset time.Duration, nodes ...*testNode) {
	for _, n := range nodes {
		n.setWall(func() time.Time { return time.Now().Add(offset) })
	}
}

// entryLead returns how far a new entry's time is ahead of the real time.
func (w *world) entryLead() time.Duration {
	w.t.Helper()
	l := w.leader()
	l.proposeOK("set a 1")
	return time.Until(time.UnixMilli(int64(l.m.Time())))
}

// restartAll kills all nodes and starts them with an offset on their clocks.
func (w *world) restartAll(offset time.Duration) {
	for _, n := range w.nodes {
		// A state that was never synced has no time, like that of a new group.
		w.eventually("a durable state", func() bool { return n.m.Durable() > 0 })
		if _, _, err := n.m.Sync(); err != nil {
			w.t.Fatal(err)
		}
		n.kill()
	}
	skewClocks(offset, w.nodes...)
	for _, n := range w.nodes {
		n.open(false, false)
	}
}

// TestWrongClockHandsOver: a leader hands over if a majority agrees on another time.
func TestWrongClockHandsOver(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	l := w.leader()
	skewClocks(20*time.Hour, l)
	w.eventually("another leader", func() bool { return w.leader() != l })
	if lead := w.entryLead(); lead > time.Hour || !l.alarmed(AlarmClock) {
		t.Errorf("entry time is %s ahead; alarm: %t", lead, l.alarmed(AlarmClock))
	}
}

// TestClocksWithoutMajority: the group serves under one leader although no two clocks
// of its live nodes agree.
func TestClocksWithoutMajority(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	w.same()
	l, f := w.leader(), w.followers()
	skewClocks(-45*time.Second, f[0])
	skewClocks(20*time.Hour, f[1])
	l.g.pollStatus(t.Context())
	if _, err := l.propose(20*time.Second, "set a 1"); err != nil {
		t.Fatalf("three different clocks: %v", err)
	}
	term := l.g.term()
	l.kill()
	for _, n := range f {
		if _, err := n.propose(20*time.Second, "set a 2"); err != nil {
			t.Fatalf("after %d terms: %v", n.g.term()-term, err)
		}
	}
	if lead := w.entryLead(); lead > time.Hour {
		t.Errorf("entry time is %s ahead", lead)
	}
}

// TestAllClocksJump: neither a change of the leader nor a restart lets entry time follow
// a jump of all clocks (H21). The operator can confirm the jump.
func TestAllClocksJump(t *testing.T) {
	const years = 2 * 365 * 24 * time.Hour
	w := newWorld(t, 3, fastTuning())
	w.start()
	w.entryLead()
	w.same()
	for _, jump := range []time.Duration{20 * time.Hour, years} {
		skewClocks(jump, w.nodes...)
		l := w.leader()
		w.eventually("another leader", func() bool {
			return w.leader() != l || l.g.TransferLeadership(t.Context(), cluster.NodeID{}) == nil
		})
		if lead := w.entryLead(); lead > time.Hour {
			t.Fatalf("after a jump of %s and a new leader, entry time is %s ahead", jump, lead)
		}
	}
	w.restartAll(years)
	if lead := w.entryLead(); lead > time.Hour {
		t.Fatalf("after a restart, entry time is %s ahead", lead)
	}
	for _, n := range w.nodes {
		if lead := time.Until(n.g.Now()); lead > time.Hour {
			t.Errorf("Now is %s ahead", lead)
		}
	}
	w.eventually("report of the lag", func() bool { return w.leader().g.Status().ClockLag > years-time.Hour })
	w.eventually("confirmation", func() bool { return w.leader().g.ConfirmTime(t.Context()) == nil })
	if lead := w.entryLead(); lead < years-time.Hour {
		t.Errorf("after the confirmation, entry time is %s ahead", lead)
	}
}

// TestConfirmationDuringHandover: a new leader may begin its term before it has applied the entry
// by which its predecessor confirmed a jump. Its stamps must not stay below that entry.
func TestConfirmationDuringHandover(t *testing.T) {
	before := time.Now()
	confirmed := before.Add(30 * 24 * time.Hour)
	c := leaderClock{wall: func() time.Time { return confirmed }}
	c.beginLeadership(uint64(before.UnixMilli()), true)
	c.observeEntryTime(uint64(confirmed.UnixMilli()), false)
	stamp := time.UnixMilli(int64(c.nextTimestamp()))
	if stamp.Before(confirmed.Truncate(time.Millisecond)) {
		t.Errorf("the next entry is stamped %s before the last one", confirmed.Sub(stamp))
	}
}

// TestClockAfterDowntime: entry time skips the hours in which all nodes were off.
func TestClockAfterDowntime(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	w.entryLead()
	w.same()
	w.restartAll(20 * time.Hour)
	if lead := w.entryLead(); lead < 19*time.Hour {
		t.Errorf("entry time advanced by %s", lead)
	}
}
