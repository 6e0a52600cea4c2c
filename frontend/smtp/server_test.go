package smtp

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	netsmtp "net/smtp"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

func b64(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

func TestMX(t *testing.T) {
	w := &world{}
	_, addr := start(t, w, MX, nil)
	c := dial(t, addr)
	c.talk(`
S: 220 mx.here.example ESMTP
C: EHLO client.example
S: 250-Hello client.example
C: MAIL FROM:<x@far.example> SIZE=100 BODY=8BITMIME
S: 250 2.1.0
C: RCPT TO:<anna+tag@here.example>
S: 250 2.1.5
C: DATA
S: 354
C: Return-Path: <evil@x>\nSubject: hi\nReturn-Path: <evil2@x>\n\n..dot\n.x\n.
S: 250 2.0.0 stored as 
C: QUIT
S: 221
`)
	m := w.got()
	if len(m) != 1 {
		t.Fatalf("%d messages", len(m))
	}
	want := "Subject: hi\r\n\r\n.dot\r\nx\r\n"
	head, ok := strings.CutSuffix(m[0].raw, want)
	if !ok {
		t.Errorf("message %q", m[0].raw)
	}
	id := strings.Fields(head[strings.Index(head, " id ")+4:])[0]
	if want := "Received: from client.example ([127.0.0.1])\r\n\tby mx.here.example with ESMTP id " + id + "\r\n\tfor <anna+tag@here.example>;\r\n\tMon, 23 Nov 2026 21:20:00 +0100\r\n"; head != want {
		t.Errorf("trace %q, want %q", head, want)
	}
	if got := m[0].prefixes; len(got) != 1 || got[0] != "Return-Path: <x@far.example>\r\nDelivered-To: anna+tag@here.example\r\n" {
		t.Errorf("prefix %q", got)
	}
	if m[0].msg.Subject != "hi" || len(m[0].msg.Summary) == 0 || m[0].msg.HeaderLen != len(head)+len("Subject: hi\r\n\r\n") {
		t.Errorf("index %+v", m[0].msg)
	}
}

// TestReplies is what the roles answer to single commands.
func TestReplies(t *testing.T) {
	const mail = "C: MAIL FROM:<x@far.example>\nS: 250 2.1.0\n"
	for _, c := range []struct {
		name   string
		role   Role
		script string
	}{
		{"unknown recipient", MX, mail + "C: RCPT TO:<nobody@here.example>\nS: 550 5.1.1"},
		{"relaying", MX, mail + "C: RCPT TO:<x@far.example>\nS: 550 5.7.1 relaying denied"},
		{"no quorum", MX, mail + "C: RCPT TO:<q@x>\nS: 451 4.3.2"},
		{"over quota", MX, mail + "C: RCPT TO:<full@x>\nS: 452 4.2.2"},
		{"too big for recipient", MX, mail + "C: RCPT TO:<big@x>\nS: 552 5.2.3"},
		{"other failure", MX, mail + "C: RCPT TO:<odd@x>\nS: 451 4.3.0"},
		{"postmaster", MX, mail + "C: RCPT TO:<PostMaster>\nS: 250 2.1.5"},
		{"postmaster with a parameter", MX, mail + "C: RCPT TO:<postmaster> X=y\nS: 500 5.5.4"},
		{"quoted local part", MX, mail + "C: RCPT TO:<\"c d\"@here.example>\nS: 250"},
		{"control character", MX, mail + "C: RCPT TO:<a\x01b@here.example>\nS: 501 5.1.3"},
		{"UTF-8 without SMTPUTF8", MX, mail + "C: RCPT TO:<søren@here.example>\nS: 553 5.6.7"},
		{"UTF-8", MX, "C: MAIL FROM:<ø@far.example> SMTPUTF8\nS: 250\nC: RCPT TO:<søren@here.example>\nS: 250"},
		{"UTF-8 sender", MX, "C: MAIL FROM:<ø@far.example>\nS: 553 5.6.7"},
		{"null sender", MX, "C: MAIL FROM:<>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250"},
		{"sender with a control character", MX, "C: MAIL FROM:<a@b\x01>\nS: 501 5.1.7"},
		{"too big", MX, "C: MAIL FROM:<x@far.example> SIZE=5097\nS: 552 5.3.4"},
		{"as big as allowed", MX, "C: MAIL FROM:<x@far.example> SIZE=1000\nS: 250"},
		{"octets without lines", MX, "C: MAIL FROM:<x@far.example> BODY=BINARYMIME\nS: 504 5.5.4"},
		{"nested MAIL", MX, mail + "C: MAIL FROM:<y@far.example>\nS: 503 5.5.1\nC: RSET\nS: 250\nC: MAIL FROM:<y@far.example>\nS: 250"},
		{"RCPT first", MX, "C: RCPT TO:<anna@here.example>\nS: 502"},
		{"DATA first", MX, mail + "C: DATA\nS: 502\nC: NOOP\nS: 250"},
		{"DATA with an argument", MX, mail + "C: RCPT TO:<anna@here.example>\nS: 250\nC: DATA x\nS: 501\nC: NOOP\nS: 250"},
		{"AUTH on MX", MX, "C: AUTH PLAIN\nS: 502"},
		{"no STARTTLS", MX, "C: STARTTLS\nS: 502 5.5.1\nC: NOOP\nS: 250"},
		{"word beginning with STARTTLS", MX, "C: STARTTLSX\nS: 501 5.5.4"},
		{"unknown command", MX, "C: EVIL X\nS: 500"},
		{"NUL in a command", MX, "C: NOOP \x00\nS: 500 5.5.2\nC: NOOP\nS: 250"},
		{"white space behind commands", MX, mail + "C: NOOP \\nRSET\t \\nVRFY x \\nQUIT \\n\nS: 250\nS: 250\nS: 252\nS: 221"},
		{"bare CR in a command", MX, "C: NOOP \rQUIT\nS: 500 5.5.2\nC: NOOP\nS: 250"},
		{"line too long", MX, "C: NOOP " + strings.Repeat("x", 5000) + "\nS: 500 5.5.2\nC: NOOP\nS: 250"},
		{"line far too long", MX, "C: NOOP " + strings.Repeat("x", 200000) + "\nS: 500 5.5.2\nC: NOOP\nS: 250"},
		{"BDAT without a size", MX, "C: BDAT\nS: 501 5.5.4\nS: EOF"},
		{"BDAT with a bad size", MX, "C: BDAT -1 LAST\nS: 501 5.5.4\nS: EOF"},
		{"BDAT with a huge size", MX, "C: BDAT 5000000000 LAST\nS: 501 5.5.4\nS: EOF"},
		{"BDAT out of order", MX, "C: BDAT 12 LAST\\nQUIT\\nNOOP\nS: 502\nC: NOOP\nS: 250"},
		{"VRFY", MX, "C: VRFY anna\nS: 252"},
		{"LHLO", MX, "C: LHLO x\nS: 500"},
		{"EHLO in LMTP", LMTP, "C: EHLO x\nS: 500"},
		{"authentication required", Submission, "C: MAIL FROM:<anna@here.example>\nS: 530 5.7.0"},
		{"PLAIN", Submission, "C: AUTH PLAIN " + b64("\x00anna\x00secret") + "\nS: 235\nC: AUTH PLAIN\nS: 503"},
		{"PLAIN in two steps", Submission, "C: AUTH plain\nS: 334 \nC: " + b64("\x00anna\x00secret") + "\nS: 235"},
		{"LOGIN", Submission, "C: AUTH LOGIN\nS: 334 " + b64("Username:") + "\nC: " + b64("anna") + "\nS: 334 " + b64("Password:") + "\nC: " + b64("secret") + "\nS: 235"},
		{"LOGIN with the name at once", Submission, "C: AUTH LOGIN " + b64("anna") + "\nS: 334 " + b64("Password:") + "\nC: " + b64("wrong") + "\nS: 535 5.7.8"},
		{"cancelled", Submission, "C: AUTH LOGIN\nS: 334\nC: *\nS: 501\nC: NOOP\nS: 250"},
		{"not base64", Submission, "C: AUTH PLAIN !!\nS: 501 5.5.2\nC: AUTH PLAIN\nS: 334\nC: !!\nS: 501 5.5.2"},
		{"wrong password", Submission, "C: AUTH PLAIN " + b64("\x00anna\x00wrong") + "\nS: 535 5.7.8"},
		{"wrong password thrice", Submission, strings.Repeat("C: AUTH PLAIN "+b64("\x00anna\x00wrong")+"\nS: 535 5.7.8\n", 2) + "C: AUTH PLAIN " + b64("\x00anna\x00wrong") + "\nS: 421 4.7.0\nS: EOF"},
		{"malformed", Submission, "C: AUTH PLAIN " + b64("anna") + "\nS: 501 5.5.2"},
		{"for another", Submission, "C: AUTH PLAIN " + b64("bo\x00anna\x00secret") + "\nS: 535 5.7.8"},
		{"login unavailable", Submission, "C: AUTH PLAIN " + b64("\x00down\x00x") + "\nS: 454 4.7.0"},
		{"login suspended", Submission, "C: AUTH PLAIN " + b64("\x00suspended\x00x") + "\nS: 525 5.7.13"},
		{"unknown mechanism", Submission, "C: AUTH CRAM-MD5\nS: 504 5.5.4"},
		{"PLUS without TLS", Submission, "C: AUTH SCRAM-SHA-256-PLUS\nS: 504 5.5.4"},
		{"long response", Submission, "C: AUTH PLAIN\nS: 334\nC: " + b64(strings.Repeat("x", 40000)) + "\nS: 501 5.5.2\nC: NOOP\nS: 250"},
		{"far too long response", Submission, "C: AUTH PLAIN\nS: 334\nC: " + b64(strings.Repeat("x", 80000)) + "\nS: 500 5.5.6\nS: EOF"},
		{"not one's own", Submission, "C: AUTH PLAIN " + b64("\x00anna\x00secret") + "\nS: 235\nC: MAIL FROM:<bo@here.example>\nS: 550 5.7.1\nC: MAIL FROM:<down@here.example>\nS: 451 4.3.2\nC: MAIL FROM:<alias@here.example>\nS: 250\nC: RCPT TO:<x@far.example>\nS: 550 5.7.1 this server cannot send mail to other providers: nothing was sent to x@far.example\nC: AUTH PLAIN\nS: 503"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := &world{route: map[string]error{"q@x": cluster.ErrUnavailable, "full@x": mailstore.ErrOverQuota, "big@x": mailstore.ErrTooBig, "odd@x": errors.New("odd")}}
			_, addr := start(t, w, c.role, func(c *Config) { c.MaxMessage = 1000 })
			cl := dial(t, addr)
			cl.want("220")
			if c.role == LMTP {
				cl.talk("C: LHLO client.example\nS: 250")
			} else {
				cl.talk("C: EHLO client.example\nS: 250")
			}
			cl.talk(c.script)
			if len(w.got()) != 0 {
				t.Error("a message was stored")
			}
		})
	}
}

