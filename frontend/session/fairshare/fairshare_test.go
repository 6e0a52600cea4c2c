package fairshare

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/mailstore"
)

// testNode is a scheduler on a simulated machine. Its time is that of a synctest bubble.
type testNode struct {
	*Scheduler
	t        *testing.T
	cores    chan struct{} // holds an element for each core that is in use
	runnable atomic.Int64  // goroutines that use or want a core, and those of other processes
	running  sync.WaitGroup
}

func newTestNode(t *testing.T, cores int) *testNode {
	n := &testNode{t: t, cores: make(chan struct{}, cores)}
	count := func() int { return int(n.runnable.Load()) + 1 }
	n.Scheduler = New(Machine{Cores: cores, CountRunnable: count}, nil, slog.New(slog.DiscardHandler))
	t.Cleanup(n.running.Wait)
	return n
}

// repeatCall calls fn in a new goroutine until the test ends.
func (n *testNode) repeatCall(fn func(context.Context)) {
	n.running.Go(func() {
		for n.t.Context().Err() == nil {
			fn(n.t.Context())
		}
	})
}

// computeSlice uses a core for one slice, pays for it, and adds it to used.
func (n *testNode) computeSlice(ctx context.Context, c *Client, used *atomic.Int64) {
	n.runnable.Add(1)
	n.cores <- struct{}{}
	<-time.After(slice)
	<-n.cores
	n.runnable.Add(-1)
	used.Add(int64(slice))
	c.Work(ctx, slice)
}

// startComputing starts sessions of an account that compute without end, and often reconnect.
// It returns their CPU time in nanoseconds.
func (n *testNode) startComputing(id mailstore.AccountID, sessions int) *atomic.Int64 {
	used := new(atomic.Int64)
	for range sessions {
		n.repeatCall(func(ctx context.Context) {
			c := n.Join(id)
			defer c.Leave()
			for range 50 {
				n.computeSlice(ctx, c, used)
			}
		})
	}
	return used
}

const lightAccount mailstore.AccountID = 100

// startLightUser starts a user who changes a flag at the given interval, and must never wait.
func (n *testNode) startLightUser(interval time.Duration) {
	c := n.Join(lightAccount)
	n.repeatCall(func(ctx context.Context) {
		began := time.Now()
		c.Work(ctx, 300*time.Microsecond)
		done, err := c.AdmitChange(ctx, 1)
		if err != nil {
			return
		}
		n.RecordChange(&mailstore.Event{Account: lightAccount, Rows: 3})
		done()
		if time.Since(began) > 0 {
			n.t.Error("the light account has waited")
		}
		// The odd addition makes it meet the slices and polls of others at every phase.
		<-time.After(interval + 37*time.Microsecond)
	})
}

// measureRates lets the load settle, and returns by how much each counter then grows in a second.
func measureRates(counters ...*atomic.Int64) []float64 {
	<-time.After(3 * time.Second)
	rates := make([]float64, len(counters))
	for i, c := range counters {
		rates[i] = -float64(c.Load())
	}
	<-time.After(2 * time.Second)
	for i, c := range counters {
		rates[i] = (rates[i] + float64(c.Load())) / 2
	}
	return rates
}

func expectCores(t *testing.T, who string, rate, least, most float64) {
	t.Helper()
	if cores := rate / float64(time.Second); cores < least || cores > most {
		t.Errorf("%s used %.2f cores, want %.2f to %.2f", who, cores, least, most)
	}
}

func TestHeavyAccountGetsWhatIsSpare(t *testing.T) {
	for name, x := range map[string]struct {
		cores         int
		foreign       int64         // runnable threads of other processes
		lightInterval time.Duration // 0 means that there is no light user
		least, most   float64
	}{
		"alone":                       {cores: 2, least: 1.99, most: 2.01},
		"alone on a busy machine":     {cores: 2, foreign: 5, least: 1.99, most: 2.01},
		"beside a calm user":          {cores: 2, lightInterval: 250 * time.Millisecond, least: 1.99, most: 2.01},
		"beside a busy user":          {cores: 2, lightInterval: 10 * time.Millisecond, least: 0.9, most: 1.2},
		"beside one on a big machine": {cores: 8, lightInterval: 10 * time.Millisecond, least: 6.5, most: 7.6},
		"with no core to spare":       {cores: 2, foreign: 1, lightInterval: 10 * time.Millisecond, least: 0.06, most: 0.13},
		"on an overloaded machine":    {cores: 2, foreign: 2, lightInterval: 10 * time.Millisecond, least: 0.045, most: 0.055},
		"there beside a calm user":    {cores: 2, foreign: 2, lightInterval: 250 * time.Millisecond, least: 1.99, most: 2.01},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newTestNode(t, x.cores)
				n.runnable.Add(x.foreign)
				if x.lightInterval > 0 {
					n.startLightUser(x.lightInterval)
				}
				rates := measureRates(n.startComputing(1, 12))
				expectCores(t, "the heavy account", rates[0], x.least, x.most)
				if x.lightInterval == 0 && n.Delayed() != 0 {
					t.Errorf("delayed by %v", n.Delayed())
				}
			})
		})
	}
}

