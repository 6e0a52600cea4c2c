package imap

import (
	"context"
	"log/slog"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
)

// slowAuth lets something happen between what a login goes by and its end.
type slowAuth struct {
	*auth.Authenticator
	meanwhile func()
}

func (a slowAuth) Plain(ctx context.Context, user, password string) (sasl.Identity, error) {
	id, err := a.Authenticator.Plain(ctx, user, password)
	a.meanwhile()
	return id, err
}

// TestLoginTakenBack checks that a login in progress does not survive a password
// change or suspension.
func TestLoginTakenBack(t *testing.T) {
	for name, change := range map[string]func(*kit) error{
		"password": func(k *kit) error { return k.stack.Commit.SetPassword(t.Context(), k.alice, []byte("another one")) },
		"suspend":  func(k *kit) error { return k.stack.Commit.SuspendAccount(t.Context(), k.alice) },
		"nothing":  func(*kit) error { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			var k *kit
			k = newKit(t, func(c *Config) {
				a, err := auth.New(c.Lookup, 1, nil, slog.New(slog.DiscardHandler))
				testkit.NoError(t, err)
				c.Logins.Auth = slowAuth{a, func() {
					if err := change(k); err != nil {
						t.Error(err)
					}
				}}
				c.Logins.Confirmer = a
			})
			c := k.dial()
			c.line()
			_, tagged := c.do("LOGIN alice@example.org secret")
			if ok := strings.HasPrefix(tagged, "OK"); ok != (name == "nothing") {
				t.Error(tagged)
			}
			if _, tagged := c.do("SELECT INBOX"); strings.HasPrefix(tagged, "OK") != (name == "nothing") {
				t.Error(tagged)
			}
			if n := k.srv.connections(k.alice); name != "nothing" && n != 0 {
				t.Errorf("%d connections of the account", n)
			}
		})
	}
}

// connections returns how many an account has.
func (s *Server) connections(a mailstore.AccountID) int {
	return len(slices.DeleteFunc(s.conns.Sessions(), func(i SessionInfo) bool { return i.Account != a }))
}

// Every login leaves one line in the mail log, and an outage is not reported as a
// wrong password.
func TestLoginLog(t *testing.T) {
	testkit.MarkSlow(t)
	var out strings.Builder
	log := maillog.New(&out, maillog.Plain, nil)
	k := newKit(t, nil)
	behind(k, func(c *Config) {
		a, err := auth.New(c.Lookup, 1, nil, slog.New(slog.DiscardHandler))
		testkit.NoError(t, err)
		c.Logins.Auth, c.Logins.Throttle, c.Logins.MailLog = a, auth.NewThrottle(nil), log
	}, false)
	c := k.through("192.0.2.1")
	c.line()
	c.gets("LOGIN alice@example.org old", "NO [AUTHENTICATIONFAILED]")
	c.gets("LOGIN alice@example.org old", "NO [AUTHENTICATIONFAILED]")
	k.stack.Unavailable(true)
	c.gets("LOGIN alice@example.org secret", "NO [UNAVAILABLE] The server can't check passwords just now")
	k.stack.Unavailable(false)
	c.ok("LOGIN alice secret")
	log.Flush()
	got := regexp.MustCompile(`time=\S+ level=INFO |account=\w+ `).ReplaceAllString(out.String(), "")
	if got != `msg="login refused" remote=192.0.2.1 protocol=imap reason=wrong-password user=alice@example.org
msg="login refused" remote=192.0.2.1 protocol=imap reason=repeated user=alice@example.org
msg="login refused" remote=192.0.2.1 protocol=imap reason=unavailable user=alice@example.org
msg=login remote=192.0.2.1 protocol=imap user=alice
` {
		t.Error(got)
	}
}

// ID names the visitor of the next login, but only for a trusted server.
func TestVisitorInID(t *testing.T) {
	var out strings.Builder
	log := maillog.New(&out, maillog.Off, nil)
	var servers auth.TrustedServers
	servers.SetNetworks([]netip.Prefix{netip.MustParsePrefix("192.0.2.80/32")})
	k := newKit(t, nil)
	behind(k, func(c *Config) {
		c.Logins.Servers = &servers
		c.Logins.MailLog = log
	}, false)
	for notes, from := range []string{"192.0.2.80", "192.0.2.1"} {
		c := k.through(from)
		c.line()
		for _, fields := range []string{`("name" "x-originating-ip" "X-Originating-IP" "2001:db8::7")`, `("x-originating-ip" "a b")`} {
			c.ok("ID " + fields)
			c.ok("LOGIN alice@example.org secret")
			c.ok(`ID ("x-originating-ip" "198.51.100.9")`)
			c.ok("UNAUTHENTICATE")
		}
		if got := servers.ListNotes(); len(got) != notes {
			t.Errorf("after %s, the notes are %v", from, got)
		}
	}
	log.Flush()
	got := regexp.MustCompile(`remote=\S+( visitor=\S+)?`).FindAllString(out.String(), -1)
	want := []string{"remote=192.0.2.80 visitor=2001:db8::7", "remote=192.0.2.80 visitor=unknown", "remote=192.0.2.1", "remote=192.0.2.1"}
	if !slices.Equal(got, want) {
		t.Errorf("the log has %q, want %q", got, want)
	}
}
