package auth

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/session/sasl"
)

func addr(ip string) net.Addr { return &net.TCPAddr{IP: net.ParseIP(ip), Port: 1} }

const appPassword = "aaaa-bbbb-cccc-dddd-eeee-ffff"

// attempt logs in as user; the right password is "right", and "" stands for a wrong
// SCRAM proof. It returns the time spent before the check.
func attempt(t *testing.T, th *Throttle, from, user, password string) (waited time.Duration, rank Rank, err error) {
	return attemptFrom(t, th, addr(from), user, password)
}

func attemptFrom(t *testing.T, th *Throttle, from net.Addr, user, password string) (waited time.Duration, rank Rank, err error) {
	credentials := sasl.Credentials{User: user}
	if password != "" {
		credentials.Password = []byte(password)
	}
	begin := time.Now()
	err = th.Try(t.Context(), from, credentials, func(r Rank) (sasl.Identity, error) {
		waited, rank = time.Since(begin), r
		switch {
		case password == appPassword:
			return sasl.Identity{App: "phone"}, nil
		case r&appOnly != 0:
			return sasl.Identity{}, ErrThrottled
		case password == "right":
			return sasl.Identity{}, nil
		}
		return sasl.Identity{}, sasl.ErrCredentials
	})
	return waited, rank, err
}

// prompt fails the test unless user logs in without a pause and with this rank.
func prompt(t *testing.T, th *Throttle, from, user string, want Rank) {
	t.Helper()
	if d, rank, err := attempt(t, th, from, user, "right"); d != 0 || rank != want || err != nil {
		t.Fatalf("%s from %s: waited %s, rank %d (want %d), %v", user, from, d, rank, want, err)
	}
}

// checked makes a wrong attempt and reports whether the password was checked.
func checked(t *testing.T, th *Throttle, from, user, password string) bool {
	_, _, err := attempt(t, th, from, user, password)
	return errors.Is(err, sasl.ErrCredentials)
}

const office = "192.0.2.1"

func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		th := NewThrottle(nil)
		var last time.Duration
		for i := range refuseAfter {
			if i == 10 {
				ctx, cancel := context.WithCancel(t.Context())
				cancel()
				if err := th.Try(ctx, addr(office), sasl.Credentials{}, nil); !errors.Is(err, context.Canceled) {
					t.Errorf("cancelled: %v", err)
				}
			}
			d, _, err := attempt(t, th, office, "anna", fmt.Sprint(i))
			if d < last || (d == 0) != (i <= freeFailures) || !errors.Is(err, sasl.ErrCredentials) {
				t.Fatalf("guess %d waited %s after %s: %v", i, d, last, err)
			}
			last = d
		}
		if last != maxPause {
			t.Errorf("the longest pause is %s", last)
		}
		if _, _, err := attempt(t, th, office, "bo", "right"); !errors.Is(err, ErrThrottled) {
			t.Errorf("after %d failures: %v", refuseAfter, err)
		}
		if st, want := th.Stats(), (ThrottleStats{Places: 1, Delayed: refuseAfter - freeFailures, Refused: 1}); st != want {
			t.Errorf("%+v, want %+v", st, want)
		}
		prompt(t, th, "198.51.100.1", "anna", Stranger)
		time.Sleep(time.Duration(forget) * time.Second)
		prompt(t, th, office, "bo", Stranger)
		if n := th.Stats().Places; n != 0 {
			t.Errorf("%d sources left", n)
		}
	})
}

// Logging in between guesses gains nothing, and a known user stays fast meanwhile.
func TestSuccessKeepsOtherFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		th := NewThrottle(nil)
		prompt(t, th, office, "mallory", Stranger)
		for i := range 100 {
			if checked(t, th, office, "anna", fmt.Sprint(i)) != (i < refuseAfter) {
				t.Fatalf("guess %d", i)
			}
			prompt(t, th, office, "mallory", Known)
		}
		// Guesses at a known user are limited too.
		for i := range 100 {
			if checked(t, th, office, "Mallory", fmt.Sprint(i)) != (i < refuseAfter) {
				t.Fatalf("guess %d at a known user", i)
			}
		}
	})
}

func TestOldPasswordDoesNotLockOffice(t *testing.T) {
	for _, password := range []string{"old", ""} {
		synctest.Test(t, func(t *testing.T) {
			_, ths := newFabric(3)
			for i := range 100 {
				if checked(t, ths[i%3], office, "scanner", password) != (password != "" || i < refuseAfter) {
					t.Fatalf("attempt %d with %q", i, password)
				}
			}
			prompt(t, ths[0], office, "colleague", Suspect)
			time.Sleep(shareWait)
		})
	}
}

