package fairshare

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

// startChanging starts sessions of an account that change messages without end, at three rows each.
// It returns the number of changed messages.
func (n *testNode) startChanging(id mailstore.AccountID, sessions int, roundTrip time.Duration) *atomic.Int64 {
	changed := new(atomic.Int64)
	for range sessions {
		c := n.Join(id)
		n.repeatCall(func(ctx context.Context) {
			messages, done, err := c.Piece(ctx, 1000)
			if err != nil {
				return
			}
			defer done()
			<-time.After(roundTrip)
			n.RecordChange(&mailstore.Event{Account: id, Rows: 3 * messages})
			changed.Add(int64(messages))
		})
	}
	return changed
}

func TestRateOfLargeChanges(t *testing.T) {
	const near, far = 4 * time.Millisecond, 20 * time.Millisecond
	for name, x := range map[string]struct {
		roundTrip, lightInterval time.Duration
		least, most              float64 // messages in a second
	}{
		"alone":                     {near, 0, 700_000, 800_000},
		"beside a calm user":        {near, 250 * time.Millisecond, 300_000, 400_000},
		"beside a less calm user":   {near, 40 * time.Millisecond, 100_000, 250_000},
		"beside a busy user":        {near, 10 * time.Millisecond, 1000, 1500},
		"far apart and a busy user": {far, 10 * time.Millisecond, 10_000, 20_000},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newTestNode(t, 2)
				if x.lightInterval > 0 {
					n.startLightUser(x.lightInterval)
				}
				if rate := measureRates(n.startChanging(1, 16, x.roundTrip))[0]; rate < x.least || rate > x.most {
					t.Errorf("%.0f messages in a second, want %.0f to %.0f", rate, x.least, x.most)
				}
			})
		})
	}
}

// An account must not take the wait behind its own pieces for distance, and send still more.
func TestOwnQueueDoesNotWidenTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const applyTime = 6 * time.Millisecond // of a piece on a slow node
		n := newTestNode(t, 2)
		n.startLightUser(250 * time.Millisecond)
		<-time.After(time.Second)
		log := make(chan struct{}, 1)
		var unanswered atomic.Int64
		for range 64 {
			c := n.Join(1)
			n.repeatCall(func(ctx context.Context) {
				messages, done, err := c.Piece(ctx, logLimits[shared].piece)
				if err != nil {
					return
				}
				defer done()
				unanswered.Add(int64(messages))
				log <- struct{}{}
				<-time.After(applyTime)
				<-log
				unanswered.Add(-int64(messages))
			})
		}
		for range 100 {
			<-time.After(11 * time.Millisecond)
			if ahead := unanswered.Load(); ahead > 2000 {
				t.Fatalf("another user finds %d messages ahead in the log", ahead)
			}
		}
	})
}

func TestPieceSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 2)
		c := n.Join(1)
		expectPiece := func(when string, want int) {
			t.Helper()
			got, done, err := c.Piece(t.Context(), 1000)
			testkit.NoError(t, err)
			done()
			if got != want {
				t.Errorf("%s: %d messages, want %d", when, got, want)
			}
		}
		n.RecordChange(&mailstore.Event{Account: 1})
		n.RecordChange(&mailstore.Event{Account: 1, Rows: 10_000})
		expectPiece("after its own light change", 1000)
		n.RecordChange(&mailstore.Event{Account: 2})
		expectPiece("just after one change of another", 500)
		for range 2 * calmRate {
			<-time.After(10 * time.Millisecond)
			n.RecordChange(&mailstore.Event{Account: 2})
		}
		expectPiece("just after many", 40)
		<-time.After(time.Second)
		expectPiece("a second later", 500)
		<-time.After(lightPresence)
		expectPiece("when the other has gone", 1000)
	})
}

// Changes through other nodes and large bodies use the same share. Since strangers can cause them
// by deliveries, they only slow the account's own changes, and never stop them.
func TestAllChangesOfAnAccountAreCharged(t *testing.T) {
	for name, e := range map[string]mailstore.Event{
		"rows":   {Account: 1, Rows: 1000},
		"bodies": {Account: 1, Octets: 10 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newTestNode(t, 2)
				n.startLightUser(10 * time.Millisecond)
				n.repeatCall(func(context.Context) {
					n.RecordChange(&e)
					<-time.After(10 * time.Millisecond)
				})
				<-time.After(time.Minute)
				began := time.Now()
				done, err := n.Join(1).AdmitChange(t.Context(), 1)
				testkit.NoError(t, err)
				done()
				if took := time.Since(began); took < maxChangeDelay/2 || took > maxChangeDelay {
					t.Errorf("the change waited for %v", took)
				}
			})
		})
	}
}

// Congestion leaves an account more small changes than a light account can make.
func TestSmallChangesDuringCongestion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 2)
		n.runnable.Add(4)
		n.startLightUser(10 * time.Millisecond)
		c, changes := n.Join(1), new(atomic.Int64)
		n.repeatCall(func(ctx context.Context) {
			c.Work(ctx, 50*time.Microsecond)
			done, err := c.AdmitChange(ctx, 1)
			if err != nil {
				return
			}
			defer done()
			<-time.After(time.Millisecond)
			n.RecordChange(&mailstore.Event{Account: 1, Rows: 3})
			changes.Add(1)
		})
		lightRate := float64(heavyUsage) / float64(costPerEntry)
		if rate := measureRates(changes)[0]; rate < 1.3*lightRate || rate > 2*lightRate {
			t.Errorf("%.0f changes in a second; a light account makes up to %.0f", rate, lightRate)
		}
	})
}

// An account that was slowed down must not pass for a light one at other nodes. Two such accounts
// would slow each other down for ever.
func TestSlowedAccountStaysHeavy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 1)
		n.startLightUser(10 * time.Millisecond)
		n.startChanging(1, 1, time.Millisecond)
		<-time.After(10 * time.Second)
		for range 1000 {
			<-time.After(time.Millisecond)
			n.mu.Lock()
			isHeavy := n.accounts[1].isHeavy(time.Now())
			n.mu.Unlock()
			if !isHeavy {
				t.Fatal("the account is light")
			}
		}
	})
}
