//go:build e2e

package clients

import (
	"fmt"
	"net"
	"strings"
	"time"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/cluster/testkit"
)

// pop3Client is a program that remembers by their UIDLs which messages it has fetched.
type pop3Client struct {
	name string
	// poll fetches the new messages. It leaves all mail on the server, or deletes all.
	poll  func(s *seat, keep bool)
	files string // a pattern for all that it has fetched
	// normalize removes what the client changes in messages; nil if it changes nothing.
	normalize func([][]byte) [][]byte
}

var (
	mpop        = pop3Client{"mpop", pollWithMpop, "mail/new/*", nil}
	pop3Clients = []pop3Client{
		{"fetchmail", pollWithFetchmail, "out/m.*", nil},
		{"getmail", pollWithGetmail, "mail/new/*", gotten},
		mpop,
		{"mutt", pollWithMutt, "out/*", nil},
	}
)

func pollWithFetchmail(s *seat, keep bool) {
	options := "no keep flush"
	if keep {
		options = "keep"
	}
	s.again("fetchmail", "-f", s.configureFetchmail("POP3 uidl", options))
}

func pollWithGetmail(s *seat, keep bool) {
	s.again("getmail", s.configureGetmail("type = SimplePOP3SSLRetriever", !keep)...)
}

func pollWithMpop(s *seat, keep bool) {
	for _, sub := range []string{"cur", "new", "tmp"} {
		s.mkdir("mail/" + sub)
	}
	s.again("mpop", "-C", s.file("mpoprc", fmt.Sprintf(`account default
host localhost
port %[2]s
user %[3]s
password %[4]s
tls on
tls_starttls off
tls_trust_file %[5]s
keep %[6]s
received_header off
uidls_file %[1]s/uidls
delivery maildir %[1]s/mail
`, s.dir, s.relay.port, s.account.Address, s.account.Password, s.h.ca, map[bool]string{true: "on", false: "off"}[keep])))
}

// pollWithMutt opens the server as a mailbox and saves the unread messages. To mutt a
// message is unread unless its cache has a body for the UIDL.
func pollWithMutt(s *seat, keep bool) {
	keys := fmt.Sprintf("<tag-pattern>~U<enter><tag-prefix-cond><pipe-message>cat >$(mktemp -p %s)<enter><end-cond>", s.mkdir("out"))
	if !keep {
		keys += "<delete-pattern>~A<enter>"
	}
	s.runMutt("", keys)
}

// runMutt opens the relay by POP3, presses keys and quits.
func (s *seat) runMutt(settings, keys string) {
	s.Helper()
	w := s.show("mutt", "-n", "-F", s.file("rc", fmt.Sprintf(`set pop_user="%s" pop_pass="%s" spoolfile=pops://localhost:%s/
set ssl_ca_certificates_file="%s" folder="%s" header_cache="%s" message_cachedir="%s"
set sleep_time=0 wait_key=no pipe_decode=no pipe_split=yes pipe_sep="" delete=yes move=no quit=yes
%s
push '%s<quit>'
`, s.account.Address, s.account.Password, s.relay.port, s.h.ca, s.dir, s.mkdir("headers"), s.mkdir("bodies"), settings, keys)))
	if !s.soon(time.Minute, func() bool { return !w.open() }) {
		s.Fatalf("mutt does not end; did its login fail?\n%s", w.text())
	}
}

// endLines returns messages with the final newline that POP3 adds where it is missing.
func endLines(inbox []faults.Seen) []faults.Seen {
	out := make([]faults.Seen, len(inbox))
	for i, m := range inbox {
		out[i].Raw = []byte(strings.TrimSuffix(string(m.Raw), "\r\n") + "\r\n")
	}
	return out
}

// readWithOthers reads a mailbox with curl, with Python's poplib after STLS, and with
// mutt after a login by SCRAM.
func readWithOthers(s *seat, inbox []faults.Seen) {
	inbox = endLines(inbox)
	s.askWithCurl("-o", s.mkdir("curl")+"/#1", fmt.Sprintf("pop3s://localhost:%s/[1-%d]", s.relay.port, len(inbox)))
	s.same("curl", s.files("curl/*"), raws(inbox))

	_, port, err := net.SplitHostPort(s.other().POP3)
	testkit.NoError(s, err)
	s.again("python3", script(s, "pop3.py"), s.told(map[string]any{"port": port}))
	s.same("poplib", s.files("out/*"), raws(inbox))

	// mutt 2.2.12 uses only a mechanism that the server announces.
	s.until(time.Minute, "the setting does not reach all nodes", func() bool {
		_, err := s.h.Pipe(s.ctx, s.other(), "", "config", "set", "login.offer_scram", "true")
		return err == nil
	})
	s.runMutt("set pop_authenticators=scram-sha-256 pop_auth_try_all=no",
		fmt.Sprintf("<tag-pattern>~A<enter><tag-prefix><pipe-message>cat >$(mktemp -p %s)<enter>", s.mkdir("mutt")))
	s.same("mutt", s.files("mutt/*"), unix(inbox))
}

func (s *seat) askWithCurl(args ...string) string {
	s.Helper()
	rc := s.file("curlrc", fmt.Sprintf("user = \"%s:%s\"\ncacert = %q\nsilent\nshow-error\nfail-early\n", s.account.Address, s.account.Password, s.h.ca))
	return s.again("curl", append([]string{"-K", rc}, args...)...)
}