// The holder of an app password gets no more guesses at the account's password than a stranger,
// at any node and from any number of sources. The device keeps working meanwhile.
func TestAppPasswordResetsNothing(t *testing.T) {
	for sources, want := range map[int]int{1: refuseAfter, 200: 90} {
		synctest.Test(t, func(t *testing.T) {
			_, ths := newFabric(3)
			from := func(i int) string { return fmt.Sprintf("2001:db8:0:%x::1", i%sources) }
			for i := range sources {
				if _, _, err := attempt(t, ths[0], from(i), "anna", appPassword); err != nil {
					t.Fatal(err)
				}
			}
			guesses := 0
			for i := range 200 {
				if checked(t, ths[i%3], from(i), "anna", fmt.Sprint(i)) {
					guesses++
				}
				if waited, _, err := attempt(t, ths[(i+1)%3], from(i), "anna", appPassword); waited != 0 || err != nil {
					t.Fatalf("after %d guesses, the device waited %s: %v", i, waited, err)
				}
			}
			if guesses != want {
				t.Errorf("%d guesses from %d sources were checked, want %d", guesses, sources, want)
			}
			time.Sleep(shareWait)
		})
	}
}

// A stranger behind a shared address cannot use up the attempts of the customers there.
func TestStrangerAtOfficeSparesKnownUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		th := NewThrottle(nil)
		prompt(t, th, office, "anna", Stranger)
		prompt(t, th, office, "bo", Stranger)
		for i := range 2 * maxFailures {
			checked(t, th, office, fmt.Sprint("victim", i%4), "")
		}
		if checked(t, th, office, "victim0", "") || len(th.ListWarnings()) != 0 {
			t.Fatalf("the stranger is not refused, or is worth a warning: %q", th.ListWarnings())
		}
		prompt(t, th, office, "anna", Known)
		for i := range refuseAfter {
			if checked(t, th, office, "bo", fmt.Sprint(i)) != (i < freeFailures) {
				t.Fatalf("guess %d at a known user", i)
			}
		}
		prompt(t, th, office, "anna", Known)
		if w := th.ListWarnings(); len(w) != 1 || !strings.Contains(w[0].Text, office) {
			t.Errorf("a refused customer causes the warnings %q", w)
		}
	})
}

// Repeating a wrong password is no new failure, but it costs a hash each time.
func TestRepeatedPasswordsArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients, seconds = 20, 10
		th, end := NewThrottle(nil), time.Now().Add(seconds*time.Second)
		var checks atomic.Int64
		var wg sync.WaitGroup
		for i := range clients {
			wg.Go(func() {
				for n := 0; n < 1000 && time.Now().Before(end); n++ {
					if checked(t, th, fmt.Sprint("192.0.2.", i), "anna", "old") && time.Now().Before(end) {
						checks.Add(1)
					}
				}
			})
		}
		wg.Wait()
		if n := checks.Load(); n > clients+2*seconds {
			t.Errorf("%d checks in %d s", n, seconds)
		}
	})
}

// Each way to spread guesses has a bound, also when they are made at the same time.
func TestGuessesAreBounded(t *testing.T) {
	same := func(int) string { return office }
	in := func(format string, n int) func(int) string {
		return func(i int) string { return fmt.Sprintf(format, i%n) }
	}
	anna := func(i int) sasl.Credentials { return sasl.Credentials{User: "anna", Password: fmt.Append(nil, i)} }
	for _, c := range []struct {
		name        string
		from        func(int) string
		credentials func(int) sasl.Credentials
		result      error
		want        int
	}{
		{"one source", same, anna, sasl.ErrCredentials, refuseAfter},
		{"one password for many users", same, func(i int) sasl.Credentials { return sasl.Credentials{User: fmt.Sprint(i), Password: []byte("x")} }, sasl.ErrCredentials, refuseAfter},
		{"SCRAM", same, func(i int) sasl.Credentials { return sasl.Credentials{User: fmt.Sprint(i % 4)} }, sasl.ErrCredentials, maxFailures},
		{"probing the cache behind a full queue", same, anna, ErrBusy, 3 * freeFailures},
		{"a /56", in("2001:db8:0:%x::1", 256), anna, sasl.ErrCredentials, 90},
		{"a /48", in("2001:db8:0:%x00::1", 256), anna, sasl.ErrCredentials, 180},
		{"an outage is no guess", same, anna, cluster.ErrUnavailable, 500},
	} {
		synctest.Test(t, func(t *testing.T) {
			_, ths := newFabric(3)
			var made atomic.Int64
			var wg sync.WaitGroup
			for i := range 500 {
				wg.Go(func() {
					err := ths[i%3].Try(t.Context(), addr(c.from(i)), c.credentials(i), func(r Rank) (sasl.Identity, error) {
						if r&mustQueue == 0 {
							made.Add(1)
						}
						time.Sleep(100 * time.Millisecond)
						return sasl.Identity{}, c.result
					})
					if !errors.Is(err, c.result) && !errors.Is(err, ErrThrottled) && !errors.Is(err, ErrBusy) {
						t.Error(err)
					}
				})
			}
			wg.Wait()
			if n := int(made.Load()); n < c.want*3/4 || n > c.want+maxAttempts || len(ths[0].sites) != 0 {
				t.Errorf("%s: %d checks, want about %d; %d sites left", c.name, n, c.want, len(ths[0].sites))
			}
		})
	}
}

