//go:build e2e

package outbound

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"testing"

	"altmail.se/altmail/bench/perf/peers"
	"altmail.se/altmail/cluster/testkit"
)

// receiver is a real Postfix or Exim.
type receiver struct {
	*peers.Receiver
	name string
}

func startReceivers(t *testing.T, w *world) (all []receiver) {
	for name, start := range map[string]func(*peers.Receiver, context.Context) error{
		"postfix": (*peers.Receiver).StartPostfix, "exim": (*peers.Receiver).StartExim,
	} {
		d := w.newDomain()
		cert := issue(t, w.ca, d.host, "127.0.0.1")
		r := &peers.Receiver{
			Config: peers.Config{Roots: []string{"/opt/altmail-peers"}}, Dir: tempDir(t),
			Domain: d.domain, Host: d.host, MX: net.JoinHostPort(d.ip, w.smtpPort), CertFile: cert.CertFile, KeyFile: cert.KeyFile,
		}
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		testkit.NoError(t, start(r, ctx))
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("--- %s\n%s", name, r.Log())
			}
			testkit.NoError(t, r.Stop(context.Background()))
		})
		w.publish("%s", d.records())
		w.servePolicy(t, d, "mode: enforce\nmx: "+d.host)
		all = append(all, receiver{r, name})
	}
	return all
}

// stored waits for the user's only message to a recipient.
func (r receiver) stored(u *user, to string) string {
	t := u.t
	t.Helper()
	var found []string
	until(t, "mail for "+to, func() bool {
		all, err := r.Messages()
		testkit.NoError(t, err)
		for _, m := range all {
			if strings.Contains(m, u.Address) && (strings.Contains(m, "Delivered-To: "+to) || strings.Contains(m, "Envelope-to: "+to)) {
				found = append(found, m)
			}
		}
		return len(found) > 0
	})
	if len(found) > 1 {
		t.Errorf("%s has %d messages", to, len(found))
	}
	return found[0]
}

// asMX checks that the signatures survive the receiver, and that its refusal is reported.
func (r receiver) asMX(t *testing.T, p *provider) {
	u := p.user(t)
	u.send("direct", "bo@"+r.Domain, "unknown@"+r.Domain)
	m := r.stored(u, "bo@"+r.Domain)
	contains(t, strings.ToUpper(m), "WITH ESMTPS")
	p.verify(t, Mail{Client: sources["node1"], Hello: "node1." + home, From: u.Address, Data: m}, home)
	contains(t, u.notice(failed), "unknown@"+r.Domain, "Status: 5.1.1", "no such user")

	s := u.login()
	s.parameters = " SMTPUTF8"
	s.want("250", s.settled(u.Address, "From: "+u.Address+"\r\nTo: åsa@"+r.Domain+"\r\n\r\nhej\r\n", "åsa@"+r.Domain))
	r.stored(u, "åsa@"+r.Domain)
}

// setRoute sends the mail for a domain that does not exist in DNS to one of the receiver's ports.
func (r receiver) setRoute(t *testing.T, p *provider, label, relay, tls, password string) {
	p.cli(t, "route", "set", label+"."+r.name+".example.org", "--relay", relay, "--relay-tls", tls,
		"--user", r.User, "--password-file", writeFile(t, password+"\n"))
}

// asRoute uses implicit TLS. A wrong password is the operator's mistake and must not bounce
// the user's mail.
func (r receiver) asRoute(t *testing.T, p *provider) {
	r.setRoute(t, p, "good", r.ImplicitTLS, "implicit", r.Password)
	r.setRoute(t, p, "bad", r.StartTLS, "starttls", "wrong")
	r.relays(t, p.user(t), "bo@good."+r.name+".example.org")
	u := p.user(t)
	id := u.send("wrong password", "bo@bad."+r.name+".example.org")
	u.deferred("535")
	p.cli(t, "queue", "delete", id)
}

// asSmarthost uses STARTTLS.
func (r receiver) asSmarthost(t *testing.T, w *world) {
	p := w.start(t, 1, fmt.Sprintf("smarthost = %q\nsmarthost_user = %q\nsmarthost_password_file = %q", r.StartTLS, r.User, writeFile(t, r.Password+"\n")))
	r.relays(t, p.user(t), "bo@anywhere.example.org")
}

func (r receiver) relays(t *testing.T, u *user, to string) {
	u.send("relayed", to)
	m := r.stored(u, to)
	contains(t, strings.ToUpper(m), "WITH ESMTPSA")
	contains(t, m, "DKIM-Signature: ", body)
	if e := u.finished()[0]; e.Recipients[0].Status != "delivered" {
		t.Errorf("got %+v", e)
	}
}

// swaks submits with STARTTLS, pipelining and an attachment.
func swaks(t *testing.T, p *provider) {
	d, u := p.destination(t, nil), p.user(t)
	config := writeFile(t, "auth-password "+u.Password+"\n")
	out, err := exec.CommandContext(t.Context(), "swaks", "--config", config, "--server", p.Nodes[0].Submission, "--timeout", "3m",
		"--tls", "--tls-verify", "--tls-ca-path", p.ca.CertFile, "--pipeline", "--auth-user", u.Address,
		"--from", u.Address, "--to", "bo@"+d.domain, "--attach", "@testdata/verify.py").CombinedOutput()
	if strings.Contains(string(out), "<~* 45") {
		t.Skipf("%s", out)
	} else if err != nil {
		t.Fatalf("swaks: %v\n%s", err, out)
	}
	p.verify(t, u.delivered(d, 1)[0], home)
}
