//go:build e2e

package inbound

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns/dnstest"
)

// The author's server, and a server that forwards mail and runs a list.
const (
	authorIP, authorDomain       = "127.0.3.1", "author.example.net"
	forwarderIP, forwarderDomain = "127.0.3.2", "forwarder.example.com"
)

// sampleLetter has the features that break signatures: folding, dots, runs of blanks,
// 8-bit text and empty last lines.
const sampleLetter = "From: An Author <ann@" + authorDomain + ">\r\nTo: friends:;\r\nSubject: A subject that\r\n\tis folded\r\n" +
	"Date: Mon, 2 Mar 2026 12:00:00 +0000\r\nMessage-ID: <1@" + authorDomain + ">\r\nMIME-Version: 1.0\r\n" +
	"Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n\r\n" +
	"Hello,\r\n.\r\n..two dots\r\ntrailing  blanks \t \r\nsmörgåsbord\r\n\r\n\r\n"

// signingWorld has one node, the keys of two domains and the programs that use them.
type signingWorld struct {
	t       *testing.T
	dir     string
	dns     *dnstest.Server
	cluster *lab.Cluster
}

func (w *signingWorld) write(name, text string) string {
	path := filepath.Join(w.dir, name)
	testkit.NoError(w.t, os.WriteFile(path, []byte(text), 0o644))
	return path
}

func (w *signingWorld) run(stdin string, args ...string) string {
	w.t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(w.t.Context(), args[0], args[1:]...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil {
		w.t.Fatalf("%v: %v\n%s", args, err, &stderr)
	}
	return string(out)
}

func newSigningWorld(t *testing.T) *signingWorld {
	w := &signingWorld{t: t}
	var err error
	w.dir, err = os.MkdirTemp("", "auth") // short enough for sockets
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, os.RemoveAll(w.dir)) })
	testkit.NoError(t, os.Chmod(w.dir, 0o755)) // for Exim's user

	encode := base64.StdEncoding.EncodeToString
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	testkit.NoError(t, err)
	public, err := x509.MarshalPKIXPublicKey(&private.PublicKey)
	testkit.NoError(t, err)
	edPublic, edPrivate, err := ed25519.GenerateKey(nil)
	testkit.NoError(t, err)
	w.write("rsa", string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(private)})))
	w.write("ed", encode(edPrivate.Seed()))
	records := map[string]string{
		"rsa._domainkey." + authorDomain: "v=DKIM1; p=" + encode(public), "rsa._domainkey." + forwarderDomain: "v=DKIM1; p=" + encode(public),
		"ed._domainkey." + authorDomain: "v=DKIM1; k=ed25519; p=" + encode(edPublic),
		authorDomain:                    "v=spf1 ip4:" + authorIP + " -all", forwarderDomain: "v=spf1 a -all",
		"_dmarc.example.net": "v=DMARC1; p=reject",
	}
	keys, err := json.Marshal(records)
	testkit.NoError(t, err)
	w.write("keys.json", string(keys))
	w.dns = dnstest.Start(t, forwarderDomain+" A "+forwarderIP+"\n2.3.0.127.in-addr.arpa PTR "+forwarderDomain)
	for name, text := range records {
		w.dns.Add(fmt.Sprintf("%s TXT %q %q", name, text[:len(text)/2], text[len(text)/2:]))
	}

	bin, err := lab.Build(t.Context(), w.dir)
	testkit.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	w.cluster, err = lab.Launch{Bin: bin, Dir: filepath.Join(w.dir, "c"), Nodes: 1, Plain: true, Settings: func(string) string {
		return fmt.Sprintf("[inbound]\ntrusted = [\"127.0.0.1\"]\n[outbound]\nresolver = %q\n", w.dns.Addr)
	}}.Start(ctx)
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, w.cluster.Stop()) })
	return w
}

// send delivers a message to the account from the given address.
func (w *signingWorld) send(ip, from, message string) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}
	conn, err := dialer.DialContext(w.t.Context(), "tcp", w.cluster.Nodes[0].SMTP)
	testkit.NoError(w.t, err)
	defer conn.Close()
	c, err := smtp.NewClient(conn, "")
	testkit.NoError(w.t, err)
	testkit.NoError(w.t, c.Hello("mx.example.com"))
	testkit.NoError(w.t, c.Mail(from))
	testkit.NoError(w.t, c.Rcpt(w.cluster.Account.Address))
	data, err := c.Data()
	testkit.NoError(w.t, err)
	_, err = data.Write([]byte(message))
	testkit.NoError(w.t, err)
	testkit.NoError(w.t, data.Close())
}