func TestErrorsAreCounted(t *testing.T) {
	_, addr := start(t, &world{}, MX, nil)
	c := dial(t, addr)
	c.want("220")
	for range maxBad {
		c.talk("C: NOOP \x00\nS: 500")
	}
	c.talk("C: NOOP \x00\nS: 421 4.7.0\nS: EOF")
}

func TestHELO(t *testing.T) {
	w := &world{}
	_, addr := start(t, w, MX, nil)
	c := dial(t, addr)
	c.talk("S: 220\nC: HELO (old);\"\nS: 250 \nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354\nC: A: b\\n\\n.\nS: 250")
	if raw := w.got()[0].raw; !strings.HasPrefix(raw, "Received: from old ([127.0.0.1])\r\n\tby mx.here.example with SMTP id ") {
		t.Errorf("trace %q", raw)
	}
}

func TestTooManyRecipients(t *testing.T) {
	_, addr := start(t, &world{}, MX, func(c *Config) { c.MaxRecipients = 2 })
	c := dial(t, addr)
	c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 452 4.5.3")
}

func TestEHLO(t *testing.T) {
	_, addr := start(t, &world{}, Submission, func(c *Config) { c.InsecureAuth = false; c.MaxMessage = 12345 })
	c := dial(t, addr)
	c.want("220")
	c.send("EHLO x\r\n")
	clear := c.reply()
	for _, k := range []string{"250-STARTTLS\r\n", "250-SIZE 12345\r\n", "250-PIPELINING\r\n", "250-CHUNKING\r\n", "250-SMTPUTF8\r\n", "LIMITS RCPTMAX=1000\r\n"} {
		if !strings.Contains(clear, k) {
			t.Errorf("%q is missing in %q", k, clear)
		}
	}
	for _, k := range []string{"AUTH", "BINARYMIME", "DELIVERBY", "MT-PRIORITY", "REQUIRETLS"} {
		if strings.Contains(clear, k) {
			t.Errorf("%q in %q", k, clear)
		}
	}
	c.talk("C: AUTH PLAIN " + b64("\x00anna\x00secret") + "\nS: 538 5.7.11")
	c.startTLS()
	c.talk("C: MAIL FROM:<anna@here.example>\nS: 502") // everything is forgotten
	c.send("EHLO x\r\n")
	if secure := c.reply(); strings.Contains(secure, "STARTTLS") || !strings.Contains(secure, "250-AUTH SCRAM-SHA-256 PLAIN LOGIN\r\n") {
		t.Errorf("under TLS: %q", secure)
	}
	c.talk("C: STARTTLS\nS: 502 5.5.1\nC: AUTH PLAIN " + b64("\x00anna\x00secret") + "\nS: 235")
}

