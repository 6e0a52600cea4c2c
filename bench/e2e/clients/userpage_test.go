//go:build e2e

package clients

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/smtp"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/namespace"
	"altmail.se/altmail/cluster/testkit"
)

var screenshots = flag.String("screenshots", "", "folder for pictures of the user's page")

const pagePassword = "a moose in the garden"

// browser is what a user does on the account's page.
type browser interface {
	acceptInvitation(link string)
	addAlias(name string)
	addAppPassword(name string) (password string)
	// visitPages opens the page at a node without logging in again, and follows each link of its menu.
	visitPages(n *lab.Node)
}

var pageTitles = []string{
	"Overview", "Mail programs", "Bring my mail",
	"Aliases", "Own domains", "Vacation", "Blocked senders", "Filters", "Sieve script", "Forwarding",
	"Deliveries", "Outgoing mail", "Undelete",
	"Password", "Recovery address", "Access", "App passwords", "Two-step login", "Logins",
	"Trash and Junk", "Time zone", "Your data",
}

// TestUserPage lets strangers sign up and pay. Then invited users start in each browser at a node that is then killed.
func TestUserPage(t *testing.T) {
	need(t, "chromium", "w3m", "tmux", "unshare", "ip")
	// The build may download modules, which it cannot do in the namespace.
	bin, err := lab.Build(t.Context(), t.TempDir())
	testkit.NoError(t, err)
	t.Setenv("ALTMAIL_BIN", bin)
	// Chromium ends a page load with ERR_NETWORK_CHANGED, even one from loopback, when the machine gets or
	// loses any address. The simulated networks of other tests add and remove addresses all the time.
	if !namespace.Enter(t) {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), playTime)
	defer cancel()
	dir := t.TempDir()
	s := &seat{T: t, ctx: ctx, dir: t.TempDir(), h: new(house), cl: client{name: "w3m"}}
	c, err := lab.StartDemo(ctx, bin, dir+"/demo", 3, "--signup")
	testkit.NoError(t, err)
	defer func() { testkit.NoError(t, c.Stop()) }()
	s.h.Cluster = c
	run := func(args ...string) string {
		t.Helper()
		out, err := c.Pipe(ctx, c.Nodes[0], "", args...)
		testkit.NoError(t, err)
		return out
	}
	_, domain, _ := strings.Cut(c.Account.Address, "@")
	run("plan", "set", "Standard", "--quota", "5GiB", "--aliases", "10", "--undelete", "7d")
	graphical := newChromium(s)
	graphical.tryAsCustomers(domain, run)
	browsers, apps := map[string]browser{"anna": graphical, "bo": &w3m{s: s}}, map[string]string{}
	for user, b := range browsers {
		var invited struct{ Link string }
		testkit.NoError(t, json.Unmarshal([]byte(run("account", "add", user+"@"+domain, "--invite", "--plan", "Standard", "--paid-until", "2099-12-31", "--json")), &invited))
		if !strings.HasPrefix(invited.Link, "https://"+c.Nodes[0].Web) {
			t.Fatalf("the link is %q", invited.Link)
		}
		b.acceptInvitation(invited.Link)
		b.addAlias(user + ".shops")
		apps[user] = b.addAppPassword("Phone")
	}

	testkit.NoError(t, c.Nodes[0].Kill())
	for user, b := range browsers {
		testkit.NoError(t, c.Wait(ctx, func() (bool, error) {
			_, err := faults.Deliver(c.Nodes[2].SMTP, user+".shops@"+domain, []byte("From: shop@example.org\r\nSubject: order\r\n\r\nIt has shipped.\r\n"))
			return err == nil, nil
		}))
		app := lab.Account{Address: user + "@" + domain, Password: apps[user]}
		reader, err := faults.Dial(c.Nodes[1], app)
		testkit.NoError(t, err)
		if _, all, err := faults.List(reader, "INBOX"); err != nil || len(all) < 2 ||
			!strings.Contains(string(all[0].Raw), "It has shipped.") || !strings.Contains(string(all[1].Raw), "new access was added") {
			t.Errorf("%s: the mail about the app password or that to the alias is missing: %v", user, err)
		}
		if testkit.NoError(t, reader.Delete("Archive").Wait()); s.submitAs(c.Nodes[1], app) == nil {
			t.Errorf("%s: an app password for IMAP logs in to SMTP", user)
		}
		testkit.NoError(t, reader.Close())
		testkit.NoError(t, s.submitAs(c.Nodes[1], lab.Account{Address: app.Address, Password: pagePassword}))
		b.visitPages(c.Nodes[1])
	}
}

