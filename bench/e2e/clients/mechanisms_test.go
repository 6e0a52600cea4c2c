//go:build e2e

package clients

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestDefaultMechanisms lets clients that know SCRAM choose their mechanism, with each kind of
// password on each protocol. No attempt may count as a wrong password, not even before a fallback.
func TestDefaultMechanisms(t *testing.T) {
	kinds := []string{"usual", "app", "locked", "imported"}
	h := open(t, kinds)
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			s := h.seat(t, client{name: kind, needs: []string{"mbsync", "msmtp", "mpop", "mutt", "neomutt", "sieve-connect"}})
			ctx, cancel := context.WithTimeout(t.Context(), playTime)
			defer cancel()
			s.ctx = ctx
			s.preparePassword(kind)
			s.logInEverywhere()
		})
	}
	for line := range strings.Lines(h.Nodes[0].Log(10_000)) {
		if strings.Contains(line, "login refused") && !strings.Contains(line, "reason=unavailable") {
			t.Error(line)
		}
	}
}

func (s *seat) preparePassword(kind string) {
	run := func(input string, args ...string) string {
		out, err := s.h.Pipe(s.ctx, s.h.Nodes[0], input+"\n", args...)
		testkit.NoError(s, err)
		return strings.TrimSpace(out)
	}
	switch kind {
	case "app":
		s.account.Password = run("", "account", "app-password", "add", s.account.Address, "laptop")
	case "locked":
		run(s.account.Password, "account", "lock", s.account.Address, "--password-file", "-")
	case "imported":
		hash := strings.TrimSpace(s.run("openssl", "passwd", "-6", s.account.Password))
		s.account.Address = "moved@altmail.example"
		run("{SHA512-CRYPT}"+hash, "account", "add", s.account.Address, "--hash-file", "-")
	}
}

func (s *seat) logInEverywhere() {
	n := s.h.Nodes[0]
	user, password := s.account.Address, s.account.Password
	findPort := func(addr string) string { return fmt.Sprint(netip.MustParseAddrPort(addr).Port()) }

	s.again("mbsync", "--list", "--all", "--config", s.file("mbsyncrc", fmt.Sprintf(
		"IMAPStore far\nHost localhost\nPort %s\nUser %s\nPass %s\nSSLType IMAPS\nCertificateFile %s\n\n"+
			"MaildirStore near\nPath %s/\n\nChannel all\nFar :far:\nNear :near:\nPatterns *\n",
		findPort(n.IMAPS), user, password, s.h.ca, s.mkdir("mail"))))

	account := fmt.Sprintf("account default\nhost localhost\ntls on\ntls_starttls off\ntls_trust_file %s\n"+
		"auth on\nuser %s\npassword %s\nport ", s.h.ca, user, password)
	s.again("mpop", "--auth-only", "--delivery=mbox,mbox", "-C", s.file("mpoprc", account+findPort(n.POP3S)+"\n"))
	const send = `echo hello | "$@"`
	s.again("sh", "-c", send, "sh", "msmtp", "-C", s.file("msmtprc", account+findPort(n.Submissions)+"\n"), "-f", user, user)

	// Debian's mutt uses GNU SASL, and its neomutt Cyrus SASL.
	rc := s.file("muttrc", fmt.Sprintf("set smtp_url=smtps://%s@localhost:%s/ smtp_pass=%s from=%[1]s copy=no\n"+
		"set ssl_ca_certificates_file=%[4]q\n", user, findPort(n.Submissions), password, s.h.ca))
	for _, program := range []string{"mutt", "neomutt"} {
		s.again("sh", "-c", send, "sh", program, "-n", "-F", rc, "-s", "test", user)
	}
	s.runMutt("set spoolfile=pops://localhost:"+findPort(n.POP3S)+"/", "")

	s.again("sh", "-c", `"$@" <"$0"`, s.file("password", password+"\n"), "sieve-connect", "--nosrv", "--notlsverify",
		"--server", "127.0.0.1", "--port", findPort(n.ManageSieve), "--user", user, "--passwordfd", "0", "--list")
}
