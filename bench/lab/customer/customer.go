// Package customer gives an account one piece of each kind of data that plans, credentials, the
// user's page, undelete and the trace store, and checks that each still works. Tests run it
// around restores, upgrades and changes of keys, and search disks for its texts.
package customer

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path"
	"strings"
	"time"

	"github.com/pquerna/otp/hotp"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/process"
)

const (
	answerTime = 30 * time.Second
	pollEvery  = 100 * time.Millisecond
	paidUntil  = "2199-12-31"
	totpStep   = 30 // seconds
)

// Node says how to reach a node: the altmail program, its configuration file, and listeners as host:port.
type Node struct{ Program, Config, SMTP, IMAPS, Web string }

// Customer describes an account. Create fills the fields that the caller has not set.
type Customer struct {
	Domain string // of the cluster; required
	Locked bool
	Browser

	Address, Alias, Held                                string
	Plan, Reference, Note, Broadcast, Vacation          string
	Sender, Text, Folder                                string // of a delivered and a hidden message
	App, TokenName                                      string
	Password, AppPassword, Code, TOTP, Token, ResetLink string
	Step                                                int64 // of the last TOTP code
}

// ListTexts returns what must not be stored in plain text, by description.
func (c *Customer) ListTexts() map[string]string {
	local := func(address string) string { return strings.TrimSuffix(address, "@"+c.Domain) }
	return map[string]string{
		"main address": local(c.Address), "alias": local(c.Alias), "held address": local(c.Held), "plan": c.Plan, "customer reference": c.Reference,
		"paid-until date": paidUntil, "note of an alias": c.Note, "broadcast": c.Broadcast, "vacation reply": c.Vacation,
		"traced sender": c.Sender, "hidden message": c.Text, "hidden mailbox": c.Folder, "name of an app password": c.App, "name of a token": c.TokenName,
		"chosen password": c.Password, "app password": c.AppPassword, "recovery code": c.Code, "TOTP secret": c.TOTP, "token": c.Token,
		"link": path.Base(c.ResetLink), "session": c.Cookie,
	}
}

// visit is a series of steps at a node. After the first error, the rest do nothing.
type visit struct {
	*Customer
	ctx  context.Context
	node Node
	err  error
}

func (v *visit) tryStep(what string, step func() (string, error)) (out string) {
	if v.err != nil {
		return ""
	}
	out, v.err = step()
	if v.err != nil {
		v.err = fmt.Errorf("%s: %w", what, v.err)
	}
	return out
}

