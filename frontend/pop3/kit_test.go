package pop3

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/admission/admissiontest"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

const (
	password = " two  words "
	login    = "C: USER anna@example.org\nC: PASS " + password + "\nS: +OK\n"
)

// kit is a server with the account anna@example.org. It fails the test if the server logs an error.
type kit struct {
	testing.TB
	stack           *storetest.Stack
	anna            *lookup.Account
	srv             *Server
	plain, implicit string // addresses
}

func (k *kit) Write(line []byte) (int, error) {
	k.Errorf("the server logs %s", line)
	return len(line), nil
}

// newKit puts the messages into INBOX.
func newKit(t testing.TB, plaintext bool, messages ...string) *kit {
	return newKitWith(t, storetest.Options{GiveUp: time.Millisecond}, plaintext, messages...)
}

func newKitWith(t testing.TB, opts storetest.Options, plaintext bool, messages ...string) *kit {
	k := &kit{TB: t, stack: storetest.NewWith(t, opts)}
	k.anna = k.stack.Account("anna@example.org", password)
	k.appendMessages(0, messages...)
	log := slog.New(slog.NewTextHandler(k, &slog.HandlerOptions{Level: slog.LevelError}))
	checker, err := auth.New(k.stack.Lookup, 1, nil, log)
	testkit.NoError(t, err)
	k.srv = New(Config{
		Conns:  session.New(2, log),
		Logins: &session.Logins{Lookup: k.stack.Lookup, Auth: checker, Confirmer: checker, Counts: new(auth.LoginCounts), Timeout: time.Minute},
		Commit: k.stack.Commit, AllowPlaintext: func() bool { return plaintext }, Logger: log,
		TLS: testkit.NewTLSConfig(),
	})
	gate := admissiontest.NewGate(4, 4)
	done := make(chan error, 2)
	for _, addr := range []*string{&k.plain, &k.implicit} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		testkit.NoError(t, err)
		*addr = l.Addr().String()
		l = gate.Listen(l, admission.Service{FormatRefusal: k.srv.FormatRefusal})
		go func() { done <- k.srv.Serve(l, addr == &k.implicit) }()
	}
	t.Cleanup(func() {
		if err := errors.Join(k.srv.cfg.Conns.Shutdown(context.Background()), <-done, <-done); !errors.Is(err, session.ErrClosed) {
			t.Error(err)
		}
		if used, open := k.srv.memory.Stats().Used, k.srv.Counters.Open.Load(); used != 0 || open != 0 {
			t.Errorf("%d bytes and %d connections remain", used, open)
		}
	})
	return k
}

func (k *kit) findInbox() mailstore.Mailbox {
	box, err := k.anna.Mailbox(lookup.Inbox)
	testkit.NoError(k, err)
	return box
}

func (k *kit) appendMessages(flags mailstore.Flags, messages ...string) {
	for _, raw := range messages {
		m, err := ingest.Message([]byte(raw))
		testkit.NoError(k, err)
		_, err = k.stack.Commit.Append(k.Context(), k.anna, k.findInbox().ID, []commit.AppendMessage{{Message: m, Placement: commit.Placement{Flags: flags}}}, 0)
		testkit.NoError(k, err)
	}
}

func (k *kit) wantMessages(n uint32) {
	k.Helper()
	if got := k.findInbox().Exists; got != n {
		k.Errorf("INBOX has %d messages, want %d", got, n)
	}
}

type client struct {
	k    *kit
	conn net.Conn
	r    *bufio.Reader
}

func (k *kit) connect(addr string) *client {
	conn, err := net.Dial("tcp", addr)
	testkit.NoError(k, err)
	k.Cleanup(func() { conn.Close() })
	testkit.NoError(k, conn.SetDeadline(time.Now().Add(2*time.Minute)))
	return &client{k, conn, bufio.NewReader(conn)}
}

func (k *kit) dial() *client  { return k.connect(k.plain).play("S: +OK altmail ready") }
func (k *kit) logIn() *client { return k.dial().play(login + "S: +OK Logged in") }

func (c *client) startTLS() *client {
	c.conn = tls.Client(c.conn, &tls.Config{InsecureSkipVerify: true})
	c.r.Reset(c.conn)
	return c
}

// play sends the lines "C:", consecutive ones together. It expects lines that begin as the
// lines "S:" do, and lines that equal the lines "=:". "S: EOF" expects the end of the connection.
func (c *client) play(transcript string) *client {
	c.k.Helper()
	var pending strings.Builder
	for line := range strings.Lines(strings.TrimSpace(transcript) + "\nend") {
		who, text, _ := strings.Cut(strings.Trim(line, "\t\n"), ":")
		if text = strings.TrimPrefix(text, " "); who == "C" {
			pending.WriteString(text + "\r\n")
			continue
		}
		if pending.Len() > 0 {
			_, err := io.WriteString(c.conn, pending.String())
			testkit.NoError(c.k, err)
		}
		if pending.Reset(); who == "end" {
			break
		}
		got, err := c.r.ReadString('\n')
		if text == "EOF" && got == "" && err != nil {
			continue
		}
		if err != nil || !strings.HasPrefix(got, text) || !strings.HasSuffix(got, "\r\n") || who == "=" && got != text+"\r\n" {
			c.k.Fatalf("got %.200q, %v; want %.200q", got, err, text)
		}
	}
	return c
}

// readText sends a command and returns the lines of its response as they are on the wire.
func (c *client) readText(command string) string {
	c.k.Helper()
	c.play("C: " + command + "\nS: +OK")
	var text strings.Builder
	for {
		line, err := c.r.ReadString('\n')
		if testkit.NoError(c.k, err); line == ".\r\n" {
			return text.String()
		}
		text.WriteString(line)
	}
}

// hangUp closes the client's side and waits until the server has closed its own.
func (c *client) hangUp() []byte {
	testkit.NoError(c.k, c.conn.(*net.TCPConn).CloseWrite())
	rest, err := io.ReadAll(c.r)
	testkit.NoError(c.k, err)
	return rest
}