func TestStartTLSInjection(t *testing.T) {
	_, addr := start(t, &world{}, MX, func(c *Config) { c.TLS = serverTLS() })
	c := dial(t, addr)
	c.want("220")
	c.send("STARTTLS\r\nNOOP\r\n")
	c.want("501 5.5.1", "EOF")
}

func TestHandshakeDeadline(t *testing.T) {
	for _, implicit := range []bool{false, true} {
		s, addr := start(t, &world{}, MX, func(c *Config) {
			c.TLS, c.Implicit, c.HandshakeTimeout = serverTLS(), implicit, 50*time.Millisecond
		})
		c := dial(t, addr)
		if !implicit {
			c.talk("S: 220\nC: STARTTLS\nS: 220")
		}
		c.want("EOF")
		testkit.WaitUntil(t, 20*time.Second, "link is forgotten", func() bool { st := s.Stats(); return st.Connections == 0 && st.FailedHandshakes == 1 })
	}
}

func TestLMTP(t *testing.T) {
	w := &world{store: func(to []commit.Recipient) []error {
		errs := make([]error, len(to))
		for i, r := range to {
			errs[i] = map[mailstore.AccountID]error{2: mailstore.ErrNoAccount, 4: cluster.ErrUnavailable}[r.Account]
		}
		return errs
	}}
	_, addr := start(t, w, LMTP, nil)
	c := dial(t, addr)
	c.talk(`
S: 220 mx.here.example LMTP
C: LHLO client
S: 250
C: MAIL FROM:<>
S: 250
C: RCPT TO:<anna@here.example>
S: 250
C: RCPT TO:<bo@here.example>
S: 250
C: RCPT TO:<nobody@here.example>
S: 550 5.1.1
C: RCPT TO:<postmaster>
S: 250
C: RCPT TO:<anna@here.example>
S: 250
C: DATA
S: 354
C: A: b\n\nbody\n.
S: 250 2.0.0 <anna@here.example> stored as
S: 550 5.1.1 <bo@here.example>
S: 451 4.3.2 <postmaster@here.example>
S: 250 2.0.0 <anna@here.example> stored as
`)
	if m := w.got(); len(m) != 1 || len(m[0].prefixes) != 3 || m[0].prefixes[0] != "Return-Path: <>\r\nDelivered-To: anna@here.example\r\n" {
		t.Errorf("stored %+v", m)
	}
	// RFC 2033 section 4.2: BDAT too.
	c.talk(`
C: MAIL FROM:<>
S: 250
C: RCPT TO:<bo@here.example>
S: 250
C: RCPT TO:<anna@here.example>
S: 250
C: BDAT 4
C: A:
S: 250
`)
	c.send("BDAT 5 LAST\r\n\nb\rc\n")
	c.want("550 5.1.1 <bo", "250 2.0.0 <anna")
	if m := w.got(); !strings.HasSuffix(m[1].raw, "\r\nA:\r\n\nb\rc\n") {
		t.Errorf("stored %q", m[1].raw)
	}
}

