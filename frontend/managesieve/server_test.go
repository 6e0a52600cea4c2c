package managesieve

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/admission/admissiontest"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// kit is a server with the account anna@example.org. It is its own authenticator,
// throttle and error log.
type kit struct {
	t     testing.TB
	stack *storetest.Stack
	anna  mailstore.AccountID
	srv   *Server
	addr  string
}

func (k *kit) Plain(_ context.Context, user, password string) (sasl.Identity, error) {
	if password == "app-secret" {
		return sasl.Identity{Account: k.anna, Address: user, App: "phone"}, nil
	}
	if password != "secret" {
		return sasl.Identity{}, sasl.ErrCredentials
	}
	return sasl.Identity{Account: k.anna, Address: user}, nil
}

func (k *kit) OffersScram() bool { return true }

func (k *kit) Scram(context.Context, string) (*passwd.Verifier, sasl.Lock, sasl.Identity, error) {
	return nil, nil, sasl.Identity{}, sasl.ErrCredentials
}

func (k *kit) Try(_ context.Context, _ net.Addr, c sasl.Credentials, check auth.Check) error {
	if c.User == "guesser" {
		return auth.ErrThrottled
	}
	_, err := check(auth.Known)
	return err
}

func (k *kit) Write(line []byte) (int, error) {
	k.t.Errorf("the server logs %s", line)
	return len(line), nil
}

func newKit(t testing.TB, plaintext bool, changes ...func(*Config)) *kit {
	k := &kit{t: t, stack: storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond})}
	k.anna = k.stack.AddAccount("anna@example.org", "secret")
	log := slog.New(slog.NewTextHandler(k, &slog.HandlerOptions{Level: slog.LevelError}))
	k.srv = New(Config{
		Conns:  session.New(2, log),
		Logins: &session.Logins{Lookup: k.stack.Lookup, Auth: k, Throttle: k, Counts: new(auth.LoginCounts), Timeout: time.Minute},
		Commit: k.stack.Commit, AllowPlaintext: func() bool { return plaintext }, Logger: log,
		TLS: testkit.NewTLSConfig(),
	})
	for _, change := range changes {
		change(&k.srv.cfg)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	k.addr = l.Addr().String()
	done := make(chan error, 1)
	l = admissiontest.NewGate(4, 4).Listen(l, admission.Service{FormatRefusal: FormatRefusal})
	go func() { done <- k.srv.Serve(l) }()
	t.Cleanup(func() {
		if err := errors.Join(k.srv.cfg.Conns.Shutdown(context.Background()), <-done); !errors.Is(err, session.ErrClosed) {
			t.Error(err)
		}
		if used := k.srv.memory.Stats().Used; used != 0 {
			t.Errorf("%d bytes are still held", used)
		}
	})
	return k
}

type client struct {
	t    testing.TB
	conn net.Conn
	r    *bufio.Reader
}

func (k *kit) connect(t testing.TB) *client {
	conn, err := net.Dial("tcp", k.addr)
	if err == nil {
		t.Cleanup(func() { conn.Close() })
		err = conn.SetDeadline(time.Now().Add(2 * time.Minute))
	}
	testkit.NoError(t, err)
	return &client{t, conn, bufio.NewReader(conn)}
}

func (k *kit) dial() *client { return k.connect(k.t).play("S: ...\nS: OK \"altmail ready\"") }

func plain(user, password string) string {
	return base64.StdEncoding.EncodeToString([]byte("\x00" + user + "\x00" + password))
}

var login = `AUTHENTICATE "PLAIN" "` + plain("anna", "secret") + `"`

func (k *kit) login() *client { return k.dial().play("C: " + login + "\nS: OK \"Logged in\"") }

func (c *client) write(s string) {
	c.t.Helper()
	if _, err := io.WriteString(c.conn, s); err != nil {
		c.t.Fatal(err)
	}
}

