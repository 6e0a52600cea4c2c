package auth

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore/lookup"
)

// Timeouts in the hashing queue lock nobody out, and only a few can probe the cache.
func TestFullQueue(t *testing.T) {
	for _, c := range []struct{ sources, probes int }{{1, freeFailures}, {256, 90}} {
		synctest.Test(t, func(t *testing.T) {
			a, err := New(nil, 1, nil, nil)
			testkit.NoError(t, err)
			a.cache.Add(1, 0, []byte("right"), nil)
			leave, err := a.work.waitTurn(t.Context())
			testkit.NoError(t, err)
			th := NewThrottle(nil)
			login := func(i int, password string) error {
				credentials := sasl.Credentials{User: fmt.Sprint(i), Password: []byte(password)}
				return th.Try(t.Context(), addr(fmt.Sprintf("2001:db8:0:%x::1", i%c.sources)), credentials, func(r Rank) (id sasl.Identity, _ error) {
					ctx, cancel := context.WithTimeout(WithRank(t.Context(), r), time.Second)
					defer cancel()
					_, ok, err := a.checkPassword(ctx, &lookup.Login{Account: 1}, credentials.Password)
					if err == nil && !ok {
						return id, sasl.ErrCredentials
					}
					return id, err
				})
			}
			for i := range 200 {
				if err := login(i, "right"); (err == nil) != (i < c.probes) {
					t.Errorf("a cached password after %d timeouts: %v", i, err)
				}
				if err := login(i, "not cached"); !errors.Is(err, ErrBusy) {
					t.Fatalf("after %d timeouts: %v", i, err)
				}
			}
			leave()
			if err := login(200, "right"); err != nil || th.Stats() != (ThrottleStats{}) {
				t.Errorf("with an empty queue: %v, %+v", err, th.Stats())
			}
		})
	}
}
