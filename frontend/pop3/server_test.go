package pop3

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/pop3/uidl"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/offload/offloadtest"
	"altmail.se/altmail/mailstore/storetest"
)

var three = []string{"Subject: 1\r\n\r\none\r\n", "Subject: 2\r\n\r\ntwo\r\n", "Subject: 3\r\n\r\nthree\r\n"}

func TestTransaction(t *testing.T) {
	k := newKit(t, true, three...)
	k.appendMessages(mailstore.FlagDeleted, three[0])
	before := k.findInbox()
	k.logIn().play(strings.ReplaceAll(`
		C: STAT
		=: +OK 4 78
		C: dele 2
		C: LIST
		S: +OK
		S: +OK
		=: 1 19
		=: 3 21
		=: 4 19
		=: .
		C: UIDL
		C: UIDL 3
		C: LIST 03
		S: +OK
		=: 1 00000001VALIDITY
		=: 3 00000003VALIDITY
		=: 4 00000004VALIDITY
		=: .
		=: +OK 3 00000003VALIDITY
		=: +OK 3 21
		C: RETR 2
		C: DELE 2
		C: UIDL 2
		C: STAT
		S: -ERR Message is deleted
		S: -ERR Message is deleted
		S: -ERR Message is deleted
		=: +OK 3 59
		C: RSET
		C: RETR 2
		S: +OK
		=: +OK 19 octets
		=: Subject: 2
		=:
		=: two
		=: .
		C: DELE 1
		C: DELE 3
		C: NOOP
		C: QUIT
		C: DELE 2
		S: +OK
		S: +OK
		S: +OK
		S: +OK Bye
		S: EOF`, "VALIDITY", fmt.Sprintf("%08x", before.UIDValidity)))
	// \Deleted from IMAP deletes nothing, and RETR sets no flag.
	if after := k.findInbox(); after.Exists != 2 || after.Deleted != 1 || after.Unseen != 2 || after.HighestModSeq != before.HighestModSeq+1 {
		t.Errorf("INBOX was %+v and is %+v", before, after)
	}
}

func TestMessageBytes(t *testing.T) {
	long := strings.Repeat(".", 300_000) + "\r\n" + strings.Repeat(".\r\n", 100_000)
	for _, c := range []struct{ raw, top, want string }{
		{"A: b\r\n\r\n.\r\n..x\r\ny.\r\n", "", "A: b\r\n\r\n..\r\n...x\r\ny.\r\n"},
		{"A: b\n\n.\nQUIT\n", "", "A: b\r\n\r\n..\r\nQUIT\r\n"},
		{"A: b\r\n\r\nx\r.\r\nno end", "", "A: b\r\n\r\nx\r.\r\nno end\r\n"},
		{"A: b\r\n\r\n.", "", "A: b\r\n\r\n..\r\n"},
		{"A: b\r\n\r\nx\r", "", "A: b\r\n\r\nx\r\n"},
		{"A: b\r\n\r\n" + long, "", "A: b\r\n\r\n." + strings.ReplaceAll(long, "\n.", "\n..")},
		{"A: b\r\n \r\nC: d\r\n", "0", "A: b\r\n \r\nC: d\r\n"},
		{"A: b\r\nx\n\n1\n", "0", "A: b\r\nx\r\n\r\n"},
		{"A: b\r\n\r\n1\r\n\r\n.3\r\n4\r\n", "3", "A: b\r\n\r\n1\r\n\r\n..3\r\n"},
		{"A: b\r\n\r\n1\r\n2", "99999999999999999999", "A: b\r\n\r\n1\r\n2\r\n"},
	} {
		command := "RETR 1"
		if c.top != "" {
			command = "TOP 1 " + c.top
		}
		if got := newKit(t, true, c.raw).logIn().readText(command); got != c.want {
			t.Errorf("%s of %.50q: got %.80q, want %.80q", command, c.raw, got, c.want)
		}
	}
}