func (v *visit) tryCommand(stdin string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(v.ctx, v.node.Program, append(args, "--config", v.node.Config)...)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (v *visit) pipeCommand(stdin string, args ...string) string {
	return v.tryStep("altmail "+strings.Join(args, " "), func() (string, error) { return v.tryCommand(stdin, args...) })
}

func (v *visit) runCommand(args ...string) string { return v.pipeCommand("", args...) }

func (v *visit) openPage(path string, fields ...string) string {
	return v.tryStep("page /"+path, func() (string, error) { return v.Open(v.ctx, v.node.Web, path, fields...) })
}

func (v *visit) openSecret(path string, fields ...string) string {
	return v.tryStep("page /"+path, func() (string, error) { return v.readSecret(v.ctx, v.node.Web, path, fields...) })
}

func (v *visit) expectTexts(what, got string, texts ...string) {
	for _, text := range texts {
		if v.err == nil && !strings.Contains(got, text) {
			v.err = fmt.Errorf("%s lacks %q: %s", what, text, got)
		}
	}
}

// useIMAP runs f after a login with the app password.
func (v *visit) useIMAP(what string, f func(*client.IMAP) error) {
	v.tryStep(what, func() (string, error) {
		c, err := client.Dialer{
			Timeout: answerTime,
			TLS:     &tls.Config{InsecureSkipVerify: true},
		}.IMAP(v.ctx, v.node.IMAPS)
		if err != nil {
			return "", err
		}
		err = c.Login(v.Address, v.AppPassword, true)
		if err == nil {
			err = f(c)
		}
		return "", errors.Join(err, c.Close())
	})
}

// makeCode returns a TOTP code that was not used. Only the third in a row has to wait for the clock.
func (v *visit) makeCode() string {
	return v.tryStep("TOTP", func() (string, error) {
		v.Step = max(v.Step+1, time.Now().Add(20*time.Second).Unix()/totpStep-1)
		err := process.Poll(v.ctx, pollEvery, func() (bool, error) {
			return v.Step <= time.Now().Unix()/totpStep+1, nil
		})
		if err != nil {
			return "", err
		}
		return hotp.GenerateCode(v.TOTP, uint64(v.Step))
	})
}

func (v *visit) sendBroadcast() {
	v.pipeCommand(v.Broadcast, "account", "broadcast", "--plan", v.Plan, "--subject", v.Broadcast)
}

func formatLinkPath(link string) string { return "link/" + path.Base(link) }

// Create adds the account and its data at a node. The cluster must have an account already.
func (c *Customer) Create(ctx context.Context, n Node) error {
	for _, text := range []*string{
		&c.Address, &c.Alias, &c.Held, &c.Plan, &c.Reference, &c.Note, &c.Broadcast, &c.Vacation, &c.Sender, &c.Text, &c.Folder, &c.App, &c.TokenName, &c.Password,
	} {
		*text = "x" + strings.ToLower(rand.Text()[:19])
	}
	c.Address = c.Address + "@" + c.Domain
	c.Alias = c.Alias + "@" + c.Domain
	c.Held = c.Held + "@" + c.Domain
	v := &visit{Customer: c, ctx: ctx, node: n}
	v.runCommand("plan", "set", c.Plan, "--undelete", "365d", "--aliases", "200")
	c.Token = v.runCommand("token", "add", c.TokenName, "--scope", "read")
	added := v.runCommand("account", "add", c.Address, "--invite", "--plan", c.Plan, "--customer", c.Reference, "--paid-until", paidUntil, "--json")
	var invitation struct{ Link string }
	v.tryStep("invitation", func() (string, error) { return "", json.Unmarshal([]byte(added), &invitation) })
	c.Code = v.openSecret(formatLinkPath(invitation.Link), "new", c.Password, "again", c.Password)
	c.AppPassword = v.openSecret("apps/add", "name", c.App, "scope", "imap", "password", c.Password)
	if c.Locked {
		c.Code = v.pipeCommand(c.Password, "account", "lock", c.Address, "--password-file", "-")
	}
	v.openPage("login", "address", c.Address, "password", c.Password)
	v.openPage("aliases/add", "name", c.Alias, "note", c.Note)
	v.openPage("aliases/add", "name", c.Held)
	v.openPage("aliases/change", "alias", c.Held, "remove", "")
	v.openPage("vacation", "on", "on", "text", c.Vacation, "first", paidUntil)
	c.TOTP = v.openSecret("totp")
	v.openPage("totp/on", "secret", c.TOTP, "code", v.makeCode(), "password", c.Password)
	c.ResetLink = v.runCommand("account", "reset", c.Address)
	v.runCommand("account", "set", c.Address, "--step", "reminder")
	v.sendBroadcast()

	mail := []byte("From: " + c.Sender + "@example.net\r\nSubject: " + c.Text + "\r\n\r\n" + c.Text + "\r\n")
	v.tryStep("delivery", func() (string, error) {
		return "", client.Deliver(n.SMTP, false, c.Sender+"@example.net", []string{c.Alias}, mail, answerTime)[0].Err
	})
	v.useIMAP("hiding a folder", func(m *client.IMAP) error {
		_, createErr := m.Do("CREATE " + c.Folder)
		_, _, appendErr := m.Append(c.Folder, nil, mail)
		_, err := m.Do("DELETE " + c.Folder)
		return errors.Join(createErr, appendErr, err)
	})
	v.tryStep("history of logins", func() (string, error) {
		return "", process.Poll(ctx, pollEvery, func() (bool, error) {
			page, err := c.Open(ctx, n.Web, "logins")
			return strings.Contains(page, c.App), err
		})
	})
	return v.err
}

// VerifyStored checks, at a node, the data that lasts longer than a day. It can be repeated.
func (c *Customer) VerifyStored(ctx context.Context, n Node) error {
	v := &visit{Customer: c, ctx: ctx, node: n}
	v.expectTexts("the token's answer", v.tryStep("token", func() (string, error) {
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+n.Web+"/altmail.admin.v1.Admin/ShowAccount", strings.NewReader(`{"address":"`+c.Address+`"}`))
		if err != nil {
			return "", err
		}
		r.Header = http.Header{"Authorization": {"Bearer " + c.Token}, "Content-Type": {"application/json"}}
		return c.sendRequest(r)
	}), c.Plan, c.Reference, paidUntil, `"reminder"`)
	v.expectTexts("the list of plans", v.runCommand("plan", "list"), c.Plan)
	_, err := v.tryCommand("", "account", "add", c.Held, "--invite")
	v.expectTexts("the refusal of a reserved address", fmt.Sprint(err), "is reserved until")

	_, err = new(Browser).Open(ctx, n.Web, "login", "address", c.Address, "password", c.Password)
	v.expectTexts("the refusal of a login without a code", fmt.Sprint(err), "the code is wrong")
	v.openPage("login", "address", c.Address, "password", c.Password, "code", v.makeCode())
	v.expectTexts("the page of aliases", v.openPage("aliases"), c.Alias, c.Note)
	v.expectTexts("the vacation reply", v.openPage("vacation"), c.Vacation)
	v.expectTexts("the history of logins", v.openPage("logins"), c.App, c.Source)
	v.expectTexts("the user's trace", v.openPage("trace"), c.Sender)
	v.expectTexts("the trace", v.runCommand("trace", "--to", c.Alias), c.Sender)
	v.expectTexts("undelete", v.runCommand("account", "undelete", c.Address, "--mailbox", c.Folder), "restored 1 message and 1 mailbox")
	v.sendBroadcast()
	v.useIMAP("reading with the app password", func(m *client.IMAP) error {
		findErr := errors.Join(findMessage(m, c.Folder, c.Text), findMessage(m, "INBOX", c.Text), findMessage(m, "INBOX", c.Broadcast))
		_, err := m.Do("DELETE " + c.Folder)
		return errors.Join(findErr, err)
	})
	return v.err
}

