//go:build e2e

package clients

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/domain/acme/acmetest"
)

// TestAutomaticSetup runs a node behind nginx, set up by docs/certificates.md. It gets its
// certificates by ACME, and clients that verify them fetch a customer's mail.
func TestAutomaticSetup(t *testing.T) {
	need(t, "nginx", "unshare", "fetchmail", "offlineimap", "thunderbird")
	ctx, cancel := context.WithTimeout(t.Context(), playTime)
	defer cancel()
	free, err := ports.Free(5)
	testkit.NoError(t, err)
	port := func(addr string) int { return int(netip.MustParseAddrPort(addr).Port()) }
	front, plain, secure, closed, control := free[0], free[1], free[2], free[3], free[4]
	names := []string{"node1.altmail.example", "mail.altmail.example", "mta-sts.altmail.example", "autoconfig.altmail.example", "autoconfig.customer.example"}
	zone := dnstest.Start(t, strings.Join(names, " A 127.0.0.1\n")+" A 127.0.0.1")
	ca := acmetest.Start(t, zone.Addr, port(front), port(closed))
	s := &seat{T: t, ctx: ctx, dir: t.TempDir(), h: &house{ca: ca.RootFile}, account: lab.Account{Address: "anna@customer.example", Password: "long-enough-secret"}}

	guide, err := os.ReadFile("../../../docs/certificates.md")
	testkit.NoError(t, err)
	site := strings.NewReplacer("listen 80", "listen "+front, "127.0.0.1:8080", plain).Replace(string(regexp.MustCompile(`(?ms)^server \{.*?^\}`).Find(guide)))
	conf := "daemon off; master_process off; pid nginx.pid; events {} http { access_log off;"
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		conf += kind + "_temp_path temp;"
	}
	s.start("nginx", "-p", s.dir, "-e", "stderr", "-c", s.file("nginx.conf", conf+"server { listen "+front+"; return 403; }\n"+site+"}"))

	dir := t.TempDir()
	bin, err := lab.Build(ctx, dir)
	testkit.NoError(t, err)
	c, err := lab.Launch{Bin: bin, Dir: dir, Nodes: 1, Plain: true, MailGroups: 1, Settings: func(string) string {
		return fmt.Sprintf("[provider]\ndomain = 'altmail.example'\n[acme]\ndirectory = %q\n[outbound]\nresolver = %q\nca_file = %q\nloopback_only = true\n[web]\nplain = [%q]\nlisten = [%q]\n",
			ca.Directory, zone.Addr, ca.RootFile, plain, secure)
	}}.Start(ctx)
	testkit.NoError(t, err)
	s.h.Cluster = c
	node := c.Nodes[0]
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(node.Log(40))
		}
		testkit.NoError(t, c.Stop())
	})
	testkit.NoError(t, c.AddAccount(ctx, node, s.account))
	s.until(2*time.Minute, "the certificates do not arrive", func() bool {
		out, _, err := c.CLI(ctx, node, "certificate", "list")
		return err == nil && strings.Count(out, " valid ") == len(names)
	})
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+front+"/.well-known/mta-sts.txt", nil)
	testkit.NoError(t, err)
	request.Host = "mta-sts.customer.example"
	response, err := http.DefaultClient.Do(request)
	testkit.NoError(t, err)
	defer response.Body.Close()
	if policy, err := io.ReadAll(response.Body); err != nil || !strings.Contains(string(policy), "mx: mail.altmail.example") {
		t.Errorf("the policy through nginx: %q, %v", policy, err)
	}
	if o, err := faults.Deliver(node.SMTP, s.account.Address, []byte("Subject: verified\r\n\r\nhello\r\n")); o != faults.Answered {
		t.Fatal(err)
	}

	// The clients see the names in a mount namespace of their own.
	hosts := s.file("hosts", "127.0.0.1 localhost "+strings.Join(names, " ")+"\n")
	withNames := func(args ...string) []string {
		return append([]string{"-rm", "sh", "-c", `mount --bind "$0" /etc/hosts && exec "$@"`, hosts}, args...)
	}
	login := []any{s.dir, port(node.IMAPS), s.account.Address, s.account.Password, ca.RootFile}
	s.run("unshare", withNames("fetchmail", "-f", s.file("fetchmailrc", fmt.Sprintf(`set pidfile "%[1]s/pid"
poll mail.altmail.example protocol IMAP port %[2]d user "%[3]s" password "%[4]s" ssl sslcertck sslcertfile "%[5]s" keep mda "cat > %[1]s/fetched"
`, login...)))...)
	s.run("unshare", withNames("offlineimap", "-o", "-u", "basic", "-c", s.file("offlineimaprc", fmt.Sprintf(`[general]
metadata = %[1]s/meta
accounts = a
[Account a]
localrepository = near
remoterepository = far
[Repository near]
type = Maildir
localfolders = %[1]s/mail
[Repository far]
type = IMAP
remotehost = mail.altmail.example
remoteport = %[2]d
remoteuser = %[3]s
remotepass = %[4]s
sslcacertfile = %[5]s
`, login...)))...)
	if fetched, mirrored := s.files("fetched"), s.maildir("mail/INBOX"); len(fetched) != 1 || len(mirrored) != 1 {
		t.Errorf("fetchmail has %d messages and offlineimap %d", len(fetched), len(mirrored))
	}

	s.prefs("profile/user.js", map[string]any{
		"marionette.port": port(control), "network.socket.forcePort": fmt.Sprintf("443=%d;80=%d", port(secure), port(closed)),
		"mailnews.auto_config_url": "", "mailnews.auto_config.fetchFromExchange.enabled": false,
		"mail.provider.suppress_dialog_on_startup": true, "mail.shell.checkDefaultClient": false, "mailnews.start_page.enabled": false,
		"datareporting.policy.dataSubmissionEnabled": false, "services.settings.server": "", "mail.inappnotifications.enabled": false,
		"network.captive-portal-service.enabled": false, "network.connectivity-service.enabled": false,
	})
	p := s.start("unshare", withNames("thunderbird", "--headless", "--marionette", "--remote-allow-system-access", "--no-remote", "--profile", s.dir+"/profile")...)
	m := s.drive(p, port(control))
	var got string
	// These are the steps of its dialog for a new account.
	m.js(&got, `
let [address, password, ca] = args;
Cc["@mozilla.org/security/x509certdb;1"].getService(Ci.nsIX509CertDB).addCertFromBase64(ca, "C,,");
let load = name => ChromeUtils.importESModule("resource:///modules/accountcreation/" + name + ".sys.mjs")[name];
let signal = new AbortController().signal;
let config = (await load("FindConfig").parallelAutoDiscovery(address.split("@")[1], address, signal).next()).value;
load("AccountConfig").replaceVariables(config, "Anna", address, password);
config.rememberPassword = true;
let verifier = new (load("ConfigVerifier"))(Cc["@mozilla.org/messenger/msgwindow;1"].createInstance(Ci.nsIMsgWindow), signal);
let server = (await load("CreateInBackend").createAccountInBackend(await verifier.verifyConfig(config, false))).incomingServer;
server.performExpand(null);
let out = MailServices.outgoingServer.servers[0];
return [server.username, server.hostname ?? server.hostName, server.port, out.username, out.serverURI.hostPort].join(" ");
`, s.account.Address, s.account.Password, der64(s, ca.RootFile))
	if want := fmt.Sprintf("%s mail.altmail.example %d %[1]s mail.altmail.example:%[3]d", s.account.Address, port(node.IMAPS), port(node.Submissions)); got != want {
		t.Errorf("Thunderbird set up %q, want %q", got, want)
	}
	m.js(nil, `Services.startup.quit(Ci.nsIAppStartup.eForceQuit);`)
	testkit.NoError(t, p.end())
}
