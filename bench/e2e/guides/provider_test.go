//go:build e2e && linux

package guides

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"regexp"
	"testing"
)

// contact is the operator's address at the outside provider.
const contact = "you@" + outsideDomain

// startOutside starts the mail server of outsideDomain on the host "outside", and publishes
// its zone with SPF, DKIM, DMARC and TLSA records.
func (l *lab) startOutside() {
	t := l.t
	t.Helper()
	private, err := x509.MarshalPKCS8PrivateKey(l.servers.PrivateKey)
	must(t, err)
	public, err := x509.MarshalPKIXPublicKey(l.servers.PrivateKey.(*ecdsa.PrivateKey).Public())
	must(t, err)
	dkim, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	dkimPublic, err := x509.MarshalPKIXPublicKey(dkim.Public())
	must(t, err)
	writeFile(t, workDir+"/mx.pem", encodePEM("PRIVATE KEY", private)+encodePEM("CERTIFICATE", l.servers.Certificate[0]))
	writeFile(t, workDir+"/dkim.pem", encodePEM("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(dkim)))
	p := base64.StdEncoding.EncodeToString(dkimPublic)
	l.publish(outsideDomain, formatAddresses("outside", "backup")+fmt.Sprintf(`
@ MX 10 mx
@ TXT "v=spf1 mx -all"
_dmarc TXT "v=DMARC1; p=reject"
lab._domainkey TXT "v=DKIM1; k=rsa; p=%s" %q
_25._tcp.mx TLSA 3 1 1 %x
`, p[:200], p[200:], sha256.Sum256(public)))
	shell(t, "/run/lab", "cp outside "+workDir)
	l.check("outside", "./outside; rm outside")
}

// sendFromOutside makes the outside provider sign and send a message of the contact.
func (l *lab) sendFromOutside(to, subject string) {
	l.t.Helper()
	l.check("outside", fmt.Sprintf("swaks --server 127.0.0.1 --from %s --to %s --h-Subject %q", contact, to, subject))
}

// awaitOutsideMail returns the message with a subject once the outside provider has it.
func (l *lab) awaitOutsideMail(subject string) string {
	l.t.Helper()
	return l.await("outside", fmt.Sprintf("grep -rlZ %q /var/mail/outside/new | xargs -0 cat", "^Subject: "+subject))
}

// awaitOutsideLog returns the lines of Postfix's log that match a pattern, once there is one.
func (l *lab) awaitOutsideLog(pattern string) string {
	l.t.Helper()
	return l.await("outside", fmt.Sprintf("grep -E %q /var/log/postfix.log", pattern))
}

func checkMatches(t *testing.T, text string, patterns ...string) {
	t.Helper()
	for _, p := range patterns {
		if !regexp.MustCompile("(?m)" + p).MatchString(text) {
			t.Errorf("no match for %s in:\n%s", p, text)
		}
	}
}

// TestProvider exchanges authenticated mail with another provider.
func TestProvider(t *testing.T) {
	l := enterLab(t, "node1", "node2", "node3", "outside")
	if l == nil {
		return
	}
	l.startOutside()
	l.publish(providerDomain, formatAddresses(nodes...))
	checkMatches(t, l.check("node1", "curl -fsS https://"+acmeHost+"/directory"), `"classic"`, `"https://`+acmeHost+`/`)

	g := readGuide(t, "docs/operations.md")
	l.play(g.section(t, "1. Install the program"))
	l.play(g.section(t, "2. Configure each node"))
	for _, node := range nodes {
		l.check(node, `sed -i "s/^hostname = .*/hostname = '$(hostname -f)'/; s/^resolver = .*/resolver = '127.0.0.1:53'/
			s/^contact = .*/contact = '`+contact+`'/" /etc/altmail/altmail.toml`)
	}
	l.play(g.section(t, "3. Start the first node"))
	l.play(g.section(t, "4. Add the other two"))
	l.run("node1", "altmail account add anna@example.se")
	l.changeRecords(providerDomain, "", l.await("node1", "altmail domain dns example.se 2>/dev/null"))
	l.await("node1", "altmail cluster status")

	const login = "curl -sSk -u anna@example.se:" + password
	l.sendFromOutside("anna@example.se", "inbound")
	checkMatches(t, l.await("node2", login+" 'imaps://localhost/INBOX;UID=1'"), "Subject: inbound", "spf=pass", "dkim=pass", "dmarc=pass")
	l.awaitOutsideLog("TLS connection established to node")

	l.await("node3", `printf 'From: anna@example.se\r\nSubject: outbound\r\n\r\nHello.\r\n' >out.eml; `+login+
		" smtps://localhost --mail-from anna@example.se --mail-rcpt "+contact+" -T out.eml")
	passes := []string{"spf=pass", "dkim=pass", "dmarc=pass", "using TLSv1.3"}
	checkMatches(t, l.awaitOutsideMail("outbound"), passes...)

	// A local user cannot send as a customer (P11).
	l.check("node2", `printf 'From: anna@example.se\nTo: root\nSubject: local\n\nHello.\n' | runuser -u nobody -- altmail sendmail -t -f anna@example.se`)
	checkMatches(t, l.awaitOutsideMail("local"), append(passes, `^From: .*<nobody@node2\.example\.se>$`, `^Return-Path: <nobody@node2\.`, "^Delivered-To: "+contact)...)

	// A replacement sees the signed zone.
	l.powerOff("node3")
	l.boot("node4")
	checkMatches(t, l.check("node4", "dig +adflag example.se MX"), `flags:.* ad;`)
}
