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
	"strings"
	"testing"
	"unicode"

	"altmail.se/altmail/cluster/testkit"
)

// contact is the operator's address at the outside provider.
const contact = "you@" + outsideDomain

// startOutside starts the mail server of outsideDomain on the host "outside", and publishes
// its zone with SPF, DKIM, DMARC and TLSA records.
func (l *lab) startOutside() {
	t := l.t
	t.Helper()
	private, err := x509.MarshalPKCS8PrivateKey(l.servers.PrivateKey)
	testkit.NoError(t, err)
	public, err := x509.MarshalPKIXPublicKey(l.servers.PrivateKey.(*ecdsa.PrivateKey).Public())
	testkit.NoError(t, err)
	dkim, err := rsa.GenerateKey(rand.Reader, 2048)
	testkit.NoError(t, err)
	dkimPublic, err := x509.MarshalPKIXPublicKey(dkim.Public())
	testkit.NoError(t, err)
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

// installProvider types the numbered steps of docs/install.md, and returns the output of each command.
func (l *lab) installProvider() (outputs []string) {
	l.t.Helper()
	return l.installProviderBy(readGuide(l.t, "docs/install.md"))
}

// installProviderBy is installProvider for a part of that guide, or for that of another version.
func (l *lab) installProviderBy(steps guide) (outputs []string) {
	t := l.t
	t.Helper()
	for _, c := range steps {
		if !unicode.IsDigit(rune(c.section[0])) {
			continue
		}
		outputs = append(outputs, l.play(guide{c})...)
		if _, file, ok := strings.Cut(c.text, "domain dns "+providerDomain+" > "); ok {
			l.publish(providerDomain, l.check(c.host, fmt.Sprintf("nsd-checkzone %s %s >/dev/null; cat %[2]s", providerDomain, file)))
		}
	}
	return outputs
}

// applyChanges makes the changes in the provider's zone that a command has printed.
func (l *lab) applyChanges(output string) {
	l.t.Helper()
	lines := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^  (add|remove): +(.*\n)`).FindAllStringSubmatch(output, -1) {
		lines[m[1]] += m[2]
	}
	l.changeRecords(providerDomain, lines["remove"], lines["add"])
}

// exchangeMail sends one message in each direction between an address and the contact. The
// client uses a host under the shared name and verifies its certificate, and that host sends.
func (l *lab) exchangeMail(address, host string) {
	t := l.t
	t.Helper()
	client := fmt.Sprintf("curl -sS -u %s:%s --connect-to ::%s: ", address, password, machines[host].address)
	subject := rand.Text()
	l.sendFromOutside(address, subject)
	number := strings.Fields(l.await("outside", client+"imaps://mail.example.se/INBOX -X 'UID SEARCH SUBJECT "+subject+"' | grep -oE '[0-9]+'"))[0]
	checkMatches(t, l.check("outside", client+"'imaps://mail.example.se/INBOX;UID="+number+"'"), "spf=pass", "dkim=pass", "dmarc=pass", "^X-Spam-Score: ")

	l.check(host, "altmail route set "+outsideDomain+" --via "+host)
	l.check("outside", fmt.Sprintf(`printf 'From: %s\r\nSubject: %s\r\n\r\nHello.\r\n' | %s smtps://mail.example.se --mail-from %[1]s --mail-rcpt %[4]s -T -`,
		address, subject, client, contact))
	checkMatches(t, l.awaitOutsideMail(subject), append(passes, "^Received: from "+machines[host].fqdn)...)
	l.check(host, "altmail route remove "+outsideDomain)
}

// passes is what the outside provider writes into the header of an authenticated message.
var passes = []string{"spf=pass", "dkim=pass", "dmarc=pass", "using TLSv1.3"}

