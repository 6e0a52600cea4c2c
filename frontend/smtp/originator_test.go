package smtp

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/mailauth/sign/signtest"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

func (*world) OffersScram() bool { return true }

// submitter is anna's submission client. The domain bank.example disowns every message.
type submitter struct {
	*provider
	c    *client
	seen map[string]bool
}

func newSubmitter(t *testing.T) *submitter {
	p := newProvider(t)
	s, log := p.s, slog.New(slog.DiscardHandler)
	users, err := auth.New(s.Lookup, 1, nil, log)
	testkit.NoError(t, err)
	resolver, err := dns.New(dnstest.Start(t, `_dmarc.bank.example. TXT "v=DMARC1; p=reject"`).Addr)
	testkit.NoError(t, err)
	_, addr := start(p, nil, Submission, func(c *Config) {
		c.Hostname = "mx.hoster.example"
		c.Directory, c.Deliverer, c.Auth = NewDirectory(s.Lookup, c.Hostname, DirectoryHooks{}), s.Commit, &sasl.Options{Auth: users}
		c.RouteTimeout, c.Lookup = time.Minute, s.Lookup
		c.Outbound = &Outbound{
			Lookup: s.Lookup, Commit: s.Commit, Keys: sign.NewKeys(&signtest.EveryDomain{}),
			Runner: queue.New(queue.Config{Lookup: s.Lookup, Commit: s.Commit, Host: c.Hostname, Log: log}),
		}
		c.Authors = &AuthorCheck{
			Checker: mailauth.New(mailauth.Config{DNS: resolver, Timeout: time.Minute}),
			Judge:   junk.New(junk.Config{Lookup: s.Lookup}),
		}
	})
	c := dial(p, addr)
	c.talk("S: 220\nC: EHLO box\nS: 250\nC: AUTH PLAIN " + b64("\x00anna@here.example\x00secret") + "\nS: 235")
	return &submitter{p, c, map[string]bool{}}
}

// submit returns the queue entry of an accepted message, and its bytes.
func (s *submitter) submit(from, to, header string) (*lookup.Entry, string) {
	s.Helper()
	s.c.talk(dialogue(from, to, header, "250"))
	entries, texts := s.queue(len(s.seen) + 1)
	for i, text := range texts {
		if !s.seen[text] {
			s.seen[text] = true
			return entries[i], text
		}
	}
	s.Fatal("no new entry")
	return nil, ""
}

func TestSubmittedOriginators(t *testing.T) {
	s := newSubmitter(t)
	s.s.AddAccount("cia@mail.club.example", "secret")
	s.s.AddAccount("dan@corp.internal", "secret")
	testkit.NoError(t, s.s.Commit.AddAddress(t.Context(), s.anna.ID(), "*@here.example"))
	const (
		anna, far      = "<anna@here.example>", "<x@far.example>"
		resent, sender = `Resent-From: Anna <anna@here.example>\n`, `Sender: anna@here.example\n`
		eva            = "From: Eva <eva@third.example>"
	)
	for _, c := range []struct{ envelope, header, author string }{
		{anna, resent + eva, "Eva <eva@third.example>"},
		{anna, resent + "From: eva@third.example <eva@third.example>", "eva@third.example <eva@third.example>"},
		{anna, sender + eva, "Eva <eva@third.example>"},
		{anna, resent + `Resent-From: old@far.example\nResent-Sender: older@far.example\nSender: owner-list\n` + eva, "Eva <eva@third.example>"},
		{anna, `Resent-From: x@far.example\nResent-Sender: anna@here.example\n` + eva, "Eva <eva@third.example>"},
		{anna, `Resent-From: anna@laptop\n` + eva, "Eva <eva@third.example>"},
		{anna, "From: root (Cron Daemon)", "anna@here.example (Cron Daemon)"},
		{"<root>", `Bcc: x\nFrom: root\nSender: root@box\nBcc: y`, "anna@here.example"},
		{"<root@box>", `From: Cron Daemon\n <root>`, "Cron Daemon <anna@here.example>"},
		{"<>", `From: "(Cron Daemon)" <root@box.localdomain>`, `"(Cron Daemon)" <anna@here.example>`},
		{"<root@box.example.net>", "From: root@box.here.example (Cron Daemon)", "anna@here.example (Cron Daemon)"},
		{anna, resent + "From: root@third.example", "root@third.example"},
		{"<www-data@localhost>", "From: bo", "anna@here.example"},
		{"<shop@here.example>", "From: shop@here.example", "shop@here.example"},
	} {
		e, text := s.submit(c.envelope, far, c.header)
		from := message.LookupAll([]byte(text), "From")
		if len(from) != 1 || string(from[0]) != "From: "+c.author+"\r\n" || strings.Count(text, "d=here.example;") != 2 ||
			c.envelope != "<>" && !strings.HasSuffix(e.From, "@here.example") {
			t.Errorf("%s left from %s as\n%s", c.header, e.From, text)
		}
	}
	if _, text := s.submit(anna, far, `To: root\nCc: Bo <bo>`); !strings.Contains(text, "To: root@here.example\r\nCc: Bo <bo@here.example>\r\n") {
		t.Errorf("recipients without a domain left as\n%s", text)
	}
	s.c.talk(dialogue("<>", far, sender+eva, "550 5.7.1"))
	s.c.talk(dialogue(anna, "<bo>", "Subject: s", "250"))
	s.inbox(s.bo, 1)

	refused := []string{
		eva, `Resent-From: x@far.example\n` + eva, `Resent-From: x@far.example\n` + resent + eva, `Sender: x@far.example\n` + eva,
		sender + `Sender: x@far.example\n` + eva, resent + `Sender: bo@here.example\n` + eva, resent + `Resent-From: bo@here.example\n` + eva,
		"From: root@corp.internal", "From: www@box.corp.internal", "From: bo@here.example <root>", "From: <bo@here.example> <root>",
	}
	for _, author := range []string{
		"bo@here.example", "bo+x@here.example", "bo@HERE.example.", "bo@ｈere.example", "bo@he\u00adre.example", "x@sub.here.example",
		"x@club.example", "x@www.club.example", "x@hoster.example", "eva@third.example, bo@here.example",
		"eva@third.example, anna@here.example", "eva@third.example, x@bank.example", `anna@here.example\nFrom: eva@third.example`,
		`"bo@here.example" <eva@third.example>`, "=?utf-8?q?bo=40here.example?= <eva@third.example>", `"bo@here.example"@third.example`,
		"<eva@third.example> <x@bank.example>", "Bank:;", "", `"bo "@here.example`, "b\u200bo@here.example",
	} {
		refused = append(refused, resent+"From: "+author, sender+"From: "+author)
	}
	for _, header := range refused {
		t.Log(header)
		s.c.talk(dialogue(anna, far, header, "550 5.7.1"))
	}
	s.c.talk("C: MAIL FROM:<root@corp.internal>\nS: 550 5.7.1\nC: MAIL FROM:<bo+x@here.example>\nS: 550 5.7.1")
}

