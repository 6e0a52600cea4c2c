//go:build e2e

package outbound

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// openRelay plays the cases of the classic relay tests (abuse.net, Nmap's smtp-open-relay):
// every sender that may look local, with every way to hide a foreign recipient.
func openRelay(t *testing.T, p *provider) {
	d, u, n := p.destination(t, nil), p.user(t), p.Nodes[0]
	senders := []string{"", "spam@" + d.domain, "spam", "spam@localhost", "spam@[127.0.0.1]", "postmaster@" + home, "spam@node1." + home, u.Address}
	recipients := strings.Fields(strings.NewReplacer("THERE", d.domain, "HERE", home, "IP", d.ip).Replace(`
		<bo@THERE> bo@THERE <bo@THERE.> <bo@[IP]> <"bo@THERE"> <"bo%THERE">
		<bo%THERE@HERE> <bo%THERE@[127.0.0.1]> <bo%THERE@node1.HERE> <bo%THERE@>
		<bo@THERE@HERE> <"bo@THERE"@HERE> <"bo@THERE"@[127.0.0.1]> <bo@HERE@THERE> <bo@HERE.THERE>
		<@HERE:bo@THERE> <@[127.0.0.1]:bo@THERE> <@HERE,@node1.HERE:bo@THERE>
		<THERE!bo> <THERE!bo@HERE> <THERE!bo@[127.0.0.1]> <postmaster@THERE>`))
	for _, port := range []struct{ name, addr, hello string }{
		{"port 25", n.SMTP, "EHLO"}, {"submission", n.Submission, "EHLO"}, {"LMTP", n.LMTP, "LHLO"},
	} {
		refused := 0
		for _, from := range senders {
			for _, to := range recipients {
				// A new connection for each case, because errors end a session.
				s := dial(t, port.addr, port.hello)
				s.say("MAIL FROM:<" + from + "> AUTH=" + u.Address)
				s.say("MAIL FROM:<" + from + ">")
				if reply := s.say("RCPT TO:" + to); reply[0] < '4' {
					t.Errorf("%s accepts <%s> to %s: %s", port.name, from, to, reply)
				} else if strings.HasPrefix(reply, "550 5.7.1") {
					refused++
				}
				s.conn.Close()
			}
		}
		if refused == 0 && port.name != "submission" {
			t.Errorf("%s: no case reached the relay check", port.name)
		}
	}
	if n := d.Count("CONNECT"); n > 0 {
		t.Errorf("got %d connections", n)
	}
}

func foreignSender(t *testing.T, p *provider) {
	d, u := p.destination(t, nil), p.user(t)
	s := u.login()
	for _, other := range []string{p.Account.Address, "boss@" + d.domain} {
		s.want("55", s.settled(other, letter(u.Address, "envelope"), "bo@"+d.domain))
		s.want("55", s.settled(u.Address, letter(other, "header"), "bo@"+d.domain))
		s.want("55", s.settled(u.Address, "Sender: "+other+"\r\n"+letter(u.Address, "sender"), "bo@"+d.domain))
		s.want("55", s.settled(u.Address, "From: "+other+"\r\n"+letter(u.Address, "two fields"), "bo@"+d.domain))
	}
	if q := u.queue(); len(q) > 0 {
		t.Errorf("queued: %+v", q)
	}
}

// held checks that an entry is held and untried, and returns the reason.
func (u *user) held(id string) string {
	u.t.Helper()
	all := u.queue()
	i := slices.IndexFunc(all, func(e entry) bool { return strings.HasPrefix(e.ID, id) })
	if i < 0 || all[i].State != "held" || all[i].Tries > 0 {
		u.t.Fatalf("%s is not held: %+v", id, all)
	}
	return all[i].HoldReason
}

