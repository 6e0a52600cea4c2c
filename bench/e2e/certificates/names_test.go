//go:build e2e

package certificates

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/netip"
	"net/smtp"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/peers"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/domain/acme/acmetest"
)

const (
	nodeHost  = "node1.altmail.example"
	extraHost = "smtp.former.example"
	lostHost  = "imap.former.example" // an extra host that DNS lacks
)

// provider is one node with automatic certificates.
type provider struct {
	*lab.Cluster
	ctx   context.Context
	node  *lab.Node
	https string
	ca    *acmetest.Authority
}

// startProvider starts a node, with a certificate file for the given names if there are any. It
// returns when every name but lostHost has a certificate.
func startProvider(t *testing.T, bin string, fileNames ...string) *provider {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	web, err := ports.Free(2)
	testkit.NoError(t, err)
	findPort := func(addr string) int { return int(netip.MustParseAddrPort(addr).Port()) }
	zone := dnstest.Start(t, "")
	for _, name := range []string{mailHost, nodeHost, extraHost, "mta-sts.altmail.example", "autoconfig.altmail.example"} {
		zone.Add(name + " A 127.0.0.1")
	}
	ca := acmetest.Start(t, zone.Addr, findPort(web[0]), findPort(web[1]))
	launch := lab.Launch{Bin: bin, Dir: t.TempDir(), Nodes: 1, Plain: true, MailGroups: 1}
	launch.Settings = func(string) string {
		return fmt.Sprintf("[provider]\ndomain = 'altmail.example'\nunchecked_domains = ['altmail.example']\n"+
			"[acme]\ndirectory = %q\n[outbound]\nresolver = %q\nca_file = %q\nloopback_only = true\n"+
			"[web]\nplain = [%q]\nlisten = [%q]\n", ca.Directory, zone.Addr, ca.RootFile, web[0], web[1])
	}
	if len(fileNames) > 0 {
		other, err := lab.NewAuthority(t.TempDir())
		testkit.NoError(t, err)
		file, err := other.Issue(fileNames[0], fileNames[1:]...)
		testkit.NoError(t, err)
		launch.CertFile = file.CertFile
		launch.KeyFile = file.KeyFile
	}
	c, err := launch.Start(ctx)
	testkit.NoError(t, err)
	p := &provider{Cluster: c, ctx: ctx, node: c.Nodes[0], https: web[1], ca: ca}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(p.node.Log(40))
		}
		testkit.NoError(t, c.Stop())
	})
	p.runCommand(t, "config", "set", "provider.extra_hosts", extraHost+","+lostHost)
	for _, name := range []string{mailHost, nodeHost, extraHost} {
		testkit.NoError(t, c.Wait(ctx, func() (bool, error) {
			leaf, err := shakeHands(p.node.IMAPS, &tls.Config{ServerName: name, InsecureSkipVerify: true})
			return err == nil && leaf.VerifyHostname(name) == nil && leaf.Issuer.String() != leaf.Subject.String(), nil
		}))
	}
	return p
}

func (p *provider) runCommand(t *testing.T, args ...string) string {
	t.Helper()
	out, err := p.Pipe(p.ctx, p.node, "", args...)
	testkit.NoError(t, err)
	return out
}

func shakeHands(addr string, config *tls.Config) (*x509.Certificate, error) {
	conn, err := tls.Dial("tcp", addr, config)
	if err != nil {
		return nil, err
	}
	return conn.ConnectionState().PeerCertificates[0], conn.Close()
}

func startTLS(addr string, config *tls.Config) (*x509.Certificate, error) {
	client, err := smtp.Dial(addr)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	if err := client.StartTLS(config); err != nil {
		return nil, err
	}
	state, _ := client.TLSConnectionState()
	return state.PeerCertificates[0], nil
}

