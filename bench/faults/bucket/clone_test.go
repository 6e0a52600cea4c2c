//go:build e2e

package bucket

import (
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/cluster/testkit"
)

// relay forwards the connections of l until the test ends, and returns its address.
func (c *cluster) relay(l net.Listener, dial func() (net.Conn, error)) string {
	c.t.Cleanup(func() { l.Close() })
	forward := func(to, from net.Conn) {
		io.Copy(to, from) // the peers see an error as the end of their connection
		to.Close()
	}
	go func() {
		for in, err := l.Accept(); err == nil; in, err = l.Accept() {
			if out, err := dial(); err != nil {
				in.Close()
			} else {
				go forward(in, out)
				go forward(out, in)
			}
		}
	}()
	return l.Addr().String()
}

// copyCluster copies stopped nodes into a network namespace, where they have the same addresses
// and reach only the store.
func (c *cluster) copyCluster() *cluster {
	network, err := lan.Open(rand.Uint64(), slog.New(slog.DiscardHandler))
	testkit.NoError(c.t, err)
	clone := *c
	clone.Cluster = &lab.Cluster{Bin: c.Bin, Dir: c.t.TempDir(), Net: network}
	clone.mail = &ledger{account: c.Account, fates: maps.Clone(c.mail.fates), sums: maps.Clone(c.mail.sums)}
	c.t.Cleanup(clone.stopNodes)
	host, err := network.AddHost("clone")
	testkit.NoError(c.t, err)
	endpoint := c.store.Endpoint
	l, err := host.Listen(endpoint)
	testkit.NoError(c.t, err)
	c.relay(l, func() (net.Conn, error) { return net.Dial("tcp", endpoint) })
	expose := func(addr string) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		testkit.NoError(c.t, err)
		return c.relay(l, func() (net.Conn, error) { return host.Dial(addr, patience) })
	}
	for _, n := range c.Nodes {
		dir := filepath.Join(clone.Dir, n.Name)
		twin := &lab.Node{Name: n.Name, Config: filepath.Join(dir, filepath.Base(n.Config)), Host: host, SMTP: expose(n.SMTP), IMAP: expose(n.IMAP)}
		testkit.NoError(c.t, os.Mkdir(dir, 0o700))
		testkit.NoError(c.t, exec.Command("cp", "-a", n.DataDir, filepath.Join(filepath.Dir(n.Config), "unlock.key"), dir).Run())
		config, err := os.ReadFile(n.Config)
		testkit.NoError(c.t, err)
		testkit.NoError(c.t, os.WriteFile(twin.Config, []byte(strings.ReplaceAll(string(config), c.Dir, clone.Dir)), 0o600))
		clone.Nodes = append(clone.Nodes, twin)
	}
	return &clone
}

// TestClone runs a copy of the cluster on the same objects. Each takes the objects of the mail that
// it expunged for garbage, and the other still needs them. So only one history may own a
// prefix (O6).
func TestClone(t *testing.T) {
	c := startCluster(t, lab.Launch{})
	c.deliverMail(c.mail, 12)
	objects, names := c.awaitObjects(), c.mail.listStored()
	c.killAll()
	clone := c.copyCluster()
	for _, n := range c.Nodes {
		testkit.NoError(t, c.StartNode(c.ctx, n))
	}
	clone.serve(clone.Nodes...)
	for i, each := range []*cluster{c, clone} {
		each.deliverMail(each.mail, 3)
		each.expungeMail(names[4*i : 4*i+4]...)
	}
	// A cluster that is alone deletes its garbage within erase_within, which is twelve of its marks.
	// These two may take turns, so the test waits that long for each.
	c.awaitMarks(12)
	clone.awaitMarks(12)
	remaining := c.mustListBodies()
	if gone := slices.DeleteFunc(objects, func(key string) bool { return slices.Contains(remaining, key) }); len(gone) > 0 {
		t.Fatalf("%d objects were deleted while both clusters ran", len(gone))
	}
	for _, each := range []*cluster{c, clone} {
		each.awaitWarning("bucket_foreign")
		each.await("all mail", func() error { return each.mail.verify(t, each.Nodes[0]) })
	}

	// A claim while the copy runs does not last.
	c.run("bucket", "claim")
	c.awaitStatus("the need for another claim", func(s lab.BucketStatus) bool { return s.NeedsClaim })
	clone.await("all mail", func() error { return clone.mail.verify(t, clone.Nodes[1]) })

	clone.killAll()
	c.run("bucket", "claim")
	c.verifyAll(c.mail)
}