func TestVerdict(t *testing.T) {
	for _, c := range []struct {
		errs []error
		want string
	}{
		{[]error{nil, nil}, "250 2.0.0"},
		{[]error{mailstore.ErrNoAccount, mailstore.ErrNoAccount}, "550 5.1.1"},
		{[]error{mailstore.ErrNoAccount, nil}, "250 2.0.0"}, // a deleted account does not fail the other recipients
		{[]error{cluster.ErrUnavailable, cluster.ErrUnavailable}, "451 4.3.2"},
		{[]error{mailstore.ErrNoAccount, cluster.ErrUnavailable}, "451 4.3.2"},
		{[]error{nil, cluster.ErrUnavailable}, "451 4.3.2"},
		{[]error{commit.ErrUnsupported, commit.ErrUnsupported}, "451 4.3.2"},
		{[]error{cluster.ErrNoSpace, cluster.ErrNoSpace}, "452 4.3.1"},
		{[]error{cluster.ErrTooLarge, cluster.ErrTooLarge}, "552 5.3.4"},
		{[]error{errors.New("odd"), errors.New("odd")}, "451 4.3.0"},
		{nil, "451 4.3.0"},
	} {
		w := &world{store: func([]commit.Recipient) []error { return c.errs }}
		_, addr := start(t, w, MX, nil)
		cl := dial(t, addr)
		cl.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 250\nC: DATA\nS: 354\nC: A: b\\n\\n.\nS: " + c.want)
	}
}

