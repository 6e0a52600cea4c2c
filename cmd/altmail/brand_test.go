package main

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestUsersSeeProviderLinks follows the settings to the notices and refusals of a running node.
func TestUsersSeeProviderLinks(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	n, a := d.Info.Nodes[0], d.Info.Account
	const payment = "https://example.org/pay"
	o.ok("config", "set", "provider.payment_url", payment, "--config", n.Config)
	if out, status := o.run("config", "set", "provider.terms_url", "javascript:x", "--config", n.Config); status == 0 {
		t.Errorf("a script is accepted as a link: %s", out)
	}
	plain := base64.StdEncoding.EncodeToString([]byte("\x00" + a.Address + "\x00" + a.Password))
	submit := "EHLO client.example\r\nAUTH PLAIN " + plain + "\r\nMAIL FROM:<" + a.Address + ">\r\n"
	login := "a AUTHENTICATE PLAIN " + plain + "\r\n"
	wantAnswer := func(endpoint, commands, want string) {
		t.Helper()
		if answer := o.talk(endpoint, commands); !strings.Contains(answer, want) {
			t.Errorf("want %q in:\n%s", want, answer)
		}
	}

	o.putScript(d, "broken", `require "fileinto"; fileinto "gone";`)
	message := "RCPT TO:<" + a.Address + "> NOTIFY=SUCCESS\r\nDATA\r\nSubject: x\r\n\r\ntext\r\n.\r\n"
	o.talk(n.Submissions, submit+message+"QUIT\r\n")
	for _, subject := range []string{"filter failed", "was delivered"} {
		search := `c SEARCH FROM "Demo Mail" SUBJECT "` + subject + `" BODY "` + payment + `"`
		wantAnswer(n.IMAPS, login+"b EXAMINE INBOX\r\n"+search+"\r\nz LOGOUT\r\n", "* SEARCH ")
	}

	file := filepath.Join(t.TempDir(), "password")
	testkit.NoError(t, os.WriteFile(file, []byte("Blåbärssoppa-vid-sjön"), 0o600))
	o.ok("account", "add", "bo@altmail.example", "--password-file", file, "--config", n.Config)
	o.ok("domain", "postmaster", "bo@altmail.example", "--config", n.Config)
	o.ok("account", "set", a.Address, "--step", "read-only", "--config", n.Config)
	const unpaid = "until it is paid for; see " + payment + "\r\n"
	wantAnswer(n.IMAPS, login+"b APPEND INBOX {3+}\r\nx\r\n\r\nz LOGOUT\r\n", unpaid)
	wantAnswer(n.Submissions, submit+"QUIT\r\n", unpaid)

	o.ok("account", "suspend", a.Address, "--config", n.Config)
	const support = "; write to support@example.org"
	for name, dialogue := range listLoginDialogues(n, a.Address, a.Password) {
		if answer := o.talk(dialogue.endpoint, dialogue.commands); !strings.Contains(answer, support) {
			t.Errorf("%s:\n%s", name, answer)
		}
	}
	if answer := o.wantManageSieveLogin(n, a.Address, a.Password, false); !strings.Contains(answer, support) {
		t.Errorf("ManageSieve:\n%s", answer)
	}
	// A wrong password does not reveal the suspension.
	wantAnswer(n.IMAPS, "a LOGIN "+a.Address+" wrong\r\nz LOGOUT\r\n", "Wrong user or password\r\n")
}