// Verify is VerifyStored, and first checks that the last login to the page is still valid.
func (c *Customer) Verify(ctx context.Context, n Node) error {
	if _, err := c.Open(ctx, n.Web, ""); err != nil {
		return fmt.Errorf("the session: %w", err)
	}
	return c.VerifyStored(ctx, n)
}

// OpenLink returns an error unless ResetLink is valid at a node.
func (c *Customer) OpenLink(ctx context.Context, n Node) error {
	_, err := c.Open(ctx, n.Web, formatLinkPath(c.ResetLink))
	return err
}

// UseCode sets a new password with the recovery code, which ends the other credentials.
func (c *Customer) UseCode(ctx context.Context, n Node) (err error) {
	c.Password = rand.Text()
	c.Code, err = c.readSecret(ctx, n.Web, "recover", "address", c.Address, "code", c.Code, "new", c.Password, "again", c.Password)
	return err
}

// findMessage returns an error unless exactly one message of a mailbox has a text.
func findMessage(m *client.IMAP, mailbox, text string) error {
	if _, err := m.Select(mailbox, ""); err != nil {
		return err
	}
	all, err := m.Fetch("1:*", "BODY.PEEK[]", "")
	n := 0
	for _, f := range all {
		if strings.Contains(string(f.Data), text) {
			n++
		}
	}
	if err != nil {
		return err
	}
	if n != 1 {
		return fmt.Errorf("%d messages of %s have %q", n, mailbox, text)
	}
	return nil
}