// dailyLimit exceeds new_recipients_per_day, which is 20.
func dailyLimit(t *testing.T, p *provider) {
	d, u := p.destination(t, nil), p.user(t)
	var to []string
	for i := range 21 {
		to = append(to, fmt.Sprintf("r%d@%s", i, d.domain))
	}
	day := time.Now().UTC().Day()
	u.send("within", to[:20]...)
	u.delivered(d, 1)
	id := u.send("above", to[20])
	if time.Now().UTC().Day() != day {
		t.Skip("the counters were reset at midnight")
	}
	u.notice("Subject: Your outgoing mail is on hold")
	contains(t, u.held(id), "limit")
	d.arrived(t, 1)
	p.cli(t, "queue", "release", "--account", u.Address)
	contains(t, u.delivered(d, 2)[1].Data, "Subject: above")
}

// undo deletes one of two delayed messages. A third message shows that a delay ends.
func undo(t *testing.T, p *provider) {
	d, u := p.destination(t, nil), p.user(t)
	p.cli(t, "account", "sending", u.Address, "--delay", "10m")
	regretted, urgent := u.send("regretted", "bo@"+d.domain), u.send("urgent", "bo@"+d.domain)
	p.cli(t, "account", "sending", u.Address, "--delay", "2s")
	u.send("brief", "bo@"+d.domain)
	contains(t, d.arrived(t, 1)[0].Data, "Subject: brief")
	p.cli(t, "queue", "delete", regretted)
	p.cli(t, "queue", "try", urgent)
	contains(t, u.delivered(d, 2)[1].Data, "Subject: urgent")
}

// freeze stops an account's mail while its owner can still read.
func freeze(t *testing.T, p *provider) {
	d, u := p.destination(t, nil), p.user(t)
	p.cli(t, "account", "sending", u.Address, "--delay", "10m")
	id := u.send("spam", "bo@"+d.domain)
	p.cli(t, "account", "sending", u.Address, "--freeze")
	u.held(id)
	p.cli(t, "queue", "bounce", "--account", u.Address)
	contains(t, u.notice(failed), "Subject: spam")
	p.cli(t, "account", "sending", u.Address, "--resume", "--delay", "0s")
	u.send("honest", "bo@"+d.domain)
	u.finished()
	contains(t, d.arrived(t, 1)[0].Data, "Subject: honest")
}

// forwarding checks the forwarded bytes and both kinds of bounce. The original sender may be
// forged and must get nothing.
func forwarding(t *testing.T, p *provider) {
	d := p.destination(t, func(s *Session, verb, _ string) string {
		if verb == "." && strings.Contains(s.Data, "Subject: unwanted") {
			return "554 5.6.0 content refused"
		}
		return ""
	})
	origin, u := p.destination(t, nil), p.user(t)
	author := "anna@" + origin.domain
	p.cli(t, "address", "forward", u.Address, "bo@"+d.domain)
	in := dial(t, p.Nodes[len(p.Nodes)-1].SMTP, "EHLO")

	original := "X-Odd:no blank  \r\n" + letter(author, "forwarded")
	in.want("250", in.settled(author, original, u.Address))
	m := u.delivered(d, 1)[0]
	u.notice(original) // the account keeps a copy
	if !strings.HasSuffix(m.Data, original) {
		t.Errorf("the message has changed:\n%s", m.Data)
	}
	if got := p.verdicts(t, m); !slices.Equal(got, []string{"spf pass"}) || !strings.HasSuffix(m.From, "@"+home) {
		t.Errorf("envelope sender %s got %q, want SPF and no signature", m.From, got)
	}

	const report = "From: MAILER-DAEMON@example.net\r\nSubject: late bounce\r\n\r\nThe mailbox is gone.\r\n"
	in.want("55", in.settled(author, report, m.From))
	in.want("250", in.settled("", report, m.From))
	u.notice("Subject: late bounce")

	in.want("250", in.settled(author, letter(author, "unwanted"), u.Address))
	contains(t, u.notice(failed), "bo@"+d.domain, "554 5.6.0 content refused")
	u.finished()
	d.arrived(t, 1)
	if n := origin.Count("CONNECT"); n > 0 {
		t.Errorf("the original sender got %d connections", n)
	}
}
