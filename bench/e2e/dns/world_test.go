//go:build e2e

package dns

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"math/rand/v2"
	"net/smtp"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/cluster/testkit"
)

const (
	provider = "altmail.example"
	mailHost = "mail." + provider
	keyZone  = "_domainkey." + provider
	tlsaName = "_25._tcp." + mailHost

	answerTime = 10 * time.Second
	// patience bounds each wait. The promised times are tested on a simulated clock.
	patience = 3 * time.Minute
)

var (
	seed    = flag.Uint64("seed", 1, "seed of the random faults")
	program string
)

func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "8"); err != nil { // the tests mostly wait
		log.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "dns")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	program, err = lab.Build(context.Background(), dir)
	if err != nil {
		log.Panic(err)
	}
	m.Run()
}

// world is three nodes and their name servers.
type world struct {
	*lab.Cluster
	t                            *testing.T
	ctx                          context.Context
	primary, secondary, resolver *server
}

// listAddresses returns a node's public addresses. The network has no IPv6, so the second is like
// one behind NAT: every probe of it fails.
func listAddresses(n *lab.Node) []string {
	return []string{n.Host.Addr.String(), "2001:db8::" + strings.TrimPrefix(n.Name, "node")}
}

// newWorld starts the nodes, 20 ms apart, but no name server. The secondary is the other program.
func newWorld(t *testing.T, primary string) *world {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	t.Cleanup(cancel)
	w := &world{t: t, ctx: ctx}
	network, err := lan.Open(rand.Uint64(), slog.New(slog.DiscardHandler))
	testkit.NoError(t, err)
	w.primary = w.newServer(network, primary)
	w.secondary = w.newServer(network, map[string]string{knot: bind, bind: knot}[primary])
	w.resolver = w.newServer(network, unbound)
	// The authority does not exist, but the setting gives the cluster a key for TLSA records.
	settings := fmt.Sprintf("[provider]\ndomain = %q\nunchecked_domains = [%[1]q]\n"+
		"[acme]\ndirectory = 'https://127.0.0.1:1/'\n[web]\nplain = ['127.0.0.1:80']\n"+
		"[outbound]\nresolver = '%s:53'\nallow_private = true\n", provider, w.resolver.Addr)
	w.Cluster, err = lab.Launch{
		Bin:        program,
		Dir:        t.TempDir(),
		Nodes:      3,
		MailGroups: 1,
		Network:    network,
		Addresses:  listAddresses,
		Settings:   func(string) string { return settings },
	}.Start(ctx)
	testkit.NoError(t, err)
	t.Cleanup(w.stopAll)
	w.healNetwork()
	return w
}

// newUpdatedWorld returns a world whose updates are on.
func newUpdatedWorld(t *testing.T, primary string) *world {
	w := newWorld(t, primary)
	w.startUpdates()
	w.awaitSlowly("a probe of each node", func() bool {
		out, _, err := w.CLI(w.ctx, w.Nodes[0], "domain", "updates", "status")
		return err == nil && strings.Count(out, "1 of 2") == len(w.Nodes)
	})
	return w
}

// startUpdates starts the name servers with hand-written addresses, and turns the updates on.
func (w *world) startUpdates() {
	var records string
	for _, n := range w.Nodes {
		records += "@ A " + n.Host.Addr.String() + "\n"
	}
	w.startServers(records, "")
	w.enableUpdates(0)
	w.awaitNodes(w.primary, w.Nodes...)
	w.await("the TLSA record", func() bool { return len(w.primary.listValues(tlsaName, wire.TypeTLSA)) == 1 })
}

func (w *world) stopAll() {
	for _, s := range []*server{w.primary, w.secondary, w.resolver} {
		if w.t.Failed() {
			w.t.Logf("--- %s\n%s", s.program, process.LastLines(filepath.Join(s.dir, "log"), 15))
		}
		w.stopServer(s)
	}
	for _, n := range w.Nodes {
		if w.t.Failed() {
			w.t.Logf("--- %s\n%s", n.Name, n.Log(20))
		}
	}
	testkit.NoError(w.t, w.Stop())
}

func (w *world) await(what string, isMet func() bool) {
	w.t.Helper()
	if !testkit.Poll(patience, 200*time.Millisecond, isMet) {
		w.t.Fatalf("waited in vain for %s", what)
	}
}

// awaitSlowly is await for a condition that starts a program.
func (w *world) awaitSlowly(what string, isMet func() bool) {
	w.t.Helper()
	if !testkit.Poll(patience, 2*time.Second, isMet) {
		w.t.Fatalf("waited in vain for %s", what)
	}
}

