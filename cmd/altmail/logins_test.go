package main

import (
	"bufio"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
)

// loginDialogue is one way to log in to a mail protocol.
type loginDialogue struct {
	endpoint, commands string
	success            string // a part of the answer
}

func listLoginDialogues(n *demo.Node, user, password string) map[string]loginDialogue {
	encode := func(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }
	plain := encode("\x00" + user + "\x00" + password)
	login := encode(user) + "\r\n" + encode(password)
	imap := func(command string) loginDialogue {
		return loginDialogue{n.IMAPS, "a " + command + "\r\nb LOGOUT\r\n", "a OK"}
	}
	pop3 := func(command string) loginDialogue {
		return loginDialogue{n.POP3S, command + "\r\nLIST\r\nQUIT\r\n", "\r\n.\r\n"}
	}
	smtp := func(command string) loginDialogue {
		return loginDialogue{n.Submissions, "EHLO client.example\r\n" + command + "\r\nQUIT\r\n", "\n235 "}
	}
	return map[string]loginDialogue{
		"IMAP atom":    imap("LOGIN " + user + " " + password),
		"IMAP quoted":  imap("LOGIN " + user + ` "` + password + `"`),
		"IMAP literal": imap(fmt.Sprintf("LOGIN %s {%d+}\r\n%s", user, len(password), password)),
		"IMAP PLAIN":   imap("AUTHENTICATE PLAIN " + plain),
		"IMAP LOGIN":   imap("AUTHENTICATE LOGIN\r\n" + login),
		"POP3 PASS":    pop3("USER " + user + "\r\nPASS " + password),
		"POP3 PLAIN":   pop3("AUTH PLAIN " + plain),
		"SMTP PLAIN":   smtp("AUTH PLAIN " + plain),
		"SMTP LOGIN":   smtp("AUTH LOGIN " + login),
	}
}

func (o *outside) wantLogins(n *demo.Node, user, password string, want bool) {
	o.t.Helper()
	for name, d := range listLoginDialogues(n, user, password) {
		if answer := o.talk(d.endpoint, d.commands); strings.Contains(answer, d.success) != want {
			o.t.Errorf("%s with %+q, want success %t:\n%s", name, password, want, answer)
		}
	}
	o.wantManageSieveLogin(n, user, password, want)
}

// wantManageSieveLogin checks the result of a login, and returns the server's answers.
func (o *outside) wantManageSieveLogin(n *demo.Node, user, password string, want bool) string {
	o.t.Helper()
	raw, err := net.Dial("tcp", n.ManageSieve)
	testkit.NoError(o.t, err)
	defer raw.Close()
	testkit.NoError(o.t, raw.SetDeadline(time.Now().Add(patience)))
	_, err = io.WriteString(raw, "STARTTLS\r\n")
	testkit.NoError(o.t, err)
	lines := bufio.NewReader(raw)
	for answers := 0; answers < 2; { // the greeting, and that to STARTTLS
		line, err := lines.ReadString('\n')
		testkit.NoError(o.t, err)
		if strings.HasPrefix(line, "OK") {
			answers++
		}
	}
	conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true})
	plain := base64.StdEncoding.EncodeToString([]byte("\x00" + user + "\x00" + password))
	_, err = fmt.Fprintf(conn, "AUTHENTICATE \"PLAIN\" %q\r\nLOGOUT\r\n", plain)
	testkit.NoError(o.t, err)
	answer, err := io.ReadAll(conn)
	testkit.NoError(o.t, err)
	if isRefused := strings.Contains(string(answer), "\nNO "); isRefused == want {
		o.t.Errorf("ManageSieve with %+q, want success %t:\n%s", password, want, answer)
	}
	return string(answer)
}

// TestMailLogins sets a password from a file in windows-1252, uses it in three spellings, and then
// allows only app passwords.
func TestMailLogins(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	n, user := d.Info.Nodes[0], "bo@altmail.example"
	spellings := []string{"Bl\xe5b\xe4rssoppa-vid-sj\xf6n", "Blåbärssoppa-vid-sjön", "Bla\u030aba\u0308rssoppa-vid-sjo\u0308n"}
	file := filepath.Join(t.TempDir(), "password")
	testkit.NoError(t, os.WriteFile(file, []byte(spellings[0]+"\r\n"), 0o600))
	o.ok("account", "add", user, "--password-file", file, "--config", n.Config)
	for _, password := range spellings {
		o.wantLogins(n, user, password, true)
	}
	o.ok("account", "lock", user, "--password-file", file, "--config", n.Config)
	for _, password := range spellings {
		o.wantLogins(n, user, password, true)
	}

	app := o.ok("account", "app-password", "add", user, "phone", "--password-file", file, "--config", n.Config)
	o.ok("account", "app-password", "require", user, "--config", n.Config)
	o.wantLogins(n, user, spellings[1], false)
	o.wantLogins(n, user, strings.TrimSpace(app), true)
	o.ok("account", "app-password", "require", user, "--off", "--config", n.Config)
	o.wantLogins(n, user, spellings[1], true)
}

// TestLoginSettings changes the settings of [login] at a running node.
func TestLoginSettings(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	n, account := d.Info.Nodes[0], d.Info.Account
	wantSCRAM := func(want bool) {
		for _, offer := range []string{
			o.talk(n.IMAPS, "a CAPABILITY\r\nb LOGOUT\r\n"),
			o.talk(n.POP3S, "CAPA\r\nQUIT\r\n"),
			o.talk(n.Submissions, "EHLO client.example\r\nQUIT\r\n"),
			o.wantManageSieveLogin(n, account.Address, account.Password, true),
		} {
			if strings.Contains(offer, "SCRAM") != want || !strings.Contains(offer, "PLAIN") {
				t.Errorf("want SCRAM %t:\n%s", want, offer)
			}
		}
	}
	wantSCRAM(false)
	o.ok("config", "set", "login.offer_scram", "true", "--config", n.Config)
	wantSCRAM(true)

	// Each protocol gets enough guesses to lock out an address that is not trusted.
	o.ok("config", "set", "login.trusted_servers", "127.0.0.1", "--config", n.Config)
	for i := range 31 {
		user := fmt.Sprintf("guess%d@altmail.example", i)
		for _, name := range []string{"IMAP PLAIN", "SMTP PLAIN", "POP3 PLAIN"} {
			guess := listLoginDialogues(n, user, name)[name]
			o.talk(guess.endpoint, guess.commands)
		}
	}
	short, _, _ := strings.Cut(account.Address, "@") // this name has not logged in yet
	o.wantLogins(n, short, account.Password, true)
}
