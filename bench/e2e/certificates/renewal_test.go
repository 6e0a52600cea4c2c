//go:build e2e

package certificates

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/domain/acme/acmetest"
)

const mailHost = "mail.altmail.example"

// findAddress returns the address of a node's web listeners.
func findAddress(name string) string { return "127.0.0.1" + strings.TrimPrefix(name, "node") }

// TestRenewal renews certificates under faults, while a client that verifies them keeps connecting.
func TestRenewal(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	free, err := ports.Free(2)
	testkit.NoError(t, err)
	plain, secure := int(netip.MustParseAddrPort(free[0]).Port()), int(netip.MustParseAddrPort(free[1]).Port())
	zone := dnstest.Start(t, "")
	ca := acmetest.Start(t, zone.Addr, plain, secure)
	dir := t.TempDir()
	bin, err := lab.Build(ctx, dir)
	testkit.NoError(t, err)
	c, err := lab.Launch{Bin: bin, Dir: dir, Nodes: 3, Plain: true, MailGroups: 1, Settings: func(node string) string {
		// The zone has only addresses, so the check of DNS would soon warn about it.
		return fmt.Sprintf("[provider]\ndomain = 'altmail.example'\nunchecked_domains = ['altmail.example']\n"+
			"[acme]\ndirectory = %q\n[outbound]\nresolver = %q\nca_file = %q\nloopback_only = true\n"+
			"[web]\nplain = ['%[4]s:%[5]d']\nlisten = ['%[4]s:%[6]d']\n", ca.Directory, zone.Addr, ca.RootFile, findAddress(node), plain, secure)
	}}.Start(ctx)
	testkit.NoError(t, err)
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			if t.Failed() {
				t.Logf("--- %s\n%s", n.Name, n.Log(40))
			}
		}
		testkit.NoError(t, c.Stop())
	})
	await := func(what string, cond func() bool) {
		t.Helper()
		if err := c.Wait(ctx, func() (bool, error) { return cond(), nil }); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	awaitOutput := func(n *lab.Node, want string, args ...string) {
		t.Helper()
		await(want, func() bool { out, _, _ := c.CLI(ctx, n, args...); return strings.Contains(out, want) })
	}
	// The authority connects only to the first address of a name.
	publish := func(first *lab.Node) {
		text := fmt.Sprintf("%s A %s\nmta-sts.altmail.example CNAME %[1]s\nautoconfig.altmail.example CNAME %[1]s\n", mailHost, findAddress(first.Name))
		for _, n := range c.Nodes {
			if text += fmt.Sprintf("%s.altmail.example A %s\n", n.Name, findAddress(n.Name)); n != first {
				text += fmt.Sprintf("%s A %s\n", mailHost, findAddress(n.Name))
			}
		}
		zone.Set(text)
	}
	connect := func(n *lab.Node, name string) (*x509.Certificate, error) {
		conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 30 * time.Second}, "tcp", n.IMAPS, &tls.Config{ServerName: name, RootCAs: ca.Roots})
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		_, err = conn.Read(make([]byte, 1))
		return conn.ConnectionState().PeerCertificates[0], err
	}
	// renew asks for a new certificate and returns a function that waits until all living nodes serve it.
	renew := func(at *lab.Node, name string) func() {
		old, err := connect(at, name)
		testkit.NoError(t, err)
		awaitOutput(at, "ordering "+name, "certificate", "renew", name)
		return func() {
			t.Helper()
			for _, n := range c.Nodes {
				await("a new certificate for "+name, func() bool {
					leaf, err := connect(n, name)
					return !n.Up() || err == nil && !leaf.Equal(old) && slices.Equal(leaf.RawSubjectPublicKeyInfo, old.RawSubjectPublicKeyInfo)
				})
			}
		}
	}
	findRoles := func() (leader *lab.Node, followers []*lab.Node) {
		await("a leader", func() bool { leader, err = c.Leader(ctx, c.Nodes[0], 0); return err == nil })
		return leader, slices.DeleteFunc(slices.Clone(c.Nodes), func(n *lab.Node) bool { return n == leader })
	}

	leader, followers := findRoles()
	awaitOutput(leader, mailHost+" has no certificate yet", "cluster", "status")
	publish(followers[0])
	for _, n := range c.Nodes {
		await("a status without warnings", func() bool { _, code, err := c.CLI(ctx, n, "cluster", "status"); return code == 0 && err == nil })
		conn, err := tls.Dial("tcp", n.IMAPS, &tls.Config{InsecureSkipVerify: true}) // sends no SNI
		testkit.NoError(t, err)
		testkit.NoError(t, conn.ConnectionState().PeerCertificates[0].VerifyHostname(mailHost))
		conn.Close()
	}

	var victim atomic.Pointer[lab.Node]
	var served atomic.Int64
	var client sync.WaitGroup
	watching, stop := context.WithCancel(ctx)
	defer func() { stop(); client.Wait() }()
	client.Go(func() {
		_ = c.Wait(watching, func() (bool, error) { // ends with the test
			for _, n := range c.Nodes {
				spared := victim.Load() != n
				if _, err := connect(n, mailHost); err == nil {
					served.Add(1)
				} else if spared && victim.Load() != n {
					t.Errorf("%s stopped serving: %v", n.Name, err)
				}
			}
			return false, nil
		})
	})

	t.Log("a node is down, and the authority meets its address first")
	leader, followers = findRoles()
	dead := followers[0]
	publish(dead)
	victim.Store(dead)
	testkit.NoError(t, dead.Kill())
	done := renew(leader, mailHost)
	awaitOutput(leader, "connection refused", "certificate", "list")
	publish(followers[1])
	done()
	awaitOutput(leader, "ordering", "certificate", "renew", dead.Name+".altmail.example")
	renew(leader, followers[1].Name+".altmail.example")()
	testkit.NoError(t, c.Serve(ctx, dead))
	testkit.NoError(t, c.WaitHealthy(ctx, leader, 3))
	victim.Store(nil)
	awaitOutput(leader, "ordering", "certificate", "renew", dead.Name+".altmail.example")
	hasNoOrders := func() bool {
		out, _, err := c.CLI(ctx, leader, "certificate", "list")
		return err == nil && !strings.Contains(out, "renewing")
	}
	await("the order of the node that is back", hasNoOrders)

	t.Log("the authority refuses for a while")
	ca.Refuse("1")
	done = renew(leader, mailHost)
	awaitOutput(followers[1], "come back later", "certificate", "list")
	requests := ca.Count("/")
	await("another attempt", func() bool { return ca.Count("/") > requests })
	ca.Intercept(nil)
	done()
	// The name of the node that is back was requested twice, so the authority may have refused its
	// second order too. The next part counts orders, and must not see that one.
	await("the end of all refused orders", hasNoOrders)

	t.Log("the leader is killed in the middle of an order")
	leader, followers = findRoles()
	publish(followers[0])
	victim.Store(leader)
	var once sync.Once
	ca.Intercept(func(_ http.ResponseWriter, r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, acmetest.Challenge) {
			once.Do(func() {
				if err := leader.Kill(); err != nil {
					t.Error(err)
				}
			})
		}
		return false
	})
	orders := ca.Count(acmetest.NewOrder)
	renew(followers[0], mailHost)()
	if n := ca.Count(acmetest.NewOrder) - orders; n != 1 || leader.Up() || served.Load() == 0 {
		t.Errorf("%d orders, want the first one finished; leader up: %v; %d connections", n, leader.Up(), served.Load())
	}

	t.Log("the killed node turns out to be stolen")
	old, err := connect(followers[0], mailHost)
	testkit.NoError(t, err)
	_, _, err = c.CLI(ctx, followers[0], "cluster", "evict", leader.Name, "--stolen", "--accept-risk", "lose-quorum")
	testkit.NoError(t, err)
	await("the revocation", func() bool { return ca.DB.GetRevokedCertificateByDER(old.Raw) != nil })
	if leaf, err := connect(followers[1], mailHost); err != nil || slices.Equal(leaf.RawSubjectPublicKeyInfo, old.RawSubjectPublicKeyInfo) {
		t.Errorf("the stolen key is still served: %v", err)
	}
}