// submitAs sends a message to the outside, where it stays queued.
func (s *seat) submitAs(n *lab.Node, a lab.Account) error {
	conn, err := tls.Dial("tcp", n.Submissions, &tls.Config{InsecureSkipVerify: true})
	testkit.NoError(s, err)
	c, err := smtp.NewClient(conn, "localhost")
	testkit.NoError(s, err)
	defer c.Close()
	if err := c.Auth(smtp.PlainAuth("", a.Address, a.Password, "localhost")); err != nil {
		return err
	}
	testkit.NoError(s, errors.Join(c.Mail(a.Address), c.Rcpt("friend@example.net")))
	w, err := c.Data()
	testkit.NoError(s, err)
	_, err = fmt.Fprintf(w, "From: %s\r\nSubject: hello\r\n\r\nHello.\r\n", a.Address)
	testkit.NoError(s, errors.Join(err, w.Close()))
	return nil
}

type chromium struct {
	s   *seat
	ctx context.Context
}

func newChromium(s *seat) *chromium {
	ctx, stop := chromedp.NewExecAllocator(s.ctx, append(chromedp.DefaultExecAllocatorOptions[:],
		// A page from that cache has no response that chromedp could wait for.
		chromedp.Flag("disable-back-forward-cache", true),
		chromedp.ExecPath("chromium"), chromedp.NoSandbox, chromedp.IgnoreCertErrors, chromedp.WSURLReadTimeout(time.Minute))...)
	s.Cleanup(stop)
	ctx, stop = chromedp.NewContext(ctx)
	s.Cleanup(stop)
	return &chromium{s, ctx}
}

// load runs actions that end in a new page, and checks that at the widths of a desk and of a phone.
func (b *chromium) load(name string, action chromedp.Action[chromedp.Void]) {
	b.s.Helper()
	b.loadWithStatus(name, action, http.StatusOK)
}

func (b *chromium) loadWithStatus(name string, action chromedp.Action[chromedp.Void], status int64) {
	b.s.Helper()
	r, err := chromedp.RunResponse(b.ctx, action)
	if testkit.NoError(b.s, err); r.Status != status {
		b.s.Fatalf("%s: status %d", name, r.Status)
	}
	type viewport struct {
		width  int64
		scheme string
	}
	viewports := []viewport{{1200, "light"}, {340, "dark"}}
	if *screenshots != "" {
		viewports = append(viewports, viewport{390, "light"})
	}
	for _, v := range viewports {
		testkit.NoError(b.s, chromedp.Do(b.ctx, chromedp.EmulateViewport(v.width, 600)))
		_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: v.scheme}}})
		testkit.NoError(b.s, err)
		flaws, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]string](`[
				...document.documentElement.scrollWidth > innerWidth ? ["it scrolls sideways"] : [],
				...innerWidth < 600 && document.querySelector("nav")?.offsetTop < document.querySelector("main").offsetTop ? ["the menu comes first"] : [],
				...getComputedStyle(document.body).maxWidth == "none" ? ["it has no style"] : [],
				...[...document.querySelectorAll("input:not([type=hidden],[type=submit]),select,textarea")].filter(e => !e.labels.length && !e.ariaLabel).map(e => e.name + " has no label"),
				...performance.getEntriesByType("resource").map(e => e.name).filter(n => !n.startsWith(location.origin)),
			]`))
		if testkit.NoError(b.s, err); len(flaws) > 0 {
			b.s.Errorf("%s at %d pixels: %q", name, v.width, flaws)
		}
		if *screenshots != "" {
			picture, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
			testkit.NoError(b.s, err)
			testkit.NoError(b.s, os.WriteFile(filepath.Join(*screenshots, fmt.Sprintf("%d-%s.png", v.width, name)), picture, 0o644))
		}
	}
}

