//go:build e2e

package outbound

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/textproto"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// clientIP and clientName identify the user's machine. They must not leave the cluster.
const (
	clientIP   = "127.77.77.77"
	clientName = "laptop.private.example"
)

// dialogue is an SMTP or LMTP session that sends exactly the given lines.
type dialogue struct {
	t    *testing.T
	conn net.Conn
	text *textproto.Conn

	parameters string // of MAIL
}

func dial(t *testing.T, addr, hello string) *dialogue {
	t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(clientIP)}}
	conn, err := dialer.DialContext(t.Context(), "tcp", addr)
	testkit.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	d := &dialogue{t: t, conn: conn, text: textproto.NewConn(conn)}
	d.want("220", d.reply())
	d.want("250", d.say(hello+" "+clientName))
	return d
}

func (d *dialogue) reply() string {
	d.t.Helper()
	testkit.NoError(d.t, d.conn.SetDeadline(time.Now().Add(patience)))
	code, text, err := d.text.ReadResponse(0)
	testkit.NoError(d.t, err)
	return fmt.Sprint(code, " ", text)
}

func (d *dialogue) say(line string) string {
	d.t.Helper()
	_, err := io.WriteString(d.conn, line+"\r\n")
	testkit.NoError(d.t, err)
	return d.reply()
}

func (d *dialogue) want(code, reply string) {
	d.t.Helper()
	if !strings.HasPrefix(reply, code) {
		d.t.Fatalf("got %q, want %s", reply, code)
	}
}

// transact returns the first negative reply of a transaction, or the reply to the dot.
func (d *dialogue) transact(from, message string, to ...string) string {
	d.t.Helper()
	lines := []string{"RSET", "MAIL FROM:<" + from + ">" + d.parameters}
	for _, r := range to {
		lines = append(lines, "RCPT TO:<"+r+">")
	}
	for _, line := range append(lines, "DATA") {
		if reply := d.say(line); reply[0] > '3' {
			return reply
		}
	}
	return d.say(strings.ReplaceAll(message, "\r\n.", "\r\n..") + ".")
}

// settled is transact for a cluster that should work. After a 451 the message may still be
// sent, so the case must start again.
func (d *dialogue) settled(from, message string, to ...string) string {
	d.t.Helper()
	reply := d.transact(from, message, to...)
	if strings.HasPrefix(reply, "451") {
		d.t.Skip(reply)
	}
	return reply
}

// user is an account that belongs to one test. It submits to the first node.
type user struct {
	lab.Account
	t *testing.T
	p *provider
}

func (p *provider) user(t *testing.T) *user {
	t.Helper()
	a := lab.Account{Address: fmt.Sprintf("u%d@%s", p.serial.Add(1), home), Password: rand.Text()}
	p.cli(t, "account", "add", a.Address, "--password-file", writeFile(t, a.Password))
	return &user{a, t, p}
}

func (u *user) login() *dialogue {
	u.t.Helper()
	d := dial(u.t, u.p.Nodes[0].Submission, "EHLO")
	reply := ""
	until(u.t, "the login", func() bool {
		reply = d.say("AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00"+u.Address+"\x00"+u.Password)))
		return reply[0] != '4'
	})
	d.want("235", reply)
	return d
}

// body has the features that break signatures and transfers: dots, trailing blanks, 8-bit
// text and empty last lines.
const body = "Hello,\r\n.\r\n..two dots\r\ntrailing blanks \t \r\nsmörgåsbord\r\n\r\n\r\n"

// letter returns a message without Date and Message-ID.
func letter(from, subject string) string {
	return "From: A Writer <" + from + ">\r\nTo: friends:;\r\nSubject: " + subject +
		"\r\nMIME-Version: 1.0\r\nContent-Type: text/plain;\r\n\tcharset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n\r\n" + body
}

// send submits a letter and returns its queue id.
func (u *user) send(subject string, to ...string) string {
	u.t.Helper()
	d := u.login()
	defer d.conn.Close()
	reply := d.settled(u.Address, letter(u.Address, subject), to...)
	d.want("250 2.0.0 queued as ", reply)
	return strings.Fields(reply)[4]
}

// inbox returns the messages of INBOX that contain a text.
func (u *user) inbox(text string) (found []string) {
	u.t.Helper()
	var seen []faults.Seen
	until(u.t, "INBOX", func() bool {
		c, err := faults.Dial(u.p.Nodes[len(u.p.Nodes)-1], u.Account)
		if err == nil {
			defer c.Close()
			_, seen, err = faults.List(c, "INBOX")
		}
		if refusal, ok := errors.AsType[*imap.Error](err); ok && refusal.Code == imap.ResponseCodeUnavailable {
			return false
		}
		testkit.NoError(u.t, err)
		return true
	})
	for _, m := range seen {
		if strings.Contains(string(m.Raw), text) {
			found = append(found, string(m.Raw))
		}
	}
	return found
}

// The lines by which a bounce and a delay notice differ (RFC 3464 section 2.3.3).
const (
	failed  = "\r\nAction: failed\r\n"
	delayed = "\r\nAction: delayed\r\n"
)

// notice waits for a message that contains a text, and fails if there are several.
func (u *user) notice(text string) string {
	u.t.Helper()
	var found []string
	until(u.t, fmt.Sprintf("a message with %q", text), func() bool {
		found = u.inbox(text)
		return len(found) > 0
	})
	if len(found) > 1 {
		u.t.Fatalf("got %d messages, want one:\n%s", len(found), strings.Join(found, "\n-----\n"))
	}
	return found[0]
}

// finished waits until the user has entries and all are done. Nothing more is sent then.
func (u *user) finished() (all []entry) {
	u.t.Helper()
	defer func() {
		if u.t.Failed() {
			u.t.Logf("queue: %+v", all)
		}
	}()
	until(u.t, "an empty queue", func() bool {
		all = u.queue()
		return len(all) > 0 && !slices.ContainsFunc(all, func(e entry) bool { return e.State != "done" })
	})
	return all
}

// delivered checks that d gets exactly n messages and that the user gets no bounce.
func (u *user) delivered(d *destination, n int) []Mail {
	u.t.Helper()
	d.arrived(u.t, n)
	u.finished()
	if bounces := u.inbox(failed); len(bounces) > 0 {
		u.t.Errorf("unexpected bounce:\n%s", bounces[0])
	}
	return d.arrived(u.t, n)
}

// deferred waits until the user's only entry is deferred for a reason, and returns it.
func (u *user) deferred(reason string) (e entry) {
	u.t.Helper()
	until(u.t, "a deferral with "+reason, func() bool {
		e = u.queue()[0]
		return strings.Contains(e.Recipients[0].Reply, reason) || e.State == "done"
	})
	if e.State == "done" || e.Recipients[0].Status != "pending" {
		u.t.Fatalf("the entry is not deferred: %+v", e)
	}
	return e
}
