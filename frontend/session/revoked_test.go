package session

import (
	"errors"
	"log/slog"
	"net"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// A node that was cut off has missed the request to end the connections.
func TestRemovedAppPasswordEndsItsConnections(t *testing.T) {
	s, log := storetest.New(t), slog.New(slog.DiscardHandler)
	a := s.Account("anna@example.org", "secret")
	login, err := s.Lookup.Credentials(a)
	testkit.NoError(t, err)
	app, err := s.Commit.AddAppPassword(t.Context(), a, login, nil, "phone", []string{"imap"})
	testkit.NoError(t, err)
	checker, err := auth.New(s.Lookup, 1, nil, log)
	testkit.NoError(t, err)
	logins := &Logins{Lookup: s.Lookup, Auth: checker, Counts: new(auth.LoginCounts), Timeout: time.Minute}

	r := New(10, log)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	accepted, served := make(chan *Conn), make(chan error)
	go func() {
		served <- r.Serve(l, Protocol{Name: "imap", Run: func(c *Conn) {
			accepted <- c
			<-r.Closing()
		}})
	}()
	defer func() {
		if err := errors.Join(r.Shutdown(t.Context()), <-served); !errors.Is(err, ErrClosed) {
			t.Error(err)
		}
	}()
	logIn := func(password string) *Conn {
		client, err := net.Dial("tcp", l.Addr().String())
		testkit.NoError(t, err)
		t.Cleanup(func() { client.Close() })
		c := <-accepted
		exchange, err := logins.SASL(nil).Start("PLAIN")
		testkit.NoError(t, err)
		_, err = logins.Run(c, Dialogue{Exchange: exchange, Initial: []byte("\x00anna@example.org\x00" + password)})
		testkit.NoError(t, err)
		return c
	}
	phone, laptop := logIn(app), logIn("secret")
	testkit.NoError(t, r.KickRevoked(t.Context(), s.Lookup))
	testkit.NoError(t, phone.Ending())

	login, err = s.Lookup.Credentials(a)
	testkit.NoError(t, err)
	testkit.NoError(t, s.Commit.RemoveAppPassword(t.Context(), a.ID(), &login.Apps[0]))
	testkit.NoError(t, r.KickRevoked(t.Context(), s.Lookup))
	if phone.Ending() != ErrKicked || laptop.Ending() != nil {
		t.Errorf("with the app password: %v; with the password: %v", phone.Ending(), laptop.Ending())
	}

	login, err = s.Lookup.Credentials(a)
	testkit.NoError(t, err)
	app, err = s.Commit.AddAppPassword(t.Context(), a, login, nil, "tablet", []string{"imap"})
	testkit.NoError(t, err)
	tablet := logIn(app)
	testkit.NoError(t, s.Commit.ChangePreferences(t.Context(), a.ID(), func(p *lookup.Preferences) error {
		p.AppPasswordsOnly = true
		return nil
	}))
	testkit.NoError(t, r.KickRevoked(t.Context(), s.Lookup))
	if tablet.Ending() != nil || laptop.Ending() != ErrKicked {
		t.Errorf("once app passwords are required: %v; with the password: %v", tablet.Ending(), laptop.Ending())
	}
}