// FuzzDotWriter compares dotWriter with a plain version, for any split of the input.
func FuzzDotWriter(f *testing.F) {
	f.Add("A: b\r\n\r\n.\n\r\r\n.x", uint8(1), uint8(2))
	f.Add("\n.\r", uint8(2), uint8(0))
	f.Fuzz(func(t *testing.T, raw string, piece, lines uint8) {
		raw = raw[:min(len(raw), writeSize/4)]
		want, left, inHeader := "", int(lines), true
		for line := range strings.Lines(raw) {
			line = strings.TrimSuffix(strings.TrimSuffix(line, "\n"), "\r")
			if !inHeader {
				if left--; left < 0 {
					break
				}
			}
			if inHeader = inHeader && line != ""; strings.HasPrefix(line, ".") {
				want += "."
			}
			want += line + "\r\n"
		}
		w := &dotWriter{s: new(clientSession), lines: int(lines), inHeader: true}
		for p := range slices.Chunk([]byte(raw), int(piece)+1) {
			if _, err := w.Write(p); err != nil {
				break
			}
		}
		if w.column > 0 {
			w.endLine()
		}
		if string(w.s.out) != want {
			t.Errorf("got %q, want %q", w.s.out, want)
		}
	})
}

func TestBadInputChangesNothing(t *testing.T) {
	k := newKit(t, true, three...)
	c := k.logIn()
	for _, line := range []string{
		"", " ", "DELE", "DELE 0", "DELE 4", "DELE 1 2", "DELE -1", "DELE +1", "DELE 1x", "DELE 0x1", "DELE 1\r", "DELE\t1", " DELE 1", "DELE 1\x00",
		"DELE 4294967297", "DELE 18446744073709551617", "DELE 18446744073709551617x", "DELE ١", "QUIT now", "QUıT", "RſET", "TOP 1", "TOP 1 -1", "TOP 1 1 1",
		"RETR", "LIST 1 2", "UIDL 0", "STAT 1", "LAST", "UTF8", "APOP a b", "USER anna", "PASS x", "AUTH PLAIN", "STLS",
		"DELE " + strings.Repeat(" ", maxLine) + "1", strings.Repeat("x", maxLine) + "DELE 1",
	} {
		_, err := io.WriteString(c.conn, line+"\r\n")
		testkit.NoError(t, err)
		c.play("S: -ERR \nC: STAT\n=: +OK 3 59")
	}
	c.play("C: DELE 1\nS: +OK\n" + strings.Repeat("C: X\nS: -ERR Unknown\n", maxBad) + "C: X\nS: -ERR Too many\nS: EOF")
	k.dial().play(strings.Repeat("C: DELE 1\nS: -ERR Log in first\n", maxBadPreAuth) + "C: X\nS: -ERR Too many\nS: EOF")
	k.logIn().play("C: " + strings.Repeat("x", maxSkipped+maxLine) + "\nS: -ERR Command too long\nS: EOF")
	k.wantMessages(3)
}

func TestOnlyQuitDeletes(t *testing.T) {
	k := newKit(t, true, three...)
	for _, unfinished := range []string{"", "QUIT", "QUIT\r"} {
		c := k.logIn().play("C: DELE 1\nS: +OK")
		_, err := io.WriteString(c.conn, unfinished)
		if testkit.NoError(t, err); len(c.hangUp()) != 0 {
			t.Errorf("%q is answered", unfinished)
		}
	}
	c := k.logIn().play("C: DELE 1\nS: +OK")
	k.srv.cfg.Conns.Kick(func(session.Info) bool { return true })
	c.play("S: -ERR [SYS/TEMP] Connection ended\nS: EOF")
	k.wantMessages(3)
	k.dial().play(strings.Replace(login, "S: +OK\n", "C: DELE 1\nC: QUIT", 1)).hangUp()
	k.wantMessages(2)
	c = k.logIn().play("C: DELE 1\nS: +OK")
	testkit.NoError(t, k.srv.cfg.Conns.Shutdown(t.Context()))
	c.play("S: -ERR [SYS/TEMP] Server is shutting down\nS: EOF")
	k.wantMessages(2)
}

func TestQuitIsOneCommand(t *testing.T) {
	k := newKit(t, true, three...)
	for box := k.findInbox().ID; k.findInbox().Exists < 3000; {
		_, err := k.stack.Commit.Copy(t.Context(), k.anna, box, mailstore.UIDSet{{First: 1, Last: 3000}}, box, false)
		testkit.NoError(t, err)
	}
	var marks strings.Builder
	for n := 1; n < 3072; n += 2 {
		fmt.Fprintf(&marks, "C: DELE %d\n", n)
	}
	marks.WriteString(strings.Repeat("S: +OK\n", 1536))
	group := k.stack.Solo(k.anna.Group())
	group.Before(func(cluster.Proposal) error { return cluster.ErrRefused })
	k.logIn().play(marks.String() + "C: QUIT\nS: -ERR [SYS/TEMP]\nS: EOF")
	k.wantMessages(3072)
	var changes atomic.Int64
	group.Before(func(p cluster.Proposal) error { changes.Add(int64(storetest.CountChanges(p))); return nil })
	k.logIn().play(marks.String() + "C: QUIT\nS: +OK")
	if k.wantMessages(1536); changes.Load() != 1 {
		t.Errorf("QUIT took %d commands", changes.Load())
	}
}

