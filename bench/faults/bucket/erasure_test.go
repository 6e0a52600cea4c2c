//go:build e2e

package bucket

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

func (c *cluster) addAccount(name string) *ledger {
	c.t.Helper()
	a := lab.Account{Address: name + "@altmail.example", Password: "a moose in the garden"}
	testkit.NoError(c.t, c.AddAccount(c.ctx, c.listServing()[0], a))
	return newLedger(a)
}

func (c *cluster) scanFiles(path string, atLeast int64, needles ...faults.Needle) {
	c.t.Helper()
	found, read, err := faults.Scan(path, needles)
	testkit.NoError(c.t, err)
	if len(found) > 0 || read < atLeast {
		c.t.Errorf("%d bytes in %s hold %q", read, path, found)
	}
}

// TestNoiseAndErasure checks that the bucket sees only sealed data (O9), and that deleted mail
// leaves it (O10).
func TestNoiseAndErasure(t *testing.T) {
	c := startCluster(t, lab.Launch{})
	closed := c.addAccount("quixoticzephyr")
	c.deliverMail(c.mail, 8)
	kept := c.awaitObjects()

	// Compression stores random bytes as they are. The short message stays in Garage's metadata.
	noise := make([]byte, 8000)
	for i := range noise {
		noise[i] = byte(14 + rand.N(242))
	}
	const subject = "unmistakablesubject"
	for _, text := range [][]byte{noise, noise[:900]} {
		for _, to := range []lab.Account{c.Account, closed.account} {
			raw := fmt.Appendf(nil, "From: writer@example.org\r\nSubject: %s\r\n\r\n%s\r\n", subject, text)
			testkit.NoError(t, client.Deliver(c.Nodes[0].SMTP, false, "writer@example.org", []string{to.Address}, raw, patience)[0].Err)
		}
	}
	c.awaitStatus("the new bodies to leave", func(s lab.BucketStatus) bool { return s.Local == 0 && s.Offloaded == len(kept)+4 })
	needles := []faults.Needle{
		{What: "subject", Bytes: []byte(subject)}, {What: "body", Bytes: noise[400:440]},
		{What: "account", Bytes: []byte("quixoticzephyr")}, {What: "domain", Bytes: []byte("altmail.example")},
	}
	keys, objects := c.awaitObjects(), t.TempDir()
	marks, err := c.store.ListMarks(c.ctx)
	testkit.NoError(t, err)
	for _, key := range append(keys, slices.Max(marks)) {
		testkit.NoError(t, os.WriteFile(filepath.Join(objects, strings.ReplaceAll(key, "/", "_")), c.readObject(key), 0o600))
	}
	c.scanFiles(objects, 300_000, needles...)
	if !*useCeph { // its disk is too large to search
		c.scanFiles(c.store.dir, 300_000, needles...)
	}
	secret := faults.Needle{What: "the bucket's secret key", Bytes: []byte(c.store.SecretKey)}
	for _, n := range c.Nodes {
		c.scanFiles(n.DataDir, 50_000, append(needles, secret)...)
		if strings.Contains(n.Log(1<<20), c.store.SecretKey) {
			t.Errorf("the log of %s has the secret key", n.Name)
		}
	}
	for _, command := range []string{"bucket status --json", "cluster status --json", "audit list", "stats"} {
		out, _, err := c.CLI(c.ctx, c.Nodes[0], strings.Fields(command)...)
		if testkit.NoError(t, err); strings.Contains(out, c.store.SecretKey) {
			t.Errorf("altmail %s prints the secret key", command)
		}
	}

	c.run("account", "close", "--now", "--yes", closed.account.Address)
	testkit.NoError(t, c.mail.useInbox(c.Nodes[1], patience, func(conn *client.IMAP) error {
		_, err := conn.DoAll(`STORE 9:10 +FLAGS (\Deleted)`, "EXPUNGE")
		return err
	}))
	c.await("the objects of deleted mail to leave", func() error {
		keys, err := c.store.ListBodies(c.ctx, "")
		return expect(slices.Equal(keys, kept), "%d objects, want %d: %v", len(keys), len(kept), err)
	})
	for _, n := range c.Nodes {
		c.await("check --erased at "+n.Name, func() error {
			out, err := c.Pipe(c.ctx, n, "", "check", "--erased")
			return expect(err == nil && strings.Contains(out, "\nbucket "), "%v\n%s", err, out)
		})
	}
	c.verifyAll(c.mail)
}
