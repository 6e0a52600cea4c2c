package main

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2/imapclient"
	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"
	"golang.org/x/sys/unix"

	"altmail.se/altmail/bench/lab/customer"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/demo"
)

// guardedNode is a cluster of one node with every listener. Clients come from other addresses of
// 127.0.0.0/8, which Linux treats like any network.
type guardedNode struct {
	*outside
	*demo.Node
	account demo.Account
	public  []config.Listener // all but those for this host
}

func startGuardedNode(t *testing.T) *guardedNode {
	o := newOutside(t)
	d := o.demo("a")
	n, err := d.Configure("node1")
	testkit.NoError(t, err)
	cfg, err := config.Load(n.Config)
	testkit.NoError(t, err)
	cfg.Web.Plain, err = ports.Free(1)
	testkit.NoError(t, err)
	testkit.NoError(t, os.WriteFile(n.Config, cfg.Encode(), 0o600))
	testkit.NoError(t, d.Start(1))
	g := &guardedNode{outside: o, Node: d.Info.Nodes[0], account: d.Info.Account}
	for _, l := range cfg.Listeners() {
		if l.Key != "lmtp.listen" && l.Key != "admin.http" {
			g.public = append(g.public, l)
		}
	}
	return g
}

func dialFrom(source, addr string) (net.Conn, error) {
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}, Timeout: patience}
	return d.Dial("tcp", addr)
}

// holdConnections opens n idle connections from the addresses that a format makes of 1 to sources.
func (g *guardedNode) holdConnections(addr string, n int, format string, sources int) (release func()) {
	var all []net.Conn
	release = func() {
		for _, c := range all {
			c.Close()
		}
	}
	g.t.Cleanup(release)
	for i := range n {
		c, err := dialFrom(fmt.Sprintf(format, i%sources+1), addr)
		testkit.NoError(g.t, err)
		all = append(all, c)
	}
	return release
}