func TestListIsFixedAtLogin(t *testing.T) {
	k := newKit(t, true, three...)
	first, second := k.logIn(), k.logIn()
	k.dial().play(login + "S: -ERR [SYS/TEMP] Too many connections\nC: STAT\nS: -ERR Log in first")
	k.appendMessages(0, three[0])
	second.readText("RETR 1") // what was read for this command must not hide the deletion
	first.play("C: DELE 1\nC: QUIT\nS: +OK\nS: +OK Bye")
	second.play("C: STAT\n=: +OK 3 59\nC: RETR 1\nS: -ERR Message was deleted\nC: DELE 1\nC: DELE 3\nC: QUIT\nS: +OK\nS: +OK\nS: +OK Bye")
	if got := k.logIn().readText("LIST"); got != "1 19\r\n2 19\r\n" {
		t.Errorf("the list is %q", got)
	}
}

// Reading a body may wait for another node or the bucket, and an open view keeps deleted mail from
// being erased in time (P6).
func TestNoViewWhileReadingBodies(t *testing.T) {
	var away storetest.Away
	k := newKitWith(t, storetest.Options{Bodies: away.Wrap}, true, three...)
	away.Set(true)
	away.OnFetch.Store(new(func() {
		if k.stack.CountOpenViews() > 0 {
			t.Error("a view is open")
		}
	}))
	k.logIn().play("C: RETR 1\nC: TOP 2 0\nC: RETR 3\nC: QUIT").hangUp()
	if away.Asked() != 3 {
		t.Errorf("%d bodies were fetched", away.Asked())
	}
}

// Each command gets its own message, whichever were read ahead for it.
func TestPipelinedRETR(t *testing.T) {
	var messages []string
	for i := range 3 * readAhead {
		// Some summaries are so large that they end the reading ahead.
		messages = append(messages, fmt.Sprintf("Subject: %d %s\r\n\r\n", i+1, strings.Repeat("x", i%20/19*writeSize)))
	}
	k := newKit(t, true, messages...)
	c := k.logIn()
	k.logIn().play("C: DELE 2\nC: DELE 40\nC: QUIT\nS: +OK\nS: +OK\nS: +OK Bye")
	var commands, responses string
	for i := range 2 * len(messages) {
		n := i + 1 // in order, and then in jumps
		if i >= len(messages) {
			n = i*37%len(messages) + 1
		}
		if commands += fmt.Sprintf("C: RETR %d\n", n); n == 2 || n == 40 {
			responses += "S: -ERR Message was deleted\n"
		} else {
			responses += fmt.Sprintf("S: +OK\nS: Subject: %d \n=:\n=: .\n", n)
		}
	}
	c.play(commands + responses)
}

func TestLoginShowsAllOrNothing(t *testing.T) {
	k := newKit(t, true)
	k.logIn().play("C: STAT\n=: +OK 0 0\nC: QUIT\nS: +OK")
	group := k.stack.Solo(k.anna.Group())
	group.Unavailable(true)
	k.dial().play(login + "S: -ERR [SYS/TEMP]\nC: UIDL\nS: -ERR Log in first").hangUp()
	group.Unavailable(false)
	// The node catches up in the read index.
	group.OnRead(func() error { group.OnRead(nil); k.appendMessages(0, three...); return nil })
	k.logIn().play("C: STAT\n=: +OK 3 59\nC: QUIT\nS: +OK")
	// An import begins during the login.
	group.OnRead(func() error { group.OnRead(nil); return uidl.BeginImport(t.Context(), k.stack.Commit, k.anna) })
	k.dial().play(strings.Repeat(login+"S: -ERR [SYS/TEMP] Your mail is being moved\n", 2)).hangUp()
	if got := k.srv.cfg.Logins.Counts.Counts()[auth.LoginResult{Protocol: "pop3", Result: "importing"}]; got != 2 || k.srv.ListWarnings() != nil {
		t.Errorf("counted %d refusals, with the warnings %q", got, k.srv.ListWarnings())
	}
	testkit.NoError(t, commit.ChangeAccountRecord(t.Context(), k.stack.Commit, k.anna.ID(), "uidl", func(h *map[string]any) error {
		(*h)["importing"] = time.Now().Add(-2 * time.Hour).Unix()
		return nil
	}))
	if got := fmt.Sprint(k.srv.ListWarnings()); !strings.Contains(got, "altmail account import anna@example.org --abandon") {
		t.Errorf("the warnings are %s", got)
	}
	_, err := uidl.FinishImport(t.Context(), k.stack.Commit, k.anna, uidl.Former{UIDLs: map[mailstore.UID]string{2: "Old%d"}})
	if testkit.NoError(t, err); k.srv.ListWarnings() != nil {
		t.Error("the warning stays")
	}
	k.logIn().play("C: UIDL 2\n=: +OK 2 Old%d")
}