// stored returns the account's messages from all its mailboxes.
func (w *signingWorld) stored() (all []string) {
	c, err := faults.Dial(w.cluster.Nodes[0], w.cluster.Account)
	testkit.NoError(w.t, err)
	defer c.Close()
	boxes, err := c.List("", "*", nil).Collect()
	testkit.NoError(w.t, err)
	for _, box := range boxes {
		_, seen, err := faults.List(c, box.Mailbox)
		testkit.NoError(w.t, err)
		for _, m := range seen {
			all = append(all, string(m.Raw))
		}
	}
	return all
}

func (w *signingWorld) opendkim(domain, message string) string {
	// opendkim-testmsg signs only with SHA-1, so this uses the filter's test mode.
	conf := w.write("opendkim.conf", fmt.Sprintf("Mode s\nCanonicalization relaxed/simple\nRequireSafeKeys no\n"+
		"SigningTable refile:%s\nKeyTable file:%s\n", w.write("signing", "* key\n"), w.write("keys", "key "+domain+":rsa:"+w.dir+"/rsa\n")))
	out := w.run("", "/usr/sbin/opendkim", "-x", conf, "-vvv", "-t", w.write("unsigned", message))
	_, value, _ := strings.Cut(out, "hname='DKIM-Signature' hvalue='")
	value, _, ok := strings.Cut(value, "'")
	if !ok {
		w.t.Fatalf("OpenDKIM did not sign:\n%s", out)
	}
	return "DKIM-Signature: " + strings.ReplaceAll(value, "\n", "\r\n") + "\r\n" + message
}

func (w *signingWorld) dkimpy(selector, algorithm, canonicalization string) string {
	return w.run(sampleLetter, "/usr/bin/python3", "testdata/dkimpy.py", "sign", w.dir+"/"+selector, authorDomain, selector, algorithm, canonicalization)
}

// exim returns the letter as Exim signs it. Exim signs only in SMTP, so the letter passes
// through the account, which must be empty.
func (w *signingWorld) exim() string {
	host, port, err := net.SplitHostPort(w.cluster.Nodes[0].SMTP)
	testkit.NoError(w.t, err)
	spool := filepath.Join(w.dir, "spool")
	w.run("", "install", "-d", "-o", "Debian-exim", spool)
	conf := w.write("exim.conf", fmt.Sprintf(`primary_hostname = %[1]s
spool_directory = %[2]s
log_file_path = %[2]s/%%slog
keep_environment =
tls_advertise_hosts =
deliver_drop_privilege
begin routers
all:
  driver = manualroute
  route_data = %[3]s
  self = send
  transport = out
begin transports
out:
  driver = smtp
  port = %[4]s
  hosts_avoid_tls = *
  dkim_domain = %[1]s
  dkim_selector = rsa
  dkim_private_key = %[5]s/rsa
`, authorDomain, spool, host, port, w.dir))
	w.run(sampleLetter, "/opt/altmail-peers/usr/sbin/exim4", "-C", conf, "-odi", "-oi", "-f", "ann@"+authorDomain, w.cluster.Account.Address)
	_, rest, ok := strings.Cut(strings.Join(w.stored(), ""), "\r\nDKIM-Signature:")
	if !ok {
		w.t.Fatalf("Exim delivered no signed message:\n%s", w.run("", "cat", spool+"/mainlog"))
	}
	return "DKIM-Signature:" + rest
}