// sumMetric returns the sum of the samples whose name and labels match a pattern.
func (g *guardedNode) sumMetric(pattern string) (sum int) {
	answer, err := http.Get("http://" + g.Admin + "/metrics")
	testkit.NoError(g.t, err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	testkit.NoError(g.t, err)
	for _, m := range regexp.MustCompile(`(?m)^`+pattern+` (\d+)$`).FindAllSubmatch(text, -1) {
		n, err := strconv.Atoi(string(m[1]))
		testkit.NoError(g.t, err)
		sum += n
	}
	return sum
}

func (g *guardedNode) countHits(limit string) int {
	return g.sumMetric(`altmail_admission_limit_hits_total\{limit="` + limit + `".*`)
}

func (g *guardedNode) awaitCondition(what string, isMet func() bool) {
	g.t.Helper()
	if !testkit.Poll(patience, 20*time.Millisecond, isMet) {
		g.t.Fatal("timeout: " + what)
	}
}

func (g *guardedNode) wantWarning(text string) {
	g.t.Helper()
	g.awaitCondition("cluster status says: "+text, func() bool {
		out, _ := g.run("cluster", "status", "--config", g.Config)
		return strings.Contains(out, text)
	})
}

// useMail logs in by IMAP and submission, and calls meanwhile before it sends a message.
func (g *guardedNode) useMail(source string, meanwhile func()) error {
	defer meanwhile()
	secure := &tls.Config{InsecureSkipVerify: true}
	imapConn, err := dialFrom(source, g.IMAPS)
	if err != nil {
		return err
	}
	reader := imapclient.New(tls.Client(imapConn, secure), nil)
	defer reader.Close()
	if err := reader.Login(g.account.Address, g.account.Password).Wait(); err != nil {
		return err
	}
	smtpConn, err := dialFrom(source, g.Submissions)
	if err != nil {
		return err
	}
	sender := smtp.NewClient(tls.Client(smtpConn, secure))
	defer sender.Close()
	if err := sender.Auth(sasl.NewPlainClient("", g.account.Address, g.account.Password)); err != nil {
		return err
	}
	meanwhile()
	text := "From: " + g.account.Address + "\r\nSubject: hello\r\n\r\nHello.\r\n"
	if err := sender.SendMail(g.account.Address, []string{g.account.Address}, strings.NewReader(text)); err != nil {
		return err
	}
	return reader.Noop().Wait()
}

// serveCustomer logs in, sends, and downloads an archive.
func (g *guardedNode) serveCustomer(source string) {
	g.t.Helper()
	testkit.NoError(g.t, g.useMail(source, func() {}))
	b := &customer.Browser{Source: source}
	_, err := b.Open(g.t.Context(), g.Web, "login", "address", g.account.Address, "password", g.account.Password)
	testkit.NoError(g.t, err)
	archive, err := b.Open(g.t.Context(), g.Web, "data/download", "password", g.account.Password)
	testkit.NoError(g.t, err)
	if !strings.HasPrefix(archive, "PK") {
		g.t.Fatalf("the archive begins with %.20q", archive)
	}
}

// A listener that is added to the configuration is flooded here too.
func TestEveryListenerHasAdmission(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	g := startGuardedNode(t)
	for i, l := range g.public {
		before := g.countHits("address")
		release := g.holdConnections(l.Addr, 820, fmt.Sprintf("127.1.%d.%%d", i), 1)
		g.awaitCondition(l.Key+" refuses an address", func() bool { return g.countHits("address") >= before+20 })
		release()
		g.awaitCondition(l.Key+" forgets them", func() bool { return g.sumMetric("altmail_admission_strangers.*") == 0 })
	}
	g.wantWarning("limit of 800 connections without a login on the mail and web ports")
	g.wantWarning("limit of 128 connections without a login on the cluster port")
}

func TestCustomersAmongStrangers(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	g := startGuardedNode(t)
	for _, l := range g.public {
		g.holdConnections(l.Addr, 300, "127.2.0.%d", 200)
	}
	g.wantWarning("a network (such as 127.2.0.0/24) has reached its limit of 1000 connections")
	if n := g.sumMetric("altmail_admission_strangers.*"); n > 1000+256 {
		t.Errorf("the network has %d connections", n)
	}
	g.serveCustomer("127.3.0.1")
	g.serveCustomer("127.2.0.250")

	// An office has all its connections open at once. One account stands for its 200.
	g.ok("config", "set", "limits.sessions_per_account", "1000", "--config", g.Config)
	var loggedIn, done sync.WaitGroup
	loggedIn.Add(200)
	for range 200 {
		done.Go(func() {
			if err := g.useMail("127.4.0.1", sync.OnceFunc(func() { loggedIn.Done(); loggedIn.Wait() })); err != nil {
				t.Error(err)
			}
		})
	}
	done.Wait()
}

func TestFewDescriptors(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	g := startGuardedNode(t)
	var limit unix.Rlimit
	testkit.NoError(t, unix.Prlimit(g.PID, unix.RLIMIT_NOFILE, nil, &limit))
	setLimit := func(n uint64) {
		testkit.NoError(t, unix.Prlimit(g.PID, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: n, Max: limit.Max}, nil))
	}
	// Strangers get only a part of the descriptors.
	setLimit(600)
	for i, l := range g.public {
		g.holdConnections(l.Addr, 100, fmt.Sprintf("127.%d.%%d.1", 10+i), 100)
	}
	g.wantWarning("limit of 450 connections that its file descriptors allow")
	g.serveCustomer("127.3.0.1")
	if n := g.countHits("descriptors"); n != 0 {
		t.Errorf("the system refused %d descriptors", n)
	}
	// The node outlasts a time without any.
	setLimit(3)
	for _, l := range g.public {
		g.holdConnections(l.Addr, 5, "127.30.%d.1", 5)
	}
	g.awaitCondition("both gates log it", func() bool {
		log, err := os.ReadFile(filepath.Join(filepath.Dir(g.Config), "log"))
		testkit.NoError(t, err)
		return strings.Count(string(log), "limit=descriptors") == 2
	})
	setLimit(limit.Cur)
	g.wantWarning("run out of file descriptors")
	g.serveCustomer("127.3.0.1")
}
