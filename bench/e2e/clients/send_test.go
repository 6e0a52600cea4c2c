//go:build e2e

package clients

import (
	"bytes"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/e2e/outbound"
	"altmail.se/altmail/cluster/testkit"
)

// Every client that can send ends its story by sending a message to its own account and
// to the outside, with the authentication mechanism that it chooses by default.

const (
	sentSubject = "sent-by-the-client"
	outsider    = "bo@example.net"
)

// submissionPort returns the implicit TLS submission port of a running node.
func (s *seat) submissionPort() string {
	s.Helper()
	_, port, err := net.SplitHostPort(s.other().Submissions)
	testkit.NoError(s, err)
	return port
}

// draft writes the message to send and returns its path.
func (s *seat) draft() string {
	return s.file("draft", fmt.Sprintf("From: %[1]s\r\nTo: %[1]s, %s\r\nSubject: %s\r\n\r\nhello\r\n", s.account.Address, outsider, sentSubject))
}

// arrives waits for both copies of the sent message. w is the client's terminal, or nil.
func (s *seat) arrives(w *screen) {
	s.Helper()
	if s.soon(time.Minute, func() bool {
		_, inbox := s.look("INBOX")
		last := inbox[len(inbox)-1].Raw
		return bytes.Contains(last, []byte(sentSubject)) && bytes.Contains(last, []byte("SMTPSA")) &&
			slices.ContainsFunc(s.h.smarthost.Accepted(), func(m outbound.Mail) bool {
				return m.From == s.account.Address && slices.Equal(m.To, []string{outsider}) &&
					strings.Contains(m.Data, sentSubject) && strings.Contains(m.Data, "DKIM-Signature: ")
			})
	}) {
		return
	}
	if w != nil {
		s.Log(w.text())
	}
	s.Fatal("the sent message did not arrive")
}

func (s *seat) sendWithCurl(rc string) {
	s.again("curl", "-K", rc, "-T", s.draft(), "--mail-from", s.account.Address, "--mail-rcpt", s.account.Address, "--mail-rcpt", outsider, "smtps://localhost:"+s.submissionPort())
	s.arrives(nil)
}

func (s *seat) sendWithMutt(program string) {
	rc := s.file("sendrc", fmt.Sprintf(`set smtp_url=smtps://%[1]s@localhost:%[3]s/
set smtp_pass="%[2]s"
set from=%[1]s
set ssl_ca_certificates_file="%[4]s"
set copy=no
`, s.account.Address, s.account.Password, s.submissionPort(), s.h.ca))
	s.again("sh", "-c", `echo hello | "$@"`, "sh", program, "-n", "-F", rc, "-s", sentSubject, s.account.Address, outsider)
	s.arrives(nil)
}

func (s *seat) sendWithAerc() {
	editor := s.file("editor", `echo editing; until [ -e "$HOME/edited" ]; do sleep 0.1; done`)
	s.file(".config/aerc/aerc.conf", "[ui]\nindex-columns = subject\n[compose]\neditor = sh "+editor+"\n")
	s.file(".config/aerc/binds.conf", "[compose::review]\ny = :send<Enter>\n")
	user := url.UserPassword(s.account.Address, s.account.Password)
	s.file(".config/aerc/accounts.conf", fmt.Sprintf("[altmail]\nsource = imaps://%[1]s@localhost:%s\noutgoing = smtps://%[1]s@localhost:%[3]s\nfrom = %s\n",
		user, s.relay.port, s.submissionPort(), s.account.Address))
	w := s.show("aerc")
	aercLoaded(w)
	w.enter(fmt.Sprintf(`:compose -H "To: %s, %s" -H "Subject: %s" hello`, s.account.Address, outsider, sentSubject))
	w.shows("editing")
	s.file("edited", "")
	w.shows("Send this email?")
	w.press("y")
	s.arrives(w)
}

func (s *seat) sendWithAlpine(rc string) {
	w := s.show("alpine", "-p", rc, "-smtp-server=localhost:"+s.submissionPort()+"/ssl/user="+s.account.Address,
		"-customized-hdrs=From: "+s.account.Address+",Subject: "+sentSubject, `-default-fcc=""`, s.account.Address, outsider)
	w.shows(sentSubject)
	w.press("C-x")
	w.shows("Send message")
	w.press("y")
	w.shows("ENTER PASSWORD:")
	w.enter(s.account.Password)
	s.arrives(w)
}

func (s *seat) sendWithThunderbird(m *marionette) {
	m.js(nil, `
let [port, user, password, path, outsider] = args;
let server = MailServices.outgoingServer.createServer("smtp");
server.QueryInterface(Ci.nsISmtpServer);
server.hostname = "localhost";
server.port = port;
server.socketType = Ci.nsMsgSocketType.SSL;
server.authMethod = Ci.nsMsgAuthMethod.passwordCleartext;
server.username = user;
let identity = MailServices.accounts.allIdentities[0];
let file = Cc["@mozilla.org/file/local;1"].createInstance(Ci.nsIFile);
file.initWithPath(path);
await new Promise((sent, failed) => server.sendMailMessage(
	file, MailServices.headerParser.parseEncodedHeaderW(user + ", " + outsider), [], identity, user, password, null, false, "<sent@example.org>",
	{ onSendStart() {}, onSendStop(uri, status, security, text) { status ? failed(new Error(status + " " + text)) : sent(); } }));
`, atoi(s, s.submissionPort()), s.account.Address, s.account.Password, s.draft(), outsider)
	s.arrives(nil)
}