// TestSignaturesVerifyAsElsewhere sends the mail of four signers along six routes, and
// compares the stored results with those of dkimpy and Mail::DKIM.
func TestSignaturesVerifyAsElsewhere(t *testing.T) {
	t.Parallel()
	w := newSigningWorld(t)
	signers := []struct {
		name, message              string
		relaxedHeader, relaxedBody bool
	}{
		{"Exim", w.exim(), true, true},
		{"OpenDKIM", w.opendkim(authorDomain, sampleLetter), true, false},
		{"Mail::DKIM", w.run(sampleLetter, "perl", "testdata/maildkim.pl", "sign", w.dir+"/rsa", authorDomain, "rsa"), false, true},
		{"dkimpy relaxed", w.dkimpy("rsa", "rsa-sha256", "relaxed/relaxed"), true, true},
		{"dkimpy simple", w.dkimpy("rsa", "rsa-sha256", "simple/simple"), false, false},
		{"dkimpy Ed25519", w.dkimpy("ed", "ed25519-sha256", "relaxed/relaxed"), true, true},
	}
	type sample struct{ name, dkim, rest string }
	var samples []sample
	var files []string
	word := map[bool]string{true: "pass", false: "fail"}
	for _, s := range signers {
		changed := func(old, with string) string { return strings.Replace(s.message, old, with, 1) }
		for _, route := range []struct {
			name, message, sender string
			survives              bool
		}{
			{"direct", s.message, authorDomain, true},
			{"forwarded", s.message + "\r\n", authorDomain, true},
			{"header unfolded", changed("Subject: A subject that\r\n\t", "SUBJECT:  A subject that "), forwarderDomain, s.relaxedHeader},
			{"blanks trimmed", changed("trailing  blanks \t ", "trailing blanks"), forwarderDomain, s.relaxedBody},
			{"subject tagged", changed("Subject: A", "Subject: [external] A"), authorDomain, false},
			{"list", w.opendkim(forwarderDomain, "List-Id: <list.example.com>\r\n"+s.message+"-- \r\nFooter.\r\n"), forwarderDomain, false},
		} {
			x := sample{name: s.name + ", " + route.name, dkim: word[route.survives]}
			if route.name == "list" {
				x.dkim = "pass " + x.dkim
			}
			ip, iprev := forwarderIP, "pass"
			if route.name == "direct" {
				ip, iprev = authorIP, "permerror"
			}
			x.rest = fmt.Sprintf("dmarc=%s spf=%s iprev=%s", word[route.survives], word[ip == authorIP || route.sender == forwarderDomain], iprev)
			message := fmt.Sprintf("Received: by sample%d.example.com; Mon, 2 Mar 2026 12:01:00 +0000\r\n%s", len(samples), route.message)
			w.send(ip, "bounces@"+route.sender, message)
			samples, files = append(samples, x), append(files, w.write(fmt.Sprint("sample", len(samples)), message))
		}
	}

	_, port, err := net.SplitHostPort(w.dns.Addr)
	testkit.NoError(t, err)
	dkimpy := strings.Split(w.run("", append([]string{"/usr/bin/python3", "testdata/dkimpy.py", "verify", w.dir + "/keys.json"}, files...)...), "\n")
	perl := strings.Split(w.run("", append([]string{"perl", "testdata/maildkim.pl", "verify", port}, files...)...), "\n")
	stored := w.stored()
	results := regexp.MustCompile(`;\r\n\t(dmarc|dkim|spf|iprev)=(\w+)`)
	for i, x := range samples {
		at := slices.IndexFunc(stored, func(m string) bool { return strings.Contains(m, fmt.Sprintf("by sample%d.", i)) })
		if at < 0 {
			t.Fatalf("%s was not stored", x.name)
		}
		_, field, _ := strings.Cut(stored[at], "\r\nAuthentication-Results: altmail.example")
		var dkim, rest []string
		for _, m := range results.FindAllStringSubmatch(field, -1) {
			if m[1] == "dkim" {
				dkim = append(dkim, m[2])
			} else {
				rest = append(rest, m[1]+"="+m[2])
			}
		}
		if strings.Contains(x.name, "Ed25519") {
			perl[i] = dkimpy[i] // Debian 12's Mail::DKIM knows only RSA
		}
		if got := strings.Join(dkim, " "); got != x.dkim || got != dkimpy[i] || got != perl[i] || strings.Join(rest, " ") != x.rest {
			t.Errorf("%s: got %q and %v, want %q and %s; dkimpy: %q, Mail::DKIM: %q\n%s", x.name, got, rest, x.dkim, x.rest, dkimpy[i], perl[i], stored[at])
		}
	}
}
