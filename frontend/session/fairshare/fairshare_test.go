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

func newScheduler() *Scheduler { return New(2, nil, slog.New(slog.DiscardHandler)) }

// Each load takes a millisecond per call. share is the number of calls per second
// that a budget pays for.
var loads = map[string]struct {
	call  func(context.Context, *Client)
	share int64
}{
	"cpu": {func(ctx context.Context, c *Client) {
		m := c.Meter(ctx)
		<-time.After(time.Millisecond)
		m.Tick()
	}, 200},
	"commands": {func(ctx context.Context, c *Client) {
		c.Begin(ctx, 0, 0)
		<-time.After(time.Millisecond)
		c.End()
	}, 200},
	"log": {func(ctx context.Context, c *Client) {
		if _, done, err := c.Piece(ctx, smallPiece); err == nil {
			<-time.After(time.Millisecond)
			done()
		}
	}, 20},
}

// run repeats call in 16 sessions of each account until the test ends, and counts
// the calls. The sessions reconnect after each call.
func run(t *testing.T, s *Scheduler, call func(context.Context, *Client), ids ...mailstore.AccountID) *atomic.Int64 {
	var calls atomic.Int64
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for i := range 16 * len(ids) {
		wg.Go(func() {
			for t.Context().Err() == nil {
				c := s.Join(ids[i%len(ids)])
				call(t.Context(), c)
				c.Leave()
				calls.Add(1)
			}
		})
	}
	return &calls
}

func TestShares(t *testing.T) {
	for name, load := range loads {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScheduler()
				s.Active(2)
				calls := run(t, s, load.call, 1)
				<-time.After(500 * time.Millisecond)
				if d := s.Delayed(); d != 0 {
					t.Errorf("delayed by %v while alone", d)
				}

				calls.Store(0)
				other := s.Join(2)
				for range 50 {
					begin := time.Now()
					other.Begin(t.Context(), time.Millisecond, 0)
					other.End()
					if time.Since(begin) != 0 {
						t.Fatal("the light account was delayed")
					}
					<-time.After(100 * time.Millisecond)
				}
				if n, want := calls.Load(), 5*load.share; n < want-40 || n > want+40 {
					t.Errorf("%d calls beside another account, want about %d", n, want)
				}

				<-time.After(5500 * time.Millisecond)
				before := s.Delayed()
				<-time.After(time.Second)
				if s.Delayed() != before {
					t.Error("still delayed after the other account has gone")
				}
			})
		})
	}
}

func TestHeavyAccountsDoNotDelayEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScheduler()
		run(t, s, loads["commands"].call, 1, 2)
		<-time.After(300 * time.Millisecond)
		before := s.Delayed()
		<-time.After(300 * time.Millisecond)
		if s.Delayed() != before {
			t.Error("delayed without a light account")
		}
	})
}

func TestPieceSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScheduler()
		c := s.Join(1)
		for _, step := range []struct {
			active mailstore.AccountID
			want   int
		}{{1, 1000}, {2, smallPiece}, {1, smallPiece}, {1, 1000}} {
			<-time.After(memory * 2 / 3)
			s.Active(step.active)
			n, done, err := c.Piece(t.Context(), 1000)
			if n != step.want || err != nil {
				t.Fatalf("%+v: %d, %v", step, n, err)
			}
			done()
		}
	})
}

func TestIdleAccountsAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScheduler()
		s.Join(1).Leave()
		s.Join(2)
		<-time.After(2 * time.Minute)
		s.Join(3)
		if s.accounts[1] != nil || len(s.accounts) != 2 {
			t.Errorf("accounts: %v", s.accounts)
		}
	})
}
