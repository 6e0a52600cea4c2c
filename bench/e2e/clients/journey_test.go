//go:build e2e

package clients

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/bench/lab/namespace"
	"altmail.se/altmail/cluster/testkit"
)

const (
	journeyDomain   = "altmail.example"
	journeyMailHost = "mail." + journeyDomain
	// journeyWait bounds each wait.
	journeyWait = 3 * time.Minute
)

// journey is a provider with three nodes at public addresses, and a customer with a browser.
type journey struct {
	*seat
	browser  *chromium
	customer lab.Account
	ca       *lab.Certificate // the nodes trust it
	names    *nameServer      // the nodes' resolver
	dovecot  *lan.Host        // the old provider
}

// TestCustomerMovesIn follows a customer who needs no command by the operator.
func TestCustomerMovesIn(t *testing.T) {
	need(t, "chromium", "dovecot", "nsd", "opendkim", "unshare", "ip")
	// The build may download modules, which it cannot do in the namespace.
	bin, err := lab.Build(t.Context(), t.TempDir())
	testkit.NoError(t, err)
	t.Setenv("ALTMAIL_BIN", bin)
	if !namespace.Enter(t) {
		return
	}
	j := startJourney(t)
	j.browser.signUp(j.customer)
	j.browser.pay("Pay by subscription")
	j.browser.logIn("First page", j.customer, http.StatusOK)
	j.bringMail()
	j.addOwnDomain()
	j.addFilter()
}