// TestBodies is which bytes are let in by which way.
func TestBodies(t *testing.T) {
	long := strings.Repeat("x", 3000)
	for _, c := range []struct {
		name     string
		role     Role
		body     string
		mx, lmtp string // answers to DATA
		bdat     string // to BDAT at the MX
		lbdat    string // to BDAT at LMTP
	}{
		{"plain", MX, "A: b\r\n\r\nx\r\n", "250", "250", "250", "250"},
		{"empty", MX, "", "250", "250", "250", "250"},
		// See TestBareLineEndsInChunks for BDAT at the MX.
		{"bare LF", MX, "A: b\n\nx\r\n", "550 5.6.0", "250", "", "250"},
		{"bare CR", MX, "A: b\r\n\r\nx\ry\r\n", "550 5.6.0", "250", "", "250"},
		{"CR CRLF", MX, "A: b\r\n\r\nx\r\r\n", "550 5.6.0", "250", "", "250"},
		{"NUL", MX, "A: b\r\n\r\nx\x00\r\n", "550 5.6.0", "550 5.6.0", "550 5.6.0", "550 5.6.0"},
		{"8-bit", MX, "A: \xe5\r\n\r\n\xff\r\n", "250", "250", "250", "250"},
		{"long line", MX, "A: b\r\n\r\n" + long + "\r\n", "250", "250", "250", "250"},
		{"no empty line", MX, "A: b\r\n", "250", "250", "250", "250"},
		{"101 hops", MX, strings.Repeat("Received: x\r\n", 101) + "\r\n", "554 5.4.6", "554 5.4.6", "554 5.4.6", "554 5.4.6"},
		{"100 hops", MX, strings.Repeat("Received: x\r\n", 100) + "\r\n", "250", "250", "250", "250"},
		{"dots", MX, ".\r\n..\r\n.x\r\n\r\n.", "", "", "250", "250"},
		{"no line end", MX, "A: b\r\n\r\nx", "", "", "250", "250"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := &world{}
			_, mx := start(t, w, MX, nil)
			_, lmtp := start(t, w, LMTP, nil)
			for _, way := range []struct {
				addr, hello, want string
				bdat              bool
			}{
				{mx, "EHLO", c.mx, false}, {lmtp, "LHLO", c.lmtp, false}, {mx, "EHLO", c.bdat, true}, {lmtp, "LHLO", c.lbdat, true},
			} {
				if way.want == "" {
					continue
				}
				before := len(w.got())
				cl := dial(t, way.addr)
				cl.talk("S: 220\nC: " + way.hello + " x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250")
				if way.bdat {
					cl.send(fmt.Sprintf("BDAT %d LAST\r\n%s", len(c.body), c.body))
				} else {
					cl.talk("C: DATA\nS: 354")
					cl.send(c.body + ".\r\n")
				}
				cl.want(way.want)
				cl.talk("C: NOOP\nS: 250 2.0.0 I have") // still in step
				m := w.got()
				if stored := len(m) > before; stored != (way.want == "250") {
					t.Fatalf("%+v: stored %v", way, stored)
				} else if stored && !strings.HasSuffix(m[before].raw, traced(c.body)) {
					t.Errorf("%+v: stored %q", way, m[before].raw)
				}
			}
		})
	}
}

