//go:build e2e

package clients

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/e2e/outbound"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
)

var thunderbirdMessages = flag.Int("thunderbird", 600, "messages that Thunderbird syncs")

// TestMain lets all clients work beside each other: they spend their time
// waiting for one another, see fall.
func TestMain(m *testing.M) {
	flag.Parse()
	if err := flag.Set("test.parallel", "32"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	os.Exit(m.Run())
}

// client is a story that a client plays.
type client struct {
	name     string
	needs    []string // programs
	messages int
	play     func(*seat)
}

// clients are all stories.
func clients() []client {
	return []client{
		{"imaplib", []string{"python3"}, 40, imaplib},
		{"curl", []string{"curl"}, 40, curl},
		{"mbsync", []string{"mbsync"}, 120, mbsync},
		{"offlineimap", []string{"offlineimap"}, 40, offlineimap},
		{"fetchmail", []string{"fetchmail"}, 40, fetchmail},
		{"getmail", []string{"getmail"}, 40, getmail},
		{"imapfilter", []string{"imapfilter"}, 40, imapfilter},
		{"imapflow", []string{"node", "npm"}, 40, imapflow},
		{"mutt", []string{"mutt", "tmux"}, 60, muttLike("mutt")},
		{"neomutt", []string{"neomutt", "tmux"}, 60, muttLike("neomutt")},
		{"aerc", []string{"aerc", "tmux"}, 40, aerc},
		{"alpine", []string{"alpine", "tmux"}, 40, alpine},
		{"thunderbird", []string{"thunderbird"}, *thunderbirdMessages, thunderbird},
	}
}

// TestClients kills a node while every client is using it. Each client must continue
// on another node and end up with the delivered mail.
func TestClients(t *testing.T) {
	all := clients()
	names := make([]string, len(all))
	for i, cl := range all {
		names[i] = cl.name
	}
	h := open(t, names)
	// The subtests are all counted before the first of them goes on.
	t.Run("with a node killed", func(t *testing.T) {
		for _, cl := range all {
			t.Run(cl.name, func(t *testing.T) {
				s := h.seat(t, cl)
				t.Parallel()
				s.begin()
				cl.play(s)
			})
		}
	})
	h.settle(t)
}

// house is a cluster with what its clients need to trust it.
type house struct {
	*lab.Cluster
	ca       string // PEM of the authority the nodes' certificate is from
	accounts map[string]lab.Account
	fall     *fall

	smarthost *outbound.MX // receives all mail for the outside
}

// open starts three nodes with an account forevery name.
func open(t *testing.T, names []string) *house {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	dir := t.TempDir()
	bin, err := lab.Build(ctx, dir)
	testkit.NoError(t, err)
	// As in a real cluster, all nodes share one certificate, and clients check it.
	ca, err := lab.NewAuthority(dir)
	testkit.NoError(t, err)
	cert, err := ca.Issue("localhost", "127.0.0.1")
	testkit.NoError(t, err)
	smarthost := outbound.StartMX(t, "127.0.0.1:0", nil, nil)
	further := map[string][]string{}
	c, err := lab.Launch{
		Bin: bin, Dir: dir, Nodes: 3, Plain: true, CertFile: cert.CertFile, KeyFile: cert.KeyFile,
		Settings: func(node string) string {
			free, err := ports.Free(3)
			testkit.NoError(t, err)
			further[node] = free
			return fmt.Sprintf("[outbound]\nsmarthost = %q\nsmarthost_tls = 'none'\nretry = ['1s']\n", smarthost.Addr) +
				fmt.Sprintf("[pop3]\nlisten = [%q]\n[pop3s]\nlisten = [%q]\n", free[0], free[1]) +
				fmt.Sprintf("[managesieve]\nlisten = [%q]\n", free[2])
		},
	}.Start(ctx)
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			for _, n := range c.Nodes {
				t.Logf("--- %s\n%s", n.Name, n.Log(40))
			}
		}
		if err := c.Stop(); err != nil {
			t.Error(err)
		}
	})
	for _, n := range c.Nodes {
		n.POP3, n.POP3S = further[n.Name][0], further[n.Name][1]
		n.ManageSieve = further[n.Name][2]
	}
	h := &house{Cluster: c, ca: ca.CertFile, smarthost: smarthost, accounts: map[string]lab.Account{}}
	var raw [8]byte
	if _, err := rand.Read(raw[:]); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		a := lab.Account{Address: strings.ToLower(name) + "@altmail.example", Password: hex.EncodeToString(raw[:])}
		testkit.NoError(t, c.AddAccount(ctx, c.Nodes[0], a))
		h.accounts[name] = a
	}
	h.fall = newFall(h)
	return h
}

// settle brings the last killed node back and checks that all replicas and all nodes
// agree on everything the clients did.
func (h *house) settle(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	testkit.NoError(t, h.fall.restore(ctx))
	if err := h.Compare(ctx, h.Nodes[0]); err != nil {
		t.Error(err)
	}
	if err := h.Check(ctx); err != nil {
		t.Error(err)
	}
	t.Logf("killed: %s", strings.Join(h.fall.killed, ", "))
}

// need fails the test when a program is not installed: a missing client is no
// reason to skip.
func need(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			t.Fatalf("%s is not installed: %v", name, err)
		}
	}
}