func TestListMemoryIsBounded(t *testing.T) {
	k := newKit(t, true, three...)
	k.srv.memory = membudget.NewBudget(100, slog.New(slog.DiscardHandler))
	first := k.logIn()
	second := k.dial().play(login + "S: -ERR [SYS/TEMP] Too many large")
	first.hangUp()
	second.play(login + "S: +OK Logged in")
}

func TestTLS(t *testing.T) {
	k := newKit(t, false, three...)
	const common = "TOP\r\nUIDL\r\nPIPELINING\r\nRESP-CODES\r\nAUTH-RESP-CODE\r\nIMPLEMENTATION altmail\r\n"
	c := k.dial()
	if got := c.readText("CAPA"); got != common+"STLS\r\n" {
		t.Errorf("without TLS: %q", got)
	}
	c.play("C: USER anna@example.org\nS: -ERR [SYS/PERM]\nC: PASS x\nS: -ERR Send USER\nC: AUTH PLAIN\nS: -ERR [SYS/PERM]")
	// Plaintext after STLS is dropped.
	c.play("C: STLS\nC: QUIT\nS: +OK Begin").startTLS()
	if got := c.readText("CAPA"); got != common+"USER\r\nSASL PLAIN LOGIN\r\n" {
		t.Errorf("with TLS: %q", got)
	}
	c.play("C: STLS\nS: -ERR\n" + login + "S: +OK Logged in")
	k.connect(k.implicit).startTLS().play("S: +OK\n" + login + "S: +OK Logged in\nC: QUIT\nS: +OK\nS: EOF")
	newKit(t, true).dial().play("C: USER anna@example.org\nC: STLS\nS: +OK\nS: +OK").startTLS().play("C: PASS " + password + "\nS: -ERR Send USER")
}

func TestLogins(t *testing.T) {
	k := newKit(t, true)
	encode := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	response := encode("\x00anna@example.org\x00" + password)
	for _, transcript := range []string{
		"C: AUTH PLAIN " + response,
		"C: auth plain\n=: + \nC: " + response,
		"C: AUTH LOGIN\n=: + VXNlcm5hbWU6\nC: " + encode("anna@example.org") + "\nS: + \nC: " + encode(password),
		"C: AUTH PLAIN\nS: + \nC: *\nS: -ERR Authentication cancelled\nC: AUTH PLAIN =\nS: -ERR Malformed\nC: AUTH PLAIN !\nS: -ERR Malformed\nC: AUTH X\nS: -ERR No such\n" + login,
		"C: USER anna@example.org\nC: PASS two  words\nS: +OK\nS: -ERR [AUTH]\nC: PASS " + password + "\nS: -ERR Send USER\n" + login,
		"C: AUTH\nS: +OK\n=: PLAIN\n=: LOGIN\n=: .\n" + login,
	} {
		k.dial().play(strings.TrimSuffix(transcript, "\n") + "\nS: +OK Logged in\nC: QUIT\nS: +OK").hangUp()
	}
	k.dial().play(strings.Repeat("C: USER anna@example.org\nC: PASS x\nS: +OK\nS: -ERR [AUTH]\n", maxBadLogins) + "S: EOF")
	if good, bad := k.srv.Counters.Logins.Load(), k.srv.Counters.BadLogins.Load(); good != 6 || bad != 1+maxBadLogins {
		t.Errorf("counted %d logins and %d wrong passwords", good, bad)
	}
	for range 4 {
		k.dial()
	}
	k.connect(k.plain).play("S: -ERR [SYS/TEMP] Too many connections\nS: EOF")
}