// TestSmuggling sends what some servers take for the end of the data. Nothing
// behind it may run as a command.
func TestSmuggling(t *testing.T) {
	for _, end := range []string{"\n.\n", "\n.\r\n", "\r.\r\n", "\r\n.\n", "\r\n.\r", "\r.\r", "\r\n\x00.\r\n", "\r\r\n.\n", "\r\n.\r\r\n", "\r\n .\r\n", "\r\n..\r\n"} {
		w := &world{}
		_, addr := start(t, w, MX, nil)
		c := dial(t, addr)
		c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354")
		c.send("A: b\r\n\r\nx" + end + "MAIL FROM:<evil@x>\r\nRCPT TO:<bo@here.example>\r\nDATA\r\nevil\r\n.\r\n")
		c.send("NOOP\r\n")
		first := c.reply()
		c.want("250 2.0.0 I have")
		for _, m := range w.got() {
			if !strings.Contains(m.prefixes[0], "a@b") || len(m.prefixes) != 1 {
				t.Errorf("%q: smuggled", end)
			}
		}
		if ok := onlyCRLF([]byte(end)) && !strings.Contains(end, "\x00"); (first[:3] == "250") != ok {
			t.Errorf("%q: %s", end, first)
		}
	}
	// The one true end after an odd line: seen at once.
	_, addr := start(t, &world{}, LMTP, nil)
	c := dial(t, addr)
	c.talk("S: 220\nC: LHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354")
	c.send("x\r\r\n.\r\n")
	c.want("250")
}

func TestDataInPieces(t *testing.T) {
	w := &world{}
	_, addr := start(t, w, LMTP, nil)
	for _, step := range []int{1, 2, 3, 5} {
		c := dial(t, addr)
		c.talk("S: 220\nC: LHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354")
		text := "..\r\n.a\r\r\n\r\n..\r\n.\r\r\n..x\r\n.\r\n"
		for i := 0; i < len(text); i += step {
			c.send(text[i:min(i+step, len(text))])
			time.Sleep(200 * time.Microsecond) // so that pieces arrive as pieces, most times
		}
		c.want("250")
		m := w.got()
		if got := m[len(m)-1].raw; !strings.HasSuffix(got, traced(".\r\na\r\r\n\r\n.\r\n\r\r\n.x\r\n")) {
			t.Errorf("step %d: %q", step, got)
		}
	}
}

func TestShutdown(t *testing.T) {
	hold, reserved := make(chan struct{}), make(chan struct{})
	w := &world{store: func(to []commit.Recipient) []error {
		close(reserved)
		<-hold
		return make([]error, len(to))
	}}
	cfg := Config{Role: MX, Hostname: "mx", Directory: w, Deliverer: w}
	s, err := New(cfg)
	testkit.NoError(t, err)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	served := make(chan error, 1)
	go func() { served <- s.Serve(ln) }()
	idle, busy := dial(t, ln.Addr().String()), dial(t, ln.Addr().String())
	idle.talk("S: 220\nC: EHLO x\nS: 250")
	busy.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354\nC: A: b\\n\\n.")
	select {
	case <-reserved:
	case <-time.After(5 * time.Second):
		t.Fatal("the message was not handed over")
	}
	done := make(chan error, 1)
	go func() { done <- s.Shutdown(context.Background()) }()
	idle.want("421 4.3.2", "EOF")
	select {
	case err := <-done:
		t.Fatalf("Shutdown did not wait: %v", err)
	default:
	}
	close(hold)
	busy.want("250 2.0.0", "421 4.3.2", "EOF")
	if err := <-done; err != nil {
		t.Error(err)
	}
	if err := <-served; !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
	if err := s.Serve(ln); !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
}