// TestProvider follows the install guide from the package to the replacement of a dead host.
func TestProvider(t *testing.T) {
	l := enterLab(t, "node1", "node2", "node3", "outside")
	if l == nil {
		return
	}
	if lines := strings.Count(shell(t, root, "cat docs/install.md"), "\n"); lines > 100 {
		t.Errorf("the install guide has %d lines, want at most 100", lines)
	}
	l.startOutside()
	outputs := l.installProvider()
	if len(outputs) > 12 {
		t.Errorf("the installation took %d commands, want at most 12", len(outputs))
	}
	for _, warning := range regexp.MustCompile(`WARNING .*`).FindAllString(strings.Join(outputs, ""), -1) {
		if !strings.Contains(warning, "no blocklist answers") { // the lab has none
			t.Error(warning)
		}
	}
	for _, node := range nodes {
		l.exchangeMail("anna@example.se", node)
	}
	l.awaitOutsideLog("Verified TLS connection established to .*example.se")
	checkMatches(t, l.check("outside", "curl -fsS https://mta-sts.example.se/.well-known/mta-sts.txt "+
		"https://autoconfig.example.se/mail/config-v1.1.xml https://mail.example.se/"), "^version: STSv1", "<hostname>mail.example.se<", "993")

	// A local user cannot send as a customer (P11).
	l.check("node2", "altmail route set "+outsideDomain+" --via node1")
	l.check("node2", `printf 'From: anna@example.se\nTo: root\nSubject: local\n\nHello.\n' | runuser -u nobody -- altmail sendmail -t -f anna@example.se`)
	checkMatches(t, l.awaitOutsideMail("local"), append(passes, `^From: .*<nobody@node2\.example\.se>$`, `^Return-Path: <nobody@node2\.`, "^Delivered-To: "+contact)...)

	// Setup changes nothing when it is repeated.
	const state = "cat /etc/altmail/*; systemctl show -P MainPID altmail; altmail config show; altmail account list --json | grep -c @"
	for node, again := range map[string]string{
		"node1": readGuide(t, "docs/install.md").section(t, "2. Set up the first host")[0].text,
		"node2": "altmail setup --join --domain example.se",
	} {
		before := l.check(node, state)
		if l.run(node, again); l.check(node, state) != before {
			t.Errorf("%s has changed %s", again, node)
		}
	}

	l.run("node2", "altmail config set limits.message_size 1MiB")
	for _, node := range nodes {
		l.await("outside", "swaks --quit-after EHLO --server "+machines[node].address+" | grep 'SIZE 1048576$'")
	}

	l.run("node3", "altmail domain add "+customerDomain)
	l.run("node3", "altmail account add bo@"+customerDomain)
	l.publish(customerDomain, l.check("node3", "altmail domain dns "+customerDomain+" 2>/dev/null"))
	l.await("node1", "altmail domain dns --check; altmail cluster status")
	l.exchangeMail("bo@"+customerDomain, "node1")
	l.await("outside", "curl -fsS https://mta-sts.customer.se/.well-known/mta-sts.txt https://autoconfig.customer.se/mail/config-v1.1.xml")

	// A node that loses its data stops, and its host does not become a second cluster by mistake.
	l.check("node3", "mkdir /var/lib/altmail/.gone; mv /var/lib/altmail/* /var/lib/altmail/.gone")
	l.await("node3", "journalctl -u altmail | grep 'this node can not go on'")
	l.check("node3", "systemctl stop altmail; rm -rf /var/lib/altmail/*")
	const forgetJoin = "! altmail setup --domain example.se --contact " + contact + " 2>&1"
	checkMatches(t, l.check("node3", forgetJoin), "run altmail setup --join")
	l.check("node3", "runuser -u altmail -- altmail cluster init")
	checkMatches(t, l.check("node3", forgetJoin), "run altmail setup --join")

	l.powerOff("node3")
	checkMatches(t, l.awaitOutsideMail(".*Problem: node node3 does not answer"), append(passes, "altmail cluster evict node3")...)
	l.boot("node4")
	outputs = l.play(readGuide(t, "docs/install.md").section(t, "Replace a dead host"))
	if len(outputs) > 4 {
		t.Errorf("the replacement took %d commands, want at most 4", len(outputs))
	}
	l.applyChanges(outputs[len(outputs)-1])
	l.await("node4", "altmail domain dns --check; altmail cluster status")
	l.exchangeMail("anna@example.se", "node4")
	l.exchangeMail("bo@"+customerDomain, "node4")
	l.check("outside", "openssl s_client -verify_return_error -verify_hostname node4.example.se -connect node4.example.se:465 </dev/null")
	const reports = `cat /var/mail/outside/new/* | grep -B1 '^node node3 does not answer' | grep -oE '^(PROBLEM|RESOLVED)' | sort`
	if got := l.await("outside", reports+" | grep -z RESOLVED | tr -d '\\0'"); got != "PROBLEM\nRESOLVED\n" {
		t.Errorf("the contact got these reports of the dead node: %q", got)
	}
}
