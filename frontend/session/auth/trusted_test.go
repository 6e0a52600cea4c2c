package auth

import (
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

	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore/storetest"
)

const webmail = "203.0.113.80"

// findVisit returns the remote address of a login from peer while webmail is trusted. visitor may be empty.
func findVisit(peer, visitor string) net.Addr {
	var servers TrustedServers
	servers.SetNetworks([]netip.Prefix{netip.MustParsePrefix(webmail + "/32")})
	if visitor == "" {
		return servers.FindRemote(addr(peer), netip.Addr{})
	}
	return servers.FindRemote(addr(peer), netip.MustParseAddr(visitor))
}

func wantPromptLogin(t *testing.T, th *Throttle, from net.Addr, user, password string) {
	t.Helper()
	if waited, _, err := attemptFrom(t, th, from, user, password); waited != 0 || err != nil {
		t.Errorf("%s waited %s: %v", user, waited, err)
	}
}

func isChecked(t *testing.T, th *Throttle, from net.Addr, user string, guess int) bool {
	_, _, err := attemptFrom(t, th, from, user, fmt.Sprint(guess))
	return errors.Is(err, sasl.ErrCredentials)
}

func wantWarning(t *testing.T, th *Throttle, text string) {
	t.Helper()
	if w := th.ListWarnings(); len(w) != 1 || !strings.Contains(w[0].Text, text) {
		t.Errorf("the warnings are %q, want one with %q", w, text)
	}
}

// Only a trusted server chooses the address in the user's list of logins, and only a usable one.
func TestVisitorAddress(t *testing.T) {
	for _, c := range []struct{ peer, visitor, want string }{
		{webmail, "198.51.100.7", "198.51.100.7"},
		{webmail, "::ffff:10.0.0.7", "10.0.0.7"},
		{webmail, "2001:db8::7%eth0", "2001:db8::7"},
		{webmail, "", webmail},
		{webmail, "127.0.0.1", webmail},
		{webmail, "ff12::1", webmail},
		{office, "198.51.100.7", office},
		{"127.0.0.1", "198.51.100.7", "127.0.0.1"},
	} {
		got := ""
		counts := LoginCounts{Record: func(_ string, from net.Addr, _ sasl.Identity) { got = from.(*net.TCPAddr).IP.String() }}
		counts.Add("imap", findVisit(c.peer, c.visitor), sasl.Identity{}, nil)
		if got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestNamedGuesserLocksOutOnlyItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, ths := newFabric(3)
		ways := []net.Addr{findVisit(webmail, office), addr(office)}
		for i := range 100 {
			if isChecked(t, ths[i%3], ways[i%2], "anna", i) != (i < refuseAfter) {
				t.Fatalf("guess %d", i)
			}
		}
		for i := range 2 * crowdRate {
			wantPromptLogin(t, ths[0], findVisit(webmail, fmt.Sprint("198.51.100.", i)), "anna", "right")
		}
		if ths[0].Crowd.IsPresent() {
			t.Error("the clicks of webmail users count as a crowd")
		}
		wantPromptLogin(t, ths[0], findVisit(webmail, ""), "anna", "right")
		time.Sleep(shareWait)
	})
}

// The user's own logins give the guesser no further attempts.
func TestUnnamedGuesserLocksOutOneName(t *testing.T) {
	for _, visitor := range []string{"", webmail, "::1"} {
		synctest.Test(t, func(t *testing.T) {
			_, ths := newFabric(3)
			from := findVisit(webmail, visitor)
			wantPromptLogin(t, ths[0], from, "anna", appPassword)
			for i := range 100 {
				_, _, err := attemptFrom(t, ths[0], from, "anna", "right")
				isOpen := i < refuseAfter
				if (err == nil) != isOpen || isChecked(t, ths[i%3], from, "anna", i) != isOpen {
					t.Fatalf("guess %d, and the user's login: %v", i, err)
				}
			}
			wantWarning(t, ths[0], "trusted server "+webmail)
			wantPromptLogin(t, ths[1], from, "bo", "right")
			wantPromptLogin(t, ths[1], from, "anna", appPassword)
			wantPromptLogin(t, ths[1], addr(office), "anna", "right")
			time.Sleep(shareWait)
		})
	}
}

func TestUnnamedGuessesArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lasts = 5 * time.Minute
		const most = 120 + maxAttempts*int64(lasts/serverPause+10) // some are under way at the end
		_, ths := newFabric(3)
		from := findVisit(webmail, "")
		wantPromptLogin(t, ths[0], from, "anna", "right")
		wantPromptLogin(t, ths[0], from, "bo", appPassword)
		end := time.Now().Add(lasts)
		var guesses atomic.Int64
		var wg sync.WaitGroup
		for i := range 60 {
			wg.Go(func() {
				for time.Now().Before(end) && guesses.Load() <= most {
					isChecked(t, ths[i%3], from, fmt.Sprint("user", guesses.Add(1)), 0)
				}
			})
		}
		time.Sleep(time.Minute)
		wantPromptLogin(t, ths[1], from, "anna", "right")
		wantPromptLogin(t, ths[1], from, "bo", appPassword)
		wantPromptLogin(t, ths[1], findVisit(webmail, office), "cia", "right")
		if _, _, err := attemptFrom(t, ths[1], from, "disa", "right"); err != nil {
			t.Errorf("a new user: %v", err)
		}
		wantWarning(t, ths[1], "trusted server "+webmail)
		wg.Wait()
		if n := guesses.Load(); n > most {
			t.Errorf("%d guesses, want at most %d", n, most)
		}
	})
}

func TestSharedAddressIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		th := NewThrottle(nil)
		for i := range severalUsers {
			wantPromptLogin(t, th, addr(office), fmt.Sprint("user", i), "right")
		}
		for i := range refuseAfter + 1 {
			isChecked(t, th, addr(office), "anna", i)
		}
		wantWarning(t, th, "login.trusted_servers")
	})
}

// All nodes must derive the same virtual source, from any spelling of the name.
func TestVirtualSource(t *testing.T) {
	th := NewThrottle(nil)
	s := storetest.New(t)
	s.AddAccount("anna@example.org", "secret")
	th.Lookup = s.Lookup
	for _, user := range []string{"anna", "anna@example.org"} {
		source, err := th.findSource(findVisit(webmail, ""), user)
		if err != nil || source != netip.MustParseAddr("ffba:62d5:5f2f:140b::") {
			t.Errorf("%s: %s, %v", user, source, err)
		}
	}
}
