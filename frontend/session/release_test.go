package session

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
)

// connectSilently gives a Registry a connection whose client sends nothing.
func connectSilently(r *Registry, run func(*Conn)) {
	near, _ := net.Pipe()
	r.startConn(near, Protocol{Name: "imap", Run: run})
}

func TestClientsLeaveGradually(t *testing.T) {
	for clients, want := range map[int]time.Duration{20: 0, 220: time.Second, 2999: releaseTime - releasePause} {
		synctest.Test(t, func(t *testing.T) {
			r := New(10, slog.New(slog.DiscardHandler))
			for range clients {
				connectSilently(r, func(c *Conn) {
					if _, err := c.Raw.Read(make([]byte, 1)); c.Ending() != ErrShutdown {
						t.Errorf("the read ended with %v, and the connection with %v", err, c.Ending())
					}
				})
			}
			go r.ReleaseGradually(t.Context())
			for _, percent := range []int{50, 0} {
				time.Sleep(want / 2)
				synctest.Wait()
				left := len(r.Sessions())
				if 100*left > percent*clients || want > 0 && 100*left < (percent-10)*clients {
					t.Errorf("%d of %d clients are left, want %d %%", left, clients, percent)
				}
			}
			if err := r.Shutdown(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
}

// A session that hangs keeps no other from its last line, and later clients are served.
func TestReleaseAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(10, slog.New(slog.DiscardHandler))
		connectSilently(r, func(*Conn) { <-r.Closing() })
		connectSilently(r, func(c *Conn) {
			if _, err := c.Raw.Read(make([]byte, 1)); c.Ending() != ErrShutdown || c.Context.Err() != nil {
				t.Errorf("the read ended with %v, and the connection with %v", err, c.Ending())
			}
		})
		if left := r.ReleaseAll(); left != 1 || r.IsClosed() {
			t.Errorf("%d clients have left; the registry is closed: %t", left, r.IsClosed())
		}
		if err := r.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// runOneClient calls run for one connection, on a simulated clock.
func runOneClient(t *testing.T, run func(*testing.T, *Conn)) {
	synctest.Test(t, func(t *testing.T) {
		r := New(10, slog.New(slog.DiscardHandler))
		connectSilently(r, func(c *Conn) { run(t, c) })
		r.done.Wait()
		if err := r.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestHandshakeGetsAMinute(t *testing.T) {
	runOneClient(t, func(t *testing.T, c *Conn) {
		began := time.Now()
		if _, err := c.StartTLS(new(tls.Config)); err == nil || time.Since(began) != time.Minute {
			t.Errorf("after %s: %v", time.Since(began), err)
		}
	})
}

// slowChecker accepts any password after a minute in the queue.
type slowChecker struct{ sasl.Authenticator }

func (slowChecker) Plain(ctx context.Context, _, _ string) (sasl.Identity, error) {
	time.Sleep(time.Minute)
	return sasl.Identity{Account: 1}, ctx.Err()
}

func TestQueueCausesNoRefusal(t *testing.T) {
	runOneClient(t, func(t *testing.T, c *Conn) {
		logins := &Logins{Auth: slowChecker{}, Throttle: auth.NewThrottle(nil), Timeout: 5 * time.Second}
		exchange, err := logins.SASL(nil).Start(sasl.Plain)
		if err != nil {
			t.Error(err)
			return
		}
		if _, done, err := logins.stepExchange(c, exchange, []byte("\x00anna\x00secret")); !done || err != nil {
			t.Errorf("after a long wait: %t, %v", done, err)
		}
		if err := c.avoidRefusal(auth.ErrBusy); !errors.Is(err, auth.ErrBusy) || c.Context.Err() == nil {
			t.Errorf("after too long a wait, the connection is open for a refusal: %v", err)
		}
	})
}
