//go:build e2e

package outbound

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns/dnstest"
)

const (
	// home is the domain of all accounts.
	home = "altmail.example"
	// patience bounds every wait.
	patience = 3 * time.Minute
)

// sources are the addresses that the nodes send from.
var sources = map[string]string{"node1": "127.0.2.1", "node2": "127.0.2.2", "node3": "127.0.2.3"}

// until waits for a condition.
func until(t *testing.T, what string, cond func() bool) {
	t.Helper()
	if !testkit.Poll(patience, 400*time.Millisecond, cond) {
		t.Fatalf("timed out waiting for %s", what)
	}
}

// run runs a case, and runs it again if it skips. A case skips when an election on a busy
// machine leaves the outcome of a change open.
func run(t *testing.T, name string, test func(*testing.T)) {
	for range 10 {
		skipped := false
		t.Run(name, func(t *testing.T) {
			defer func() { skipped = t.Skipped() }()
			test(t)
		})
		if !skipped {
			return
		}
	}
	t.Errorf("%s was always skipped", name)
}

// contains checks that text contains all parts.
func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing in:\n%s", part, text)
		}
	}
}

// world is the internet around the clusters.
type world struct {
	bin                  string
	ca                   *lab.Certificate
	smtpPort, policyPort string
	retry                string // the setting of the nodes
	// resolvers has a DNS server for each node name, so that a test can give one node a
	// different view.
	resolvers map[string]*dnstest.Server
	serial    atomic.Int32
}

func newWorld(t *testing.T) *world {
	dir := t.TempDir()
	w := &world{retry: `["1s", "2s"]`, resolvers: map[string]*dnstest.Server{}}
	var err error
	w.bin, err = lab.Build(t.Context(), dir)
	testkit.NoError(t, err)
	w.ca, err = lab.NewAuthority(dir)
	testkit.NoError(t, err)
	free, err := ports.Free(2)
	testkit.NoError(t, err)
	w.smtpPort, w.policyPort = portOf(free[0]), portOf(free[1])
	for node := range sources {
		w.resolvers[node] = dnstest.Start(t, "")
		w.resolvers[node].Secure(".", true)
		w.resolvers[node].Secure("example.net", false)
	}
	for node, ip := range sources {
		a := netip.MustParseAddr(ip).As4()
		w.publish("%[1]s.%[2]s A %[3]s\n%[4]d.%[5]d.0.127.in-addr.arpa PTR %[1]s.%[2]s.", node, home, ip, a[3], a[2])
	}
	return w
}

func portOf(addr string) string { return addr[strings.LastIndex(addr, ":")+1:] }

// publish adds zone file text to all resolvers.
func (w *world) publish(format string, args ...any) {
	for _, r := range w.resolvers {
		r.Add(fmt.Sprintf(format, args...))
	}
}

// destination is a domain with one MX host.
type destination struct {
	*MX
	domain, host, ip string
}

// newDomain returns an unused domain and address. It publishes nothing.
func (w *world) newDomain() *destination {
	n := w.serial.Add(1)
	domain := fmt.Sprintf("d%d.example.net", n)
	return &destination{domain: domain, host: "mx." + domain, ip: fmt.Sprintf("127.0.1.%d", n)}
}

func (d *destination) records() string {
	return fmt.Sprintf("%s MX 10 %s.\n%[2]s A %s", d.domain, d.host, d.ip)
}

// serve publishes a destination and starts its MX host. cert may be nil.
func (w *world) serve(t *testing.T, d *destination, cert *lab.Certificate, script Script) *destination {
	var c *tls.Certificate
	if cert != nil {
		c = &cert.Certificate
	}
	d.MX = StartMX(t, net.JoinHostPort(d.ip, w.smtpPort), c, script)
	w.publish("%s", d.records())
	return d
}

// destination starts a new destination without TLS.
func (w *world) destination(t *testing.T, script Script) *destination {
	return w.serve(t, w.newDomain(), nil, script)
}

// arrived waits for n messages and fails if there are more.
func (d *destination) arrived(t *testing.T, n int) []Mail {
	t.Helper()
	until(t, fmt.Sprintf("%d messages at %s", n, d.domain), func() bool { return len(d.Accepted()) >= n })
	got := d.Accepted()
	if len(got) != n {
		t.Fatalf("%s has %d messages, want %d", d.domain, len(got), n)
	}
	return got
}

func issue(t *testing.T, ca *lab.Certificate, names ...string) *lab.Certificate {
	t.Helper()
	cert, err := ca.Issue(names[0], names[1:]...)
	testkit.NoError(t, err)
	return cert
}

// provider is a cluster in a world.
type provider struct {
	*world
	*lab.Cluster
}

// start starts a cluster. outbound continues the table [outbound] of every node.
func (w *world) start(t *testing.T, nodes int, outbound string) *provider {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cert := issue(t, w.ca, "localhost", "127.0.0.1")
	c, err := lab.Launch{
		Bin: w.bin, Dir: tempDir(t), Nodes: nodes, Plain: true, CertFile: cert.CertFile, KeyFile: cert.KeyFile,
		Settings: func(node string) string {
			return fmt.Sprintf(`[inbound]
unknown_recipients = 0
trusted = ["127.0.0.0/8"]
[outbound]
resolver = %q
ca_file = %q
source_ipv4 = %q
allow_private = true
port = %s
policy_port = %s
retry = %s
%s
`, w.resolvers[node].Addr, w.ca.CertFile, sources[node], w.smtpPort, w.policyPort, w.retry, outbound)
		},
	}.Start(ctx)
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			for _, n := range c.Nodes {
				t.Logf("--- %s\n%s", n.Name, n.Log(60))
			}
		}
		testkit.NoError(t, c.Stop())
	})
	return &provider{w, c}
}

// tempDir returns a directory with a path that is short enough for sockets, and that the
// users of other servers may enter.
func tempDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "out")
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, os.RemoveAll(dir)) })
	testkit.NoError(t, os.Chmod(dir, 0o755))
	return dir
}

func writeFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "file")
	testkit.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// cli runs a command on the last node, which is not the node that accepts the mail. It
// repeats a list during an election.
func (p *provider) cli(t *testing.T, args ...string) (out string) {
	t.Helper()
	until(t, strings.Join(args, " "), func() bool {
		text, code, err := p.CLI(t.Context(), p.Nodes[len(p.Nodes)-1], args...)
		if code == 69 || code == 75 {
			if args[1] != "list" {
				t.Skip(err)
			}
			return false
		}
		testkit.NoError(t, err)
		out = text
		return true
	})
	return out
}

// entry is an element of queue list --json.
type entry struct {
	ID, State  string
	HoldReason string `json:"hold_reason"`
	Tries      int
	Recipients []struct{ Address, Status, Reply string }
}

// queue lists the entries of the user, including the finished ones.
func (u *user) queue() []entry {
	u.t.Helper()
	var list struct{ Entries []entry }
	testkit.NoError(u.t, json.Unmarshal([]byte(u.p.cli(u.t, "queue", "list", "--account", u.Address, "--done", "--json")), &list))
	return list.Entries
}