func (b *chromium) follow(text string) {
	b.s.Helper()
	b.load(text, chromedp.Click(chromedp.Search(fmt.Sprintf(`//a[text()=%q] | //input[@value=%[1]q]`, text))))
}

func (b *chromium) fill(field, text string) {
	testkit.NoError(b.s, chromedp.Do(b.ctx, chromedp.SendKeys(chromedp.CSS("[name="+field+"]"), text)))
}

func (b *chromium) read(selector string) string {
	text, err := chromedp.Run(b.ctx, chromedp.Text(chromedp.CSS(selector)))
	testkit.NoError(b.s, err)
	return text
}

func (b *chromium) acceptInvitation(link string) {
	b.load("Invitation", chromedp.Navigate(link))
	b.fill("new", pagePassword)
	b.fill("again", pagePassword)
	b.follow("Set the password")
	b.follow("Continue")
}

func (b *chromium) addAlias(name string) {
	b.follow("Aliases")
	b.fill("name", name)
	b.fill("note", "For web shops")
	b.follow("Add the alias")
}

func (b *chromium) addAppPassword(name string) string {
	b.follow("App passwords")
	b.fill("name", name)
	b.fill("password", pagePassword)
	testkit.NoError(b.s, chromedp.Do(b.ctx, chromedp.Click(chromedp.CSS("[value=smtp]"))))
	b.follow("Add the app password")
	return b.read("#secret")
}

func (b *chromium) visitPages(n *lab.Node) {
	b.load("Overview", chromedp.Navigate("https://"+n.Web+"/account/"))
	for _, title := range pageTitles {
		if b.follow(title); b.read("h1") != title {
			b.s.Errorf("%s leads to %s", title, b.read("h1"))
		}
	}
	b.follow("Log out")
	b.follow("Forgot your password?")
}

type w3m struct {
	s *seat
	*screen
}

// choose searches for a text, and activates the link or field that is a number of tabs behind it.
func (b *w3m) choose(text string, tabs int) {
	b.s.Helper()
	b.shows(text)
	b.press("g", "/")
	b.enter(text)
	for range tabs {
		b.press("Tab")
	}
	b.press("Enter")
}

// openPage follows a link of the menu. The content before the menu may have the same words.
func (b *w3m) openPage(title string) {
	b.s.Helper()
	b.press("g", "/")
	b.enter("^Menu")
	b.press("/")
	b.enter(title)
	b.press("Enter")
}

func (b *w3m) fill(label, text string) {
	b.s.Helper()
	b.choose(label, 1)
	b.enter(text)
}

// useHostName avoids a warning: w3m does not look for IP addresses in a certificate.
func useHostName(url string) string { return strings.Replace(url, "127.0.0.1", "localhost", 1) }

func (b *w3m) acceptInvitation(link string) {
	b.screen = b.s.show("w3m", "-o", "ssl_verify_server=0", "-o", "ignorecase_search=0", useHostName(link))
	b.fill("New password", pagePassword)
	b.fill("New password again", pagePassword)
	b.choose("Set the password", 0)
	b.choose("Continue", 0)
}

func (b *w3m) addAlias(name string) {
	b.openPage("Aliases")
	b.shows("New alias")
	b.fill("Address", name)
	b.choose("Add the alias", 0)
	b.shows("The alias is added.")
}

func (b *w3m) addAppPassword(name string) string {
	b.openPage("App passwords")
	b.fill("Name, such as", name)
	b.choose("edit filters", 1) // the next box is that of SMTP
	b.fill("Your password", pagePassword)
	b.choose("Add the app password", 0)
	b.shows("The app password is added.")
	return regexp.MustCompile(`(\w{4}-){5}\w{4}`).FindString(b.text())
}

func (b *w3m) visitPages(n *lab.Node) {
	b.press("U", "C-u")
	b.enter(useHostName("https://" + n.Web + "/account/"))
	b.shows("Storage")
	for _, title := range pageTitles {
		b.openPage(title)
		if b.shows("<" + title + " - "); *screenshots != "" {
			testkit.NoError(b.s, os.WriteFile(filepath.Join(*screenshots, "w3m-"+title+".txt"), []byte(b.text()), 0o644))
		}
	}
}