// play sends the lines "C:" and expects lines that begin as the lines "S:" do. "S: ..."
// skips capabilities, and "S: EOF" expects the end of the connection. Consecutive lines
// "C:" are sent together.
func (c *client) play(transcript string) *client {
	c.t.Helper()
	pending, skip := "", false
	for line := range strings.Lines(strings.TrimSpace(transcript)) {
		who, text, _ := strings.Cut(strings.Trim(line, "\t\n"), ":")
		if text = strings.TrimPrefix(text, " "); who == "C" {
			pending += text + "\r\n"
			continue
		}
		if pending != "" {
			c.write(pending)
		}
		if pending = ""; text == "..." {
			skip = true
			continue
		}
		got, err := c.r.ReadString('\n')
		for skip && strings.HasPrefix(got, `"`) && !strings.HasPrefix(got, text) {
			got, err = c.r.ReadString('\n')
		}
		skip = false
		if text == "EOF" && got == "" && err != nil {
			continue
		}
		if err != nil || !strings.HasPrefix(got, text) || !strings.HasSuffix(got, "\r\n") || text == "" && got != "\r\n" {
			c.t.Fatalf("got %.200q, %v; want %.200q", got, err, text)
		}
	}
	return c
}

func TestScripts(t *testing.T) {
	newKit(t, true).login().play(`
		C: listscripts
		S: OK
		C: HAVESPACE "main" 512000
		S: OK
		C: HAVESPACE "main" 512001
		S: NO (QUOTA/MAXSIZE)
		C: PUTSCRIPT "main" {14+}
		C: keep;
		C: nosuch;
		S: NO "line 2:
		C: PUTSCRIPT "main" {36+}
		C: require "include";
		C: include "Lists";
		S: OK (WARNINGS) "the included script \"Lists\" does not exist"
		C: SETACTIVE "main"
		S: NO "the included script
		C: PUTSCRIPT {11+}
		C: lists.sieve {5}
		C: keep;
		S: OK "Done"
		C: SETACTIVE "main"
		S: OK
		C: PUTSCRIPT "å \"\\" ""
		S: OK
		C: CHECKSCRIPT "stop;"
		S: OK
		C: CHECKSCRIPT "stop"
		S: NO "line 1:
		C: LISTSCRIPTS
		S: "lists.sieve"
		S: "main" ACTIVE
		S: "å \"\\"
		S: OK
		C: GETSCRIPT "å \"\\"
		S: {0}
		S:
		S: OK
		C: GETSCRIPT "lists"
		S: NO (NONEXISTENT)
		C: RENAMESCRIPT "main" "lists.sieve"
		S: NO (ALREADYEXISTS)
		C: RENAMESCRIPT "main" "rules"
		S: OK "Done"
		C: DELETESCRIPT "rules"
		S: NO (ACTIVE)
		C: DELETESCRIPT "lists.sieve"
		S: OK (WARNINGS) "The active script cannot run: the included script
		C: SETACTIVE ""
		C: DELETESCRIPT "rules"
		C: SETACTIVE "rules"
		S: OK
		S: OK
		S: NO (NONEXISTENT)
		C: PUTSCRIPT "" "keep;"
		S: NO "Invalid name
		C: CAPABILITY
		S: ...
		S: "OWNER" "anna@example.org"
		S: "VERSION" "1.0"
		S: OK
		C: NOOP "x"
		S: OK (TAG "x")
		C: LOGOUT
		S: OK
		S: EOF`)
}

func TestLongTextStaysQuoted(t *testing.T) {
	r := response{"OK", "WARNINGS", "a\r\nb" + strings.Repeat(`"`, maxQuoted)}
	if got := r.line(); !strings.HasPrefix(got, `OK (WARNINGS) "a b\"`) || strings.Count(got, "\n") != 1 {
		t.Errorf("got %q", got)
	}
}