// A user gains nothing over a stranger by passing on a forged message.
func TestDisownedAuthorIsJunk(t *testing.T) {
	s := newSubmitter(t)
	testkit.NoError(t, s.s.Commit.SetForward(t.Context(), "bo@here.example", []string{"bo@example.net"}))
	s.c.talk(dialogue("<anna@here.example>", "<bo@here.example>", `Sender: anna@here.example\nFrom: x@bank.example`, "250"))
	s.queue(0)
	s.inbox(s.bo, 0)
	if box, err := s.bo.Mailbox("Junk"); err != nil || box.Exists != 1 {
		t.Errorf("Junk has %d messages; error %v", box.Exists, err)
	}
	s.c.talk(dialogue("<anna@here.example>", "<bo@here.example>", `Sender: anna@here.example\nFrom: x@third.example`, "250"))
	s.inbox(s.bo, 1)
}

func TestOnlyLocalPartsNeedSMTPUTF8(t *testing.T) {
	s := newSubmitter(t)
	testkit.NoError(t, s.s.Commit.AddDomain(t.Context(), "blåbär.example"))
	testkit.NoError(t, s.s.Commit.AddAddress(t.Context(), s.anna.ID(), "anna@blåbär.example"))
	const from, to = "<anna@blåbär.example>", "<info@räksmörgås.example>"
	for _, c := range [][3]string{
		{from + " SMTPUTF8", to, "From: Åsa " + from + `\nTo: ` + to},
		{from, to, "Subject: no From"},
		{from + " SMTPUTF8", "<åsa@far.example>", "From: root"},
	} {
		if e, text := s.submit(c[0], c[1], c[2]); e.UTF8 || !address.IsASCII(text) || !strings.Contains(text, "d=xn--blbr-noae.example;") {
			t.Errorf("SMTPUTF8 is %t for\n%s", e.UTF8, text)
		}
	}
	if e, _ := s.submit(from+" SMTPUTF8", to, "Cc: åsa@far.example"); !e.UTF8 {
		t.Error("a local part in the header needs SMTPUTF8")
	}
	if got := string(accountFields("a@blåbär.example", []string{"b@blåbär.example"})); !address.IsASCII(got) {
		t.Errorf("prefix %q", got)
	}
}

// The queue delivers a released message to the inbox, without a verdict on its author.
func TestFrozenAccountCannotQueueDisownedAuthor(t *testing.T) {
	s := newSubmitter(t)
	testkit.NoError(t, s.s.Commit.SetSending(t.Context(), s.anna.ID(), nil, new(true)))
	s.c.talk(dialogue("<anna@here.example>", "<bo@here.example>", `Sender: anna@here.example\nFrom: x@bank.example`, "550 5.7.1"))
	s.queue(0)
	s.submit("<anna@here.example>", "<bo@here.example>", `Sender: anna@here.example\nFrom: x@third.example`)
}

// A completed field moves to the top, where a first line with leading space would continue it.
func TestFirstLineCannotContinueCompletedField(t *testing.T) {
	s := newSubmitter(t)
	for _, name := range []string{"From", "Sender"} {
		s.c.talk("C: MAIL FROM:<anna@here.example>\nS: 250\nC: RCPT TO:<x@far.example>\nS: 250")
		s.c.chunks(" <bo@here.example>\r\nSubject: s\r\nDate: d\r\nMessage-ID: <m@x>\r\n"+name+": root\r\n\r\nText.\r\n", 1000, "250")
	}
	_, texts := s.queue(2)
	for _, text := range texts {
		if raw := []byte(text); strings.Contains(string(message.Lookup(raw, "From"))+string(message.Lookup(raw, "Sender")), "bo@") {
			t.Errorf("anna has sent\n%s", text)
		}
	}
}
