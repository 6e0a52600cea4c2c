package main

import (
	"crypto/tls"
	"encoding/base64"
	"io"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// TestClosedAccountExplainsItself checks that the user of a closed account, who cannot read the mail
// about its erasure, gets its time at a login (H28), and that a stranger does not.
func TestClosedAccountExplainsItself(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	n, account := d.Info.Nodes[0], d.Info.Account
	o.ok("account", "close", account.Address, "--yes", "--config", n.Config)
	for _, password := range []string{account.Password, "wrong"} {
		plain := base64.StdEncoding.EncodeToString([]byte("\x00" + account.Address + "\x00" + password))
		for endpoint, commands := range map[string]string{
			n.IMAPS:       "a AUTHENTICATE PLAIN " + plain + "\r\nb LOGOUT\r\n",
			n.POP3S:       "AUTH PLAIN " + plain + "\r\nQUIT\r\n",
			n.Submissions: "EHLO client.example\r\nAUTH PLAIN " + plain + "\r\nQUIT\r\n",
		} {
			answer := o.talk(endpoint, commands)
			explained := strings.Contains(answer, "closed, and its mail will be erased after 20")
			if explained != (password == account.Password) {
				t.Errorf("with the password %q:\n%s", password, answer)
			}
		}
	}
}

// talk sends commands to a TLS port after its greeting, and returns all that follows.
func (o *outside) talk(endpoint, commands string) string {
	o.t.Helper()
	c, err := tls.Dial("tcp", endpoint, &tls.Config{InsecureSkipVerify: true})
	testkit.NoError(o.t, err)
	defer c.Close()
	testkit.NoError(o.t, c.SetDeadline(time.Now().Add(patience)))
	_, err = c.Read(make([]byte, 4096))
	testkit.NoError(o.t, err)
	_, err = io.WriteString(c, commands)
	testkit.NoError(o.t, err)
	answer, err := io.ReadAll(c)
	testkit.NoError(o.t, err)
	return string(answer)
}