// runCommand runs a command at the first node, and requires an exit code. It repeats the command
// during an election.
func (w *world) runCommand(code int, args ...string) (r lab.Result) {
	w.t.Helper()
	w.awaitSlowly("a majority", func() bool {
		var err error
		r, err = w.Run(w.ctx, "", append(args, "--config", w.Nodes[0].Config)...)
		testkit.NoError(w.t, err)
		return r.Code != 69
	})
	if r.Code != code {
		w.t.Fatalf("want exit code %d: %+v", code, r)
	}
	return r
}

func (w *world) enableUpdates(code int) lab.Result {
	w.t.Helper()
	key := filepath.Join(w.primary.dir, "altmail.key")
	return w.runCommand(code, "domain", "updates", "enable", w.primary.Addr.String(), "--key-file", key)
}

// showsNodes reports whether a server gives exactly the addresses of some nodes.
func (s *server) showsNodes(nodes ...*lab.Node) bool {
	var want []string
	for _, n := range nodes {
		want = append(want, listAddresses(n)...)
	}
	got := append(s.listValues(mailHost, wire.TypeA), s.listValues(mailHost, wire.TypeAAAA)...)
	slices.Sort(want)
	slices.Sort(got)
	return slices.Equal(got, want)
}

func (w *world) awaitNodes(s *server, nodes ...*lab.Node) {
	w.t.Helper()
	w.await(fmt.Sprintf("%d nodes at %s", len(nodes), s.program), func() bool { return s.showsNodes(nodes...) })
}

func (w *world) awaitCondition(code string, isPresent bool) {
	w.t.Helper()
	w.awaitSlowly(fmt.Sprintf("%s to be %t", code, isPresent), func() bool {
		status, err := w.Status(w.ctx, w.Nodes[0])
		return err == nil && status.HasCondition(code, nil) == isPresent
	})
}

// readSerial returns the serial number of the mail host's zone, which each update raises by one.
func (w *world) readSerial() int {
	soa := w.primary.listValues(mailHost, wire.TypeSOA)
	if len(soa) != 1 {
		w.t.Fatal("the primary gives no SOA record")
	}
	serial, err := strconv.Atoi(strings.Fields(soa[0])[2])
	testkit.NoError(w.t, err)
	return serial
}

func (w *world) expectUpdates(since, want int) {
	w.t.Helper()
	if got := w.readSerial() - since; got != want {
		w.t.Errorf("%d updates, want %d", got, want)
	}
}

func (w *world) findLeader() (leader *lab.Node) {
	w.awaitSlowly("a leader", func() bool {
		var err error
		leader, err = w.Leader(w.ctx, w.Nodes[0], 0)
		return err == nil
	})
	return leader
}

func (w *world) listOthers(n *lab.Node) []*lab.Node {
	return slices.DeleteFunc(slices.Clone(w.Nodes), func(o *lab.Node) bool { return o == n })
}

func (w *world) setLink(a, b *lan.Host, rule lan.Rule) {
	w.Net.Set(a, b, rule)
	w.Net.Set(b, a, rule)
}

// setLinks sets the rules between a node and the other nodes, and between it and the name servers.
func (w *world) setLinks(n *lab.Node, rule lan.Rule) {
	for _, other := range w.listOthers(n) {
		w.setLink(n.Host, other.Host, rule)
	}
	for _, s := range []*server{w.primary, w.secondary, w.resolver} {
		w.setLink(n.Host, s.Host, rule)
	}
}

func (w *world) healNetwork() {
	for _, n := range w.Nodes {
		w.setLinks(n, lan.Rule{Delay: 10 * time.Millisecond})
	}
}

// beginRotation creates DKIM keys and returns the names of their records.
func (w *world) beginRotation() (names []string) {
	var zone struct{ Records []struct{ Name string } }
	testkit.NoError(w.t, json.Unmarshal([]byte(w.runCommand(0, "domain", "dkim", "rotate", provider, "--json").Stdout), &zone))
	for _, r := range zone.Records {
		names = append(names, r.Name)
	}
	if len(names) != 2 {
		w.t.Fatalf("the new keys are %q", names)
	}
	return names
}

// deliverMail waits until each node has accepted a message.
func (w *world) deliverMail() {
	for _, n := range w.Nodes {
		w.awaitSlowly("a delivery at "+n.Name, func() bool {
			err := sendMessage(n.SMTP, w.Account.Address)
			if err != nil {
				w.t.Log(err)
			}
			return err == nil
		})
	}
}

func sendMessage(server, to string) error {
	c, err := smtp.Dial(server)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Mail("a@example.org"); err != nil {
		return err
	}
	if err := c.Rcpt(to); err != nil {
		return err
	}
	data, err := c.Data()
	if err != nil {
		return err
	}
	if _, err := fmt.Fprint(data, "From: a@example.org\r\n\r\nhello\r\n"); err != nil {
		return err
	}
	return data.Close()
}
