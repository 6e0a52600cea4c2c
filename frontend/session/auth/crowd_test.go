package auth

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/frontend/session/sasl"
)

// The hashes of the crowd take 75 seconds on the simulated clock.
func TestCrowdWaits(t *testing.T) {
	for _, networks := range []int{1500, 1} {
		synctest.Test(t, func(t *testing.T) {
			th, q := NewThrottle(nil), newQueue(2)
			check := func(r Rank) (sasl.Identity, error) {
				_, err := q.runCheck(WithRank(t.Context(), r), func() bool {
					time.Sleep(100 * time.Millisecond)
					return true
				})
				return sasl.Identity{}, err
			}
			var clients sync.WaitGroup
			for i := range 1500 {
				clients.Go(func() {
					from := addr(fmt.Sprintf("2001:db8:%x::1", i%networks))
					if err := th.Try(t.Context(), from, sasl.Credentials{User: fmt.Sprint(i)}, check); err != nil {
						t.Error(err)
					}
				})
			}
			clients.Wait()
			if want := networks > 1; th.Crowd.IsPresent() != want || (th.Crowd.ListNotes() != nil) != want {
				t.Errorf("from %d networks: %v", networks, th.Crowd.ListNotes())
			}
			time.Sleep(crowdShown)
			if th.Crowd.IsPresent() || th.Crowd.ListNotes() != nil || th.Crowd.CountWaiting() != 0 {
				t.Error("the crowd does not end")
			}
		})
	}
}

// A wrong password keeps its turn twice as long, and the wait behind it is bounded.
func TestGuessesGetHalfTheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQueue(1)
		guess := func() bool {
			time.Sleep(MaxWait + time.Second)
			return false
		}
		for i, want := range []error{nil, ErrBusy, nil} {
			if _, err := q.runCheck(t.Context(), guess); !errors.Is(err, want) {
				t.Errorf("guess %d: %v", i, err)
			}
		}
	})
}

// Clients with known passwords form no queue, but they need the CPU too.
func TestCrowdWithoutQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Crowd
		for _, sources := range []int{crowdRate - 1, crowdRate} {
			for i := range 100 {
				c.beginLogin(netip.AddrFrom4([4]byte{192, 0, 2, byte(i % sources)}))
				c.endLogin()
			}
			if c.IsPresent() != (sources == crowdRate) || c.ListNotes() != nil {
				t.Errorf("%d sources: %t, %v", sources, c.IsPresent(), c.ListNotes())
			}
		}
	})
}
