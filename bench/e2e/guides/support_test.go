//go:build e2e && linux

package guides

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/emersion/go-imap/v2"

	"altmail.se/altmail/bench/faults"
	demo "altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// TestSupport runs each case of the guide at the node that it names, and checks the result as
// the user at another.
func TestSupport(t *testing.T) {
	ctx, dir, g := t.Context(), t.TempDir(), readGuide(t, "docs/support.md")
	bin, err := demo.Build(ctx, dir)
	testkit.NoError(t, err)
	c, err := demo.StartDemo(ctx, bin, dir+"/demo", 3)
	testkit.NoError(t, err)
	defer func() { testkit.NoError(t, c.Stop()) }()
	hosts := map[string]*demo.Node{"node1": c.Nodes[0], "node2": c.Nodes[1], "node3": c.Nodes[2], "billing": c.Nodes[2]}
	run := func(host, line string) string {
		t.Helper()
		return shell(t, dir, fmt.Sprintf(`altmail() { %s "$@" --config %s; }; curl() { command curl -k --connect-to mail.example.se:443:%s "$@"; }; %s`,
			bin, hosts[host].Config, hosts[host].Web, line))
	}
	want := func(text, pattern string) string {
		t.Helper()
		found := regexp.MustCompile(pattern).FindString(text)
		if found == "" {
			t.Fatalf("no %q in:\n%s", pattern, text)
		}
		return found
	}
	play := func(name string) string {
		t.Helper()
		commands := g.section(t, name)
		if len(commands) != 1 || strings.ContainsAny(commands[0].text, "|;&") {
			t.Fatalf("%s takes more than one command", name)
		}
		return run(commands[0].host, commands[0].text)
	}
	browser := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	useLink := func(printed string, a demo.Account) {
		t.Helper()
		r, err := browser.PostForm(want(printed, `https://[^\s"]+/link/\w+`), url.Values{"new": {a.Password}, "again": {a.Password}})
		testkit.NoError(t, err)
		testkit.NoError(t, r.Body.Close())
		client, err := faults.Dial(c.Nodes[2], a)
		testkit.NoError(t, err)
		testkit.NoError(t, client.Close())
	}
	refuse := func(a demo.Account) {
		t.Helper()
		if client, err := faults.Dial(c.Nodes[2], a); err == nil {
			client.Close()
			t.Fatalf("%s still logs in", a.Address)
		}
	}
	anna := demo.Account{Address: "anna@example.se", Password: "correct horse battery"}
	readMailbox := func(name string) (text string) {
		t.Helper()
		client, err := faults.Dial(c.Nodes[2], anna)
		testkit.NoError(t, err)
		defer client.Close()
		_, all, err := faults.List(client, name)
		testkit.NoError(t, err)
		for _, m := range all {
			text += string(m.Raw)
		}
		return text
	}
	run("node1", "altmail domain add example.se")
	testkit.NoError(t, c.AddAccount(ctx, c.Nodes[0], anna))
	run("node1", `altmail account set anna@example.se --undelete 3d; echo 'discard;' | altmail sieve put anna@example.se tidy --activate`)

	useLink(play("A new customer"), demo.Account{Address: "bo@example.se", Password: "three blind elks"})

	former := anna
	anna.Password = "a moose in the garden"
	useLink(play("Forgot the password"), anna)
	refuse(former)

	_, err = faults.Deliver(c.Nodes[0].SMTP, anna.Address, []byte("From: you@example.org\r\nSubject: lost\r\n\r\nx\r\n"))
	testkit.NoError(t, err)
	want(play("Mail did not arrive"), c.Nodes[0].Name+`.*discarded.*tidy`)

	client, err := faults.Dial(c.Nodes[1], anna)
	testkit.NoError(t, err)
	testkit.NoError(t, client.Create("Lists", &imap.CreateOptions{}).Wait())
	_, _, err = faults.Append(client, "Lists", []byte("Subject: kept\r\n\r\nfrom a list\r\n"))
	testkit.NoError(t, err)
	testkit.NoError(t, client.Delete("Lists").Wait())
	testkit.NoError(t, client.Close())
	play("Deleted a folder")
	want(readMailbox("Lists"), "from a list")

	play("Stopped paying")
	testkit.NoError(t, c.Wait(ctx, func() (bool, error) { return strings.Contains(readMailbox("INBOX"), "2026-11-30"), nil }))

	play("Wants all data")
	for _, part := range []string{"from a list", "discard;", `"paid_until": "2026-11-30"`, `"protocol": "imap"`, `"discarded"`, "account reset"} {
		shell(t, dir, "grep -rqF '"+part+"' anna-data")
	}

	app := demo.Account{Address: anna.Address, Password: strings.TrimSpace(run("node3", "altmail account app-password add anna@example.se thief --scope imap"))}
	printed := play("Account stolen")
	want(printed, `"tidy"`)
	refuse(anna)
	refuse(app)
	anna.Password = "an elk on the roof"
	useLink(printed, anna)

	play("Wants to be erased")
	refuse(anna)
	want(run("node3", "! altmail account add anna@example.se --invite"), "is reserved")

	// The guide's example.se is the provider's domain, but the demo has another.
	run("node1", "altmail config set accounts.alias_domains example.se")
	billing := readGuide(t, "docs/api.md")
	run(billing[0].host, billing[0].text)
	for range 2 {
		want(run(billing[1].host, billing[1].text), `"paidUntil": ?"2099-12-31"`)
		printed = run(billing[2].host, billing[2].text)
	}
	useLink(printed, demo.Account{Address: "cleo@example.se", Password: "three blind elks"})
	want(run("node2", "altmail audit list --account bo@example.se"), "token billing +account set")
	run("node2", "altmail token remove billing")
	want(run("billing", "! "+billing[1].text), "unauthenticated")
}