// Editors keep their own data in comments, so the bytes must come back as they were.
func TestLargestScriptComesBackUnchanged(t *testing.T) {
	c := newKit(t, true).login()
	src := "# rule:[\xe5]\nkeep; #"
	src += strings.Repeat("x", lookup.MaxScriptSize-len(src))
	c.write(fmt.Sprintf("PUTSCRIPT \"a\" {%d+}\r\n%s\r\nGETSCRIPT \"a\"\r\n", len(src), src))
	c.play("S: OK\nS: {512000}")
	got := make([]byte, len(src))
	if _, err := io.ReadFull(c.r, got); err != nil || string(got) != src {
		t.Fatalf("the script differs, %v", err)
	}
	c.play("S:\nS: OK")
}

func TestRefusedLiteralIsNotExecuted(t *testing.T) {
	k := newKit(t, true)
	c := k.login()
	for _, start := range []string{`NOSUCH`, `PUTSCRIPT "a`, `PUTSCRIPT "\a"`, `NOOP 1 2 3 4 5 6 7 8 9`, `LISTSCRIPTS`} {
		c.play("C: " + start + " {8+}\nC: LOGOUT\nC:\nC: NOOP \"next\"\nS: NO\nS: OK (TAG \"next\")")
	}
	big := strings.Repeat("LOGOUT\r\n", lookup.MaxScriptSize/8+1)
	c.write(fmt.Sprintf("PUTSCRIPT \"a\" {%d+}\r\n%s\r\n", len(big), big))
	c.play(`
		S: NO (QUOTA/MAXSIZE)
		C: PUTSCRIPT "a" {99999999999999999999999+}
		S: BYE
		S: EOF`)
	k.dial().play("C: NOOP {8193+}\nS: BYE \"Command too long\"")
}

func TestLogin(t *testing.T) {
	k := newKit(t, false)
	c := k.connect(t).play(`
		S: "IMPLEMENTATION" "altmail"
		S: ...
		S: "SASL" ""
		S: "STARTTLS"
		S: "VERSION" "1.0"
		S: OK
		C: LISTSCRIPTS
		S: NO "Log in first"
		C: ` + login + `
		S: NO (ENCRYPT-NEEDED)
		C: STARTTLS
		C: LOGOUT
		S: OK`)
	c.conn = tls.Client(c.conn, &tls.Config{InsecureSkipVerify: true}) // a test certificate
	c.r = bufio.NewReader(c.conn)
	c.play(`
		S: ...
		S: "SASL" "SCRAM-SHA-256-PLUS SCRAM-SHA-256 PLAIN LOGIN"
		S: "VERSION" "1.0"
		S: OK
		C: STARTTLS
		S: NO
		C: AUTHENTICATE "CRAM-MD5"
		S: NO "No such mechanism"
		C: AUTHENTICATE "PLAIN" "` + plain("guesser", "secret") + `"
		S: NO (TRYLATER) "Too many failed logins
		C: AUTHENTICATE "PLAIN"
		S: ""
		C: "*"
		S: NO "Authentication cancelled"
		C: AUTHENTICATE "LOGIN"
		S: "VXNlcm5hbWU6"
		C: "YW5uYQ=="
		S: "UGFzc3dvcmQ6"
		C: {8+}
		C: c2VjcmV0
		C: LISTSCRIPTS
		C: ` + login + `
		S: OK "Logged in"
		S: OK
		S: NO "Already logged in"`)
}