// checkNames asks the listeners for several names, and for none.
func (p *provider) checkNames(t *testing.T) {
	wanted := map[string]string{
		"": mailHost, "unknown.example": mailHost, lostHost: mailHost, nodeHost: nodeHost, extraHost: extraHost,
	}
	for addr, connect := range map[string]func(string, *tls.Config) (*x509.Certificate, error){
		p.node.SMTP: startTLS, p.node.Submission: startTLS,
		p.node.Submissions: shakeHands, p.node.IMAPS: shakeHands, p.https: shakeHands,
	} {
		for asked, want := range wanted {
			leaf, err := connect(addr, &tls.Config{ServerName: asked, InsecureSkipVerify: true})
			testkit.NoError(t, err)
			if leaf.VerifyHostname(want) != nil {
				t.Errorf("%s answers %q with a certificate for %q", addr, asked, leaf.DNSNames)
			}
		}
		old := &tls.Config{MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11, InsecureSkipVerify: true}
		if _, err := connect(addr, old); err == nil {
			t.Errorf("%s accepts TLS 1.1, although docs/clients.md says otherwise", addr)
		}
	}
	status, _, err := p.CLI(p.ctx, p.node, "cluster", "status")
	testkit.NoError(t, err)
	if !strings.Contains(status, lostHost+" has no certificate yet; altmail certificate list") {
		t.Errorf("cluster status does not name %s:\n%s", lostHost, status)
	}
}

// readRecipe returns the lines of main.cf that docs/clients.md gives for a scanner's relay.
func readRecipe(t *testing.T) string {
	guide, err := os.ReadFile("../../../docs/clients.md")
	testkit.NoError(t, err)
	recipe := regexp.MustCompile("(?m)^relayhost = [^`]*").Find(guide)
	if recipe == nil {
		t.Fatal("docs/clients.md has no settings for Postfix")
	}
	return string(recipe)
}

// relayThroughPostfix sends a message without TLS or a login to a Postfix that has the guide's
// settings and further ones. That relays it to port 587 of host.
func (p *provider) relayThroughPostfix(t *testing.T, user, host, further string) {
	account := lab.Account{Address: user + "@altmail.example", Password: "correct horse battery"}
	testkit.NoError(t, p.AddAccount(p.ctx, p.node, account))
	password := p.runCommand(t, "account", "app-password", "add", account.Address, "scanner", "--scope", "smtp")

	// Postfix drops its privileges, so it could not enter t.TempDir.
	dir, err := os.MkdirTemp("", "postfix")
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, os.RemoveAll(dir)) })
	testkit.NoError(t, os.Chmod(dir, 0o755))
	relay := fmt.Sprintf("[%s]:%d", host, netip.MustParseAddrPort(p.node.Submission).Port())
	logins := filepath.Join(dir, "relay_login")
	testkit.NoError(t, os.WriteFile(logins, []byte(relay+" "+account.Address+":"+password), 0o600))
	settings := strings.NewReplacer(
		"[mail.example.se]:587", relay,
		"/etc/postfix/relay_login", logins,
		"/etc/ssl/certs/ca-certificates.crt", p.ca.RootFile,
	).Replace(readRecipe(t))
	postfix, err := peers.StartSatellite(p.ctx, dir, settings+further, "127.0.0.1 localhost "+host+"\n")
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, postfix.Stop(context.Background())) })

	text := fmt.Sprintf("From: %s\r\nTo: %[1]s\r\nSubject: scan\r\n\r\npage 1\r\n", account.Address)
	testkit.NoError(t, smtp.SendMail(postfix.Addr, nil, account.Address, []string{account.Address}, []byte(text)))
	testkit.NoError(t, p.Wait(p.ctx, func() (bool, error) { return strings.Contains(postfix.ReadLog(), "status="), nil }))
	if log := postfix.ReadLog(); !strings.Contains(log, "status=sent") {
		t.Errorf("Postfix did not relay the message:\n%s", log)
	}
}

// TestNames checks which certificate a client gets. Postfix 3.7.11 sends no SNI by default.
func TestNames(t *testing.T) {
	bin, err := lab.Build(t.Context(), t.TempDir())
	testkit.NoError(t, err)
	t.Run("automatic", func(t *testing.T) {
		p := startProvider(t, bin)
		p.checkNames(t)
		p.relayThroughPostfix(t, "anna", mailHost, "")
		p.relayThroughPostfix(t, "bo", extraHost, "smtp_tls_servername = hostname")
	})
	t.Run("with a file for the node's name", func(t *testing.T) { startProvider(t, bin, nodeHost).checkNames(t) })
	t.Run("with a file for the mail host", func(t *testing.T) {
		p := startProvider(t, bin, mailHost, nodeHost)
		p.checkNames(t)
		if _, err := shakeHands(p.node.IMAPS, &tls.Config{ServerName: mailHost, RootCAs: p.ca.Roots}); err == nil {
			t.Error("an automatic certificate is preferred to the file")
		}
	})
}