// startJourney starts all servers, and opens the shop.
func startJourney(t *testing.T) *journey {
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	t.Cleanup(cancel)
	j := &journey{
		seat:     &seat{T: t, ctx: ctx, dir: t.TempDir(), h: new(house)},
		customer: lab.Account{Address: "erika@" + journeyDomain, Password: pagePassword},
	}
	network, err := lan.OpenPublic(1, slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	j.ca, err = lab.NewAuthority(j.dir)
	testkit.NoError(t, err)
	j.names = j.startNameServer(network)
	j.dovecot = j.startDovecot(network, j.ca)
	j.names.addRecords("%s A %s", oldHost, j.dovecot.Addr)
	j.startNodes(network)
	j.openShop()
	j.browser = newChromium(j.seat)
	return j
}

func (j *journey) startNodes(network *lan.Network) {
	dir := j.TempDir()
	bin, err := lab.Build(j.ctx, dir)
	testkit.NoError(j, err)
	certificate, err := j.ca.Issue(journeyMailHost, "*."+journeyDomain)
	testkit.NoError(j, err)
	settings := fmt.Sprintf("[provider]\ndomain = %q\nunchecked_domains = [%[1]q]\n[outbound]\nresolver = '%s:53'\nca_file = %q\n",
		journeyDomain, j.names.Addr, j.ca.CertFile)
	j.h.Cluster, err = lab.Launch{
		Bin:        bin,
		Dir:        dir,
		Nodes:      3,
		MailGroups: 1,
		Network:    network,
		POP3AndWeb: true,
		CertFile:   certificate.CertFile,
		KeyFile:    certificate.KeyFile,
		Addresses:  func(n *lab.Node) []string { return []string{n.Host.Addr.String()} },
		Settings:   func(string) string { return settings },
	}.Start(j.ctx)
	testkit.NoError(j, err)
	j.Cleanup(func() {
		for _, n := range j.h.Nodes {
			if j.Failed() {
				j.Logf("--- %s\n%s", n.Name, n.Log(20))
			}
		}
		testkit.NoError(j, j.h.Stop())
	})
	records, _, err := j.h.CLI(j.ctx, j.h.Nodes[0], "domain", "dns", journeyDomain, "--no-soa")
	testkit.NoError(j, err)
	j.names.addRecords("%s", records)
}

// openShop is all that the operator does.
func (j *journey) openShop() {
	run := func(stdin string, args ...string) {
		_, err := j.h.Pipe(j.ctx, j.h.Nodes[0], stdin, args...)
		testkit.NoError(j, err)
	}
	j.h.StripeSecret = "whsec_of_the_customers_journey"
	run(j.h.StripeSecret, "billing", "enable", "--secret-file", "-")
	run("", "plan", "set", "demo", "--quota", "5GiB", "--aliases", "10", "--domains", "1",
		"--stripe-price", "price_demo", "--subscribe-url", j.startCheckout()+"/subscribe")
	run("", "config", "set", "provider.terms_url", "https://"+journeyDomain+"/terms")
	run("", "config", "set", "accounts.signup", "true")
}

// bringMail imports the old account while the working node is killed, and then once more. It leaves
// all nodes running.
func (j *journey) bringMail() {
	b := j.browser
	source := j.readOldAccount()
	b.follow("Bring my mail")
	// The cluster has a valid certificate and the right password, but is no source.
	j.startImport(journeyMailHost, j.customer)
	j.awaitImport("has failed")
	b.expectText("No IMAP server with a valid certificate")

	slow := lan.Rule{Bandwidth: 200 << 10}
	j.limitOldServer(slow)
	j.startImport(oldHost, oldAccount)
	j.awaitCopies()
	j.limitOldServer(lan.Rule{Cut: true})
	j.awaitImport("is being copied")
	b.expectText(fmt.Sprintf("of %d messages", oldMessages))
	worker := j.findWorker()
	testkit.NoError(j, worker.Kill())
	j.limitOldServer(slow)
	j.findWorker() // another node takes over while that one is down
	j.limitOldServer(lan.Rule{})
	testkit.NoError(j, j.h.Serve(j.ctx, worker))
	testkit.NoError(j, j.h.WaitHealthy(j.ctx, worker, len(j.h.Nodes)))
	j.awaitImport("has finished")
	if copied := b.read("#copied"); copied != fmt.Sprint(oldMessages) {
		j.Errorf("the page counts %s copies", copied)
	}

	j.startImport(oldHost+":143", oldAccount)
	j.awaitImport("has finished")
	j.compareWithSource(source)
	for name, after := range j.readOldAccount() {
		if before := source[name]; after.state != before.state || !slices.Equal(after.messages, before.messages) {
			j.Errorf("%s has changed at the old server: from %s to %s", name, before.state, after.state)
		}
	}
	for _, n := range j.h.Nodes {
		if strings.Contains(n.Log(10_000), oldAccount.Password) {
			j.Errorf("the log of %s has the old password", n.Name)
		}
	}
}

// startImport fills and sends the form with the keyboard. The Tab key selects the text of a field.
func (j *journey) startImport(server string, a lab.Account) {
	b := j.browser
	testkit.NoError(j, chromedp.Do(b.ctx, chromedp.Focus(chromedp.CSS("[name=server]")),
		chromedp.KeyEvent("\t", chromedp.KeyModifiers(kb.ModifierShift)),
		chromedp.KeyEvent("\t", chromedp.KeyModifiers(kb.ModifierShift)),
		chromedp.KeyEvent(j.customer.Password+"\t"+a.Address+"\t"+server+"\t"+a.Password)))
	r, err := chromedp.RunResponse(b.ctx, chromedp.KeyEvent("\r"))
	testkit.NoError(j, err)
	if r.Status != http.StatusOK {
		j.Fatalf("the import does not start: %s", b.read("main"))
	}
}

// awaitImport reloads the page until its status has a text.
func (j *journey) awaitImport(text string) {
	b := j.browser
	reload := chromedp.Navigate("https://" + j.h.Nodes[0].Web + "/account/import?refresh=off")
	shown := ""
	isShown := testkit.Poll(journeyWait, time.Second, func() bool {
		if _, err := chromedp.RunResponse(b.ctx, reload); err != nil { // the page may just have reloaded itself
			shown = err.Error()
			return false
		}
		shown = b.read("main")
		return strings.Contains(shown, text)
	})
	if !isShown {
		j.Fatalf("the page never says %q:\n%s", text, shown)
	}
	b.load("Import "+text, reload)
}

// limitOldServer sets the rule for what the old server sends to the nodes.
func (j *journey) limitOldServer(rule lan.Rule) {
	for _, n := range j.h.Nodes {
		j.h.Net.Set(j.dovecot, n.Host, rule)
	}
}

// awaitCopies waits until some hundred messages have arrived.
func (j *journey) awaitCopies() {
	c := j.dialIMAP(j.h.Nodes[0].IMAPS, journeyMailHost, j.customer)
	defer c.Close()
	j.until(journeyWait, "the first copies", func() bool {
		status, err := c.Status("INBOX", &imap.StatusOptions{NumMessages: true}).Wait()
		return err == nil && *status.NumMessages > 300
	})
}

// findWorker waits until a running node works on an import.
func (j *journey) findWorker() (worker *lab.Node) {
	j.until(journeyWait, "a node that imports", func() bool {
		for _, worker = range j.h.Nodes {
			working, err := worker.ReadMetric(j.ctx, `altmail_imports{state="working"}`)
			if err == nil && working > 0 {
				return true
			}
		}
		return false
	})
	return worker
}

// dialIMAP logs in with TLS at a server that has a certificate for name.
func (j *journey) dialIMAP(address, name string, a lab.Account) *imapclient.Client {
	authority, err := os.ReadFile(j.ca.CertFile)
	testkit.NoError(j, err)
	config := &tls.Config{ServerName: name, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority)
	c, err := imapclient.DialTLS(address, &imapclient.Options{TLSConfig: config})
	testkit.NoError(j, err)
	testkit.NoError(j, c.Login(a.Address, a.Password).Wait())
	return c
}

// folderContent is what a server shows of a folder.
type folderContent struct {
	state    string   // its counters
	messages []string // the size, hash, flags and date of each, in order
	notices  string   // the provider's mail, which is not in messages
}

func (j *journey) readFolder(c *imapclient.Client, name string) (f folderContent) {
	box, err := c.Select(name, &imap.SelectOptions{ReadOnly: true, CondStore: true}).Wait()
	testkit.NoError(j, err)
	f.state = fmt.Sprint(box.UIDValidity, box.UIDNext, box.HighestModSeq, box.NumMessages)
	items := &imap.FetchOptions{Flags: true, InternalDate: true, RFC822Size: true, BodySection: []*imap.FetchItemBodySection{{Peek: true}}}
	all, err := c.Fetch(imap.SeqSet{{Start: 1, Stop: 0}}, items).Collect()
	testkit.NoError(j, err)
	for _, m := range all {
		raw := m.BodySection[0].Bytes
		if bytes.Contains(raw, []byte("\r\nAuto-Submitted: ")) {
			f.notices += string(raw)
			continue
		}
		flags := slices.DeleteFunc(m.Flags, func(flag imap.Flag) bool { return flag == `\Recent` })
		slices.Sort(flags)
		f.messages = append(f.messages, fmt.Sprintf("%d %x %v %v", m.RFC822Size, sha256.Sum256(raw), flags, m.InternalDate.UTC()))
	}
	return f
}

// readOldAccount returns the folders at the old server, by their names here.
func (j *journey) readOldAccount() map[string]folderContent {
	c := j.dialIMAP(j.dovecot.Addr.String()+":993", oldHost, oldAccount)
	defer c.Close()
	folders := map[string]folderContent{}
	for _, folder := range oldFolders {
		folders[folder.target] = j.readFolder(c, folder.name)
	}
	return folders
}

// compareWithSource checks the account after two imports.
func (j *journey) compareWithSource(source map[string]folderContent) {
	c := j.dialIMAP(j.h.Nodes[1].IMAPS, journeyMailHost, j.customer)
	defer c.Close()
	notices := ""
	for name, want := range source {
		got := j.readFolder(c, name)
		notices += got.notices
		if len(got.messages) != len(want.messages) {
			j.Fatalf("%s has %d messages, want %d", name, len(got.messages), len(want.messages))
		}
		for i, m := range got.messages {
			if m != want.messages[i] {
				j.Fatalf("message %d of %s is %s, want %s", i+1, name, m, want.messages[i])
			}
		}
	}
	for _, copied := range []int{oldMessages, 0} {
		if strings.Count(notices, fmt.Sprintf("Copied: %d ", copied)) != 1 {
			j.Errorf("there is not one report of %d copies:\n%s", copied, notices)
		}
	}
}