func TestLimits(t *testing.T) {
	k := newKit(t, true)
	wrong := `C: AUTHENTICATE "PLAIN" "` + plain("anna", "wrong") + "\"\n"
	k.dial().play(strings.Repeat(wrong+"S: NO \"Wrong user\n", maxBadLogins-1) + wrong + "S: BYE\nS: EOF")
	if s, counts := &k.srv.Counters, k.srv.cfg.Logins.Counts.Counts(); s.BadLogins.Load() < maxBadLogins || s.Accepted.Load() == 0 ||
		counts[auth.LoginResult{Protocol: "managesieve", Result: "wrong-password"}] != s.BadLogins.Load() {
		t.Errorf("counted %+v and %v", s, counts)
	}
	k.dial().play(strings.Repeat("C: X\nS: NO\n", maxBadPreAuth) + "C: X\nS: BYE\nS: EOF")
	c := k.login()
	for i := range lookup.MaxScripts {
		c.play(fmt.Sprintf("C: PUTSCRIPT \"%d\" \"\"\nS: OK", i))
	}
	c.play(`
		C: HAVESPACE "1" 1
		C: HAVESPACE "new" 1
		C: PUTSCRIPT "new" ""
		S: OK
		S: NO (QUOTA/MAXSCRIPTS)
		S: NO (QUOTA/MAXSCRIPTS)`)
	k.login()
	third := k.dial().play("C: " + login + "\nS: NO (TRYLATER) \"Too many connections of this account\"")
	k.dial()
	k.connect(t).play("S: BYE (TRYLATER) \"Too many connections\"")
	if n := k.srv.cfg.Conns.Kick(func(i session.Info) bool { return i.Account == k.anna }); n != 2 {
		t.Errorf("kicked %d connections", n)
	}
	c.play("S: BYE \"Connection ended by an operator\"\nS: EOF")
	testkit.NoError(t, k.srv.cfg.Conns.Shutdown(t.Context()))
	third.play("S: BYE (TRYLATER) \"Server is shutting down")
}

// A node without a majority may have old scripts, and an editor would save them again.
func TestReadsNeedAMajority(t *testing.T) {
	k := newKit(t, true)
	c := k.login().play("C: PUTSCRIPT \"a\" \"\"\nS: OK")
	k.stack.Unavailable(true)
	c.play("C: LISTSCRIPTS\nS: NO (TRYLATER)\nC: GETSCRIPT \"a\"\nS: NO (TRYLATER)")
	k.stack.Unavailable(false)
}

// FuzzSession checks that any input ends without an internal error, and that the output
// consists of whole lines and literals.
func FuzzSession(f *testing.F) {
	for _, seed := range []string{
		"PUTSCRIPT \"a\" {5+}\r\nkeep;\r\nGETSCRIPT {1+}\r\na\r\nSETACTIVE \"a\"\r\nLISTSCRIPTS\r\n",
		"RENAMESCRIPT \"a\" \"\\\"\"\r\nHAVESPACE \"a\" 1\r\nDELETESCRIPT \"a\"\r\nNOOP {2+}\r\n\r\n\r\n",
		"AUTHENTICATE \"SCRAM-SHA-256\"\r\n\"biwsbj1hLHI9Yg==\"\r\n\"*\"\r\nCHECKSCRIPT \"if {\"\r\nCAPABILITY\n",
	} {
		f.Add(true, []byte(seed))
		f.Add(false, []byte(seed))
	}
	k := newKit(f, true, func(c *Config) { c.TLS = nil })
	f.Fuzz(func(t *testing.T, loggedIn bool, in []byte) {
		k.t = t
		c := k.connect(t)
		if loggedIn {
			in = append([]byte(login+"\r\n"), in...)
		}
		go func() {
			// The server may end the connection first.
			if _, err := c.conn.Write(in); err != nil || c.conn.(*net.TCPConn).CloseWrite() != nil {
				c.conn.Close()
			}
		}()
		out, err := io.ReadAll(c.r)
		if ne, ok := errors.AsType[net.Error](err); ok && ne.Timeout() {
			t.Fatal("the connection does not end")
		}
		for r := bufio.NewReader(bytes.NewReader(out)); err == nil; {
			var line []byte
			if line, err = r.ReadBytes('\n'); len(line) > 0 && !bytes.HasSuffix(line, []byte("\r\n")) {
				t.Fatalf("a line without CRLF in %q", out)
			}
			if _, size, ok := cutLiteral(bytes.TrimSpace(line)); ok {
				if _, err := r.Discard(int(size)); err != nil {
					t.Fatalf("a short literal in %q", out)
				}
			}
		}
	})
}