func TestPipelining(t *testing.T) {
	w := &world{}
	_, addr := start(t, w, MX, nil)
	c := dial(t, addr)
	c.want("220")
	one := "MAIL FROM:<a@b>\r\nRCPT TO:<anna@here.example>\r\nDATA\r\n"
	c.send("EHLO x\r\n" + one)
	c.want("250", "250", "250", "354")
	c.send("A: b\r\n\r\n.\r\n" + one)
	c.want("250 2.0.0", "250", "250", "354")
	body := "A: b\r\n\r\n"
	c.send("A: b\r\n\r\n.\r\nMAIL FROM:<a@b>\r\nRCPT TO:<anna@here.example>\r\n" + fmt.Sprintf("BDAT %d\r\n%sBDAT 0 LAST\r\nQUIT\r\n", len(body), body))
	c.want("250 2.0.0", "250", "250", "250", "250 2.0.0", "221", "EOF")
	if n := len(w.got()); n != 3 {
		t.Errorf("%d messages", n)
	}
}

func TestConfig(t *testing.T) {
	w := &world{}
	for _, c := range []Config{
		{}, {Hostname: "x", Directory: w}, {Hostname: "x", Directory: w, Deliverer: w, Role: 9},
		{Hostname: "x", Directory: w, Deliverer: w, Role: Submission}, {Hostname: "x", Directory: w, Deliverer: w, Implicit: true},
	} {
		if _, err := New(c); err == nil {
			t.Errorf("%+v was accepted", c)
		}
	}
}

func TestLMTPSocket(t *testing.T) {
	w := &world{}
	s, _ := start(t, w, LMTP, nil)
	path := filepath.Join(t.TempDir(), "lmtp")
	ln, err := net.Listen("unix", path)
	testkit.NoError(t, err)
	served := make(chan error, 1)
	go func() { served <- s.Serve(ln) }()
	for range 2 {
		nc, err := net.Dial("unix", path)
		testkit.NoError(t, err)
		c := &client{t: t}
		c.use(nc)
		defer nc.Close()
		c.talk("S: 220\nC: LHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354\nC: A: b\\n\\n.\nS: 250")
	}
	if raw := w.got()[0].raw; !strings.HasPrefix(raw, "Received: from x (local)\r\n\tby mx.here.example with LMTP id ") {
		t.Errorf("trace %q", raw)
	}
}

// TestPanic: a failure inside costs one connection, and runs nothing of the
// message as commands.
func TestPanic(t *testing.T) {
	w := &world{store: func([]commit.Recipient) []error { panic("odd") }}
	before := boundary.Count(boundary.SMTP)
	_, addr := start(t, w, MX, nil)
	c := dial(t, addr)
	c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: DATA\nS: 354\nC: A: b\\n\\n.\nS: 421")
	c.want("EOF")
	c = dial(t, addr)
	c.talk("S: 220\nC: QUIT\nS: 221")
	testkit.WaitUntil(t, 20*time.Second, "the panic is counted", func() bool { return boundary.Count(boundary.SMTP) > before })
}

// The engine does not recover from a panic between commands, and knows nothing of handshakes.
func TestPanicInHandshake(t *testing.T) {
	for _, implicit := range []bool{false, true} {
		s, addr := start(t, &world{}, Submission, func(c *Config) {
			c.Implicit = implicit
			c.TLS = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { panic("odd") }}
		})
		before := boundary.Count(boundary.SMTP)
		conn, err := net.Dial("tcp", addr)
		testkit.NoError(t, err)
		clientTLS := &tls.Config{ServerName: "mx.here.example"}
		if implicit {
			err = tls.Client(conn, clientTLS).Handshake()
		} else {
			var c *netsmtp.Client
			c, err = netsmtp.NewClient(conn, "mx.here.example")
			testkit.NoError(t, err)
			err = c.StartTLS(clientTLS)
		}
		if err == nil {
			t.Error("the handshake succeeded")
		}
		testkit.WaitUntil(t, 20*time.Second, "the connection is released", func() bool { return s.Stats().Connections == 0 })
		if boundary.Count(boundary.SMTP) == before {
			t.Error("the panic was not counted")
		}
		conn.Close()
	}
}