func TestHeavyAccountsGetEqualShares(t *testing.T) {
	for name, x := range map[string]struct {
		lightInterval time.Duration
		least, most   float64
	}{
		"alone":              {least: 1.8, most: 2.2},
		"beside a calm user": {lightInterval: 250 * time.Millisecond, least: 1.7, most: 2.2},
		"beside a busy user": {lightInterval: 10 * time.Millisecond, least: 1, most: 1.7},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newTestNode(t, 4)
				if x.lightInterval > 0 {
					n.startLightUser(x.lightInterval)
				}
				rates := measureRates(n.startComputing(1, 20), n.startComputing(2, 3))
				expectCores(t, "the account with 20 sessions", rates[0], x.least, x.most)
				expectCores(t, "the account with 3 sessions", rates[1], x.least, x.most)
			})
		})
	}
}

func TestUnusedShareGoesToTheOtherAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 4)
		rates := measureRates(n.startComputing(1, 20), n.startComputing(2, 1))
		expectCores(t, "the account with 20 sessions", rates[0], 2.8, 3.2)
		expectCores(t, "the account with one session", rates[1], 0.8, 1.01)
	})
}

// A session on a spare core does not starve the other sessions of its account.
func TestSessionsOfAnAccountTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 2)
		n.startLightUser(10 * time.Millisecond)
		var used [4]atomic.Int64
		for i := range used {
			c := n.Join(1)
			n.repeatCall(func(ctx context.Context) { n.computeSlice(ctx, c, &used[i]) })
		}
		for _, rate := range measureRates(&used[0], &used[1], &used[2], &used[3]) {
			expectCores(t, "a session", rate, 0.1, 0.5)
		}
	})
}

// During congestion, only an account that changes mail has to leave the last idle core alone.
func TestReaderGetsSpareCoreDuringCongestion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 2)
		// The light user finds the machine full of its own work, which ends at once.
		light := n.Join(lightAccount)
		n.repeatCall(func(ctx context.Context) {
			n.runnable.Add(2)
			light.Work(ctx, 100*time.Microsecond)
			n.runnable.Add(-2)
			<-time.After(10037 * time.Microsecond)
		})
		used := n.startComputing(1, 2)
		expectCores(t, "an account that only reads", measureRates(used)[0], 0.8, 1.2)

		n.repeatCall(func(context.Context) {
			n.RecordChange(&mailstore.Event{Account: 1, Rows: 100})
			<-time.After(100 * time.Millisecond)
		})
		expectCores(t, "an account that also changes mail", measureRates(used)[0], 0.04, 0.06)
	})
}

func TestLongTurnsLeaveSpareCoresAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 2)
		n.startLightUser(10 * time.Millisecond)
		c, used := n.Join(1), new(atomic.Int64)
		n.repeatCall(func(ctx context.Context) {
			<-time.After(10 * time.Millisecond)
			used.Add(int64(10 * time.Millisecond))
			c.Work(ctx, 10*time.Millisecond)
		})
		expectCores(t, "the heavy account", measureRates(used)[0], 0.11, 0.14)
	})
}

func TestBackgroundWorkGetsOnlyIdleCores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 2)
		n.startLightUser(250 * time.Millisecond)
		c, background := n.JoinBackground(), new(atomic.Int64)
		n.repeatCall(func(ctx context.Context) { n.computeSlice(ctx, c, background) })
		expectCores(t, "the background work on an idle node", measureRates(background)[0], 0.95, 1.01)

		rates := measureRates(background, n.startComputing(1, 4))
		expectCores(t, "the background work beside a heavy account", rates[0], 0.1, 0.35)
		expectCores(t, "the heavy account", rates[1], 1.45, 2)
	})
}

func TestWaitEndsWithTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 2)
		n.runnable.Add(2)
		n.startLightUser(10 * time.Millisecond)
		<-time.After(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		var sessions sync.WaitGroup
		for range 4 {
			sessions.Go(func() { n.Join(1).Work(ctx, time.Minute) })
		}
		sessions.Wait()
		if took := time.Since(began); took != time.Second {
			t.Errorf("the sessions waited for %v", took)
		}
	})
}

func TestIdleAccountsAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t, 2)
		n.Join(1).Leave()
		n.Join(2)
		n.RecordChange(&mailstore.Event{Account: 4, Rows: 100_000})
		<-time.After(2 * time.Minute)
		n.Join(3)
		if len(n.accounts) != 2 || len(n.heavy) != 0 {
			t.Errorf("accounts: %v; heavy: %v", n.accounts, n.heavy)
		}
	})
}