func TestOffloadedMail(t *testing.T) {
	noise := make([]byte, 6<<20)
	rand.Read(noise)
	large := "Subject: large\r\n\r\n" + base64.StdEncoding.EncodeToString(noise) + "\r\n"
	k := newKit(t, true, large, three[1], three[2])
	store := k.stack.AttachBucket()
	k.stack.OffloadAll()

	// A client that pipelines DELE after RETR loses nothing.
	store.SetFault(func(w http.ResponseWriter, _ *http.Request) bool { w.WriteHeader(http.StatusNotFound); return true })
	k.logIn().play("C: RETR 2\nC: DELE 2\nC: QUIT\nS: -ERR [SYS/TEMP] Older mail\nS: -ERR [SYS/TEMP]\nS: +OK Bye")
	k.wantMessages(3)

	// A message that fails in the middle has no final dot, and nothing follows it.
	store.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		var first, last int
		_, err := fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-%d", &first, &last)
		if fails := offloadtest.IsRead(r) && err == nil && first <= 5<<20 && last >= 5<<20; !fails {
			return false
		}
		w.WriteHeader(http.StatusNotFound)
		return true
	})
	if got := k.logIn().play("C: RETR 1\nC: DELE 1\nC: QUIT\nS: +OK").hangUp(); len(got) == 0 || !strings.HasPrefix(large, string(got)) {
		t.Errorf("got %d bytes that are not the start of the message", len(got))
	}
	k.wantMessages(3)

	store.SetFault(func(http.ResponseWriter, *http.Request) bool { return false })
	if c := k.logIn(); c.readText("RETR 1") != large || c.readText("RETR 2") != three[1] || c.readText("TOP 3 0") != "Subject: 3\r\n\r\n" {
		t.Error("offloaded mail differs")
	}
}

func TestHeadersNeedNoBucket(t *testing.T) {
	header := "Subject: large\r\n" + strings.Repeat("Received: by a relay\r\n", 2000) + "\r\n"
	k := newKit(t, true, header+strings.Repeat("text\r\n", 9000), three[1])
	store := k.stack.AttachBucket()
	k.stack.OffloadAll()
	store.SetFault(offloadtest.Refuse)
	reads := store.CountReads()
	c := k.logIn()
	if c.readText("TOP 1 0") != header || c.readText("TOP 2 0") != "Subject: 2\r\n\r\n" {
		t.Error("a header differs")
	}
	c.readText("LIST")
	c.readText("UIDL")
	if n := store.CountReads() - reads; n != 0 {
		t.Errorf("%d requests to the store", n)
	}
	c.play("C: TOP 1 1\nS: -ERR [SYS/TEMP] Older mail")
}

// FuzzSession checks that any input ends without an internal error and gets whole lines, and
// that mail is deleted only by DELE and QUIT.
func FuzzSession(f *testing.F) {
	for _, seed := range []string{
		"STAT\r\nLIST\r\nLIST 1\r\nUIDL\r\nUIDL 2\r\nTOP 1 1\r\nRETR 3\r\nDELE 1\r\nRSET\r\nNOOP\r\nCAPA\r\nQUIT\r\n",
		"DELE 1\nDELE 2 3\nquit\n",
		"AUTH\r\nAUTH SCRAM-SHA-256 biwsbj1hLHI9Yg==\r\n*\r\nUSER a\r\nAUTH LOGIN =\r\n",
	} {
		f.Add(true, []byte(seed))
		f.Add(false, []byte(seed))
	}
	k := newKit(f, true)
	f.Fuzz(func(t *testing.T, loggedIn bool, in []byte) {
		k.TB = t
		k.appendMessages(0, three[k.findInbox().Exists:]...)
		c := k.dial()
		if loggedIn {
			c.play(login + "S: +OK Logged in")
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
		upper := bytes.ToUpper(in)
		if err == nil && !bytes.Contains(upper, []byte("STLS")) && bytes.Count(out, []byte("\n")) != bytes.Count(out, []byte("\r\n")) {
			t.Errorf("a line without CRLF in %q", out)
		}
		if gone := 3 - int(k.findInbox().Exists); gone > bytes.Count(upper, []byte("DELE ")) || gone > 0 && (!loggedIn || !bytes.Contains(upper, []byte("\nQUIT"))) {
			t.Errorf("%d messages are gone", gone)
		}
	})
}