// Guessing from a /24 is limited, but its other addresses can still log in.
func TestSharedNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		th := NewThrottle(nil)
		prompt(t, th, office, "bo", Stranger)
		for i := range 500 {
			if checked(t, th, fmt.Sprint("192.0.2.", i%100), "anna", fmt.Sprint(i)) != (i < 100*spareFailures) {
				t.Fatalf("guess %d", i)
			}
		}
		prompt(t, th, office, "bo", Known)
		prompt(t, th, "192.0.2.200", "anna", Suspect)
	})
}

// An attempt does not wait behind a flood of attempts of a worse rank.
func TestQueue(t *testing.T) {
	for _, flood := range []Rank{Stranger, Suspect} {
		synctest.Test(t, func(t *testing.T) {
			q := newQueue(2)
			hash := func(r Rank, limit time.Duration) error {
				ctx, cancel := context.WithTimeout(WithRank(t.Context(), r), limit)
				defer cancel()
				leave, err := q.waitTurn(ctx)
				if err == nil {
					time.Sleep(100 * time.Millisecond)
					leave()
				}
				return err
			}
			var wg sync.WaitGroup
			for range 500 {
				wg.Go(func() {
					if err := hash(flood, 5*time.Second); err != nil && !errors.Is(err, ErrBusy) {
						t.Error(err)
					}
				})
			}
			synctest.Wait()
			if err := hash(flood-1, 150*time.Millisecond); err != nil {
				t.Errorf("during the flood: %v", err)
			}
			wg.Wait()
			if err := hash(Suspect, time.Millisecond); err != nil {
				t.Errorf("after the flood: %v", err)
			}
		})
	}
}

// Memory is bounded, and a source that keeps guessing is not evicted.
func TestThrottleMemory(t *testing.T) {
	h := newHistory()
	bad := client{netip.MustParseAddr(office), 1}
	for range 2 * maxFailures {
		h.recordFailure(bad, 0, 0)
	}
	for i := range maxRecords * 3 / 2 {
		source := netip.AddrFrom4([4]byte{byte(i >> 16), byte(i >> 8), byte(i), 1})
		h.recordFailure(client{source, 1}, 1, 0)
		h.recordSuccess(client{source, 2}, 0)
	}
	if len(h.sources) != maxRecords || len(h.networks) != maxRecords || len(h.known) != maxRecords {
		t.Errorf("%d sources, %d networks, %d known clients", len(h.sources), len(h.networks), len(h.known))
	}
	if n := len(h.sources[bad.source]); n != maxFailures {
		t.Errorf("%d failures of the worst source", n)
	}
}

func TestOrigin(t *testing.T) {
	one, _ := Origin(&net.TCPAddr{IP: net.ParseIP("2001:db8::1")})
	two, _ := Origin(&net.TCPAddr{IP: net.ParseIP("2001:db8::ffff:1")})
	other, _ := Origin(&net.TCPAddr{IP: net.ParseIP("2001:db8:0:1::1")})
	if one != two || one == other {
		t.Errorf("%v %v %v: one /64 is one place", one, two, other)
	}
	if _, ok := Origin(&net.UnixAddr{Name: "x"}); ok {
		t.Error("a unix socket has no place")
	}
}

func TestGuessIsTheSameInBothCharsets(t *testing.T) {
	th := NewThrottle(nil)
	// The user's page appends its code to the password, so a byte without a meaning must not hide a guess.
	for _, guess := range []string{"blåbär", "bl\xe5b\xe4r", "one\x00\x81", "two\x00\x81"} {
		if !checked(t, th, "192.0.2.1", "anna", guess) {
			t.Fatalf("%+q was not checked", guess)
		}
	}
	if repeated := th.Stats().Repeated; repeated != 1 {
		t.Errorf("%d guesses count as repeated, want 1", repeated)
	}
}
