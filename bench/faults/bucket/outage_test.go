//go:build e2e

package bucket

import (
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

// maildir is a directory that mbsync keeps equal to the INBOX, in both directions.
type maildir struct {
	*cluster
	dir string
}

const mbsyncConfig = `IMAPStore far
Host %s
Port %s
User %s
Pass %s
SSLType IMAPS
CertificateFile %[5]s/node.pem
Timeout 180

MaildirStore near
Inbox %[5]s/INBOX

Channel all
Far :far:
Near :near:
Sync All
Create Both
Expunge Both
SyncState *
`

func (c *cluster) newMaildir(n *lab.Node) *maildir {
	m := &maildir{c, c.t.TempDir()}
	conn, err := tls.Dial("tcp", n.IMAPS, &tls.Config{InsecureSkipVerify: true}) // to learn the certificate
	testkit.NoError(c.t, err)
	defer conn.Close()
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: conn.ConnectionState().PeerCertificates[0].Raw})
	host, port, err := net.SplitHostPort(n.IMAPS)
	config := fmt.Appendf(nil, mbsyncConfig, host, port, c.Account.Address, c.Account.Password, m.dir)
	testkit.NoError(c.t, errors.Join(err, os.WriteFile(m.dir+"/node.pem", certificate, 0o600), os.WriteFile(m.dir+"/config", config, 0o600)))
	return m
}

func (m *maildir) synchronize() error {
	out, err := exec.CommandContext(m.ctx, "mbsync", "-c", m.dir+"/config", "-a").CombinedOutput()
	if err != nil {
		return fmt.Errorf("mbsync: %w: %.500s", err, out)
	}
	return nil
}

var trackingHeader = regexp.MustCompile("X-TUID: .*\n")

// listMail returns the sorted subjects of the messages, which must be intact.
func (m *maildir) listMail() (names []string) {
	files, err := filepath.Glob(m.dir + "/INBOX/[cn][ue][rw]/*")
	testkit.NoError(m.t, err)
	for _, file := range files {
		raw, err := os.ReadFile(file)
		testkit.NoError(m.t, err)
		name, bad := client.Judge([]byte(strings.ReplaceAll(trackingHeader.ReplaceAllString(string(raw), ""), "\n", "\r\n")), true)
		if names = append(names, name); bad != "" {
			m.t.Errorf("%s: %s", file, bad)
		}
	}
	slices.Sort(names)
	return names
}

// awaitEmptySegments waits until no node has a body in its files. The status no longer counts a
// body once it is freed, but a node that restarts before the erasure finds it again and serves it.
func (c *cluster) awaitEmptySegments() {
	c.t.Helper()
	const maxSize = 1000 // more than a segment's header, and less than any body of the ledger
	for _, n := range c.Nodes {
		c.await("empty segments at "+n.Name, func() error {
			return filepath.Walk(filepath.Join(n.DataDir, "bodies"), func(path string, file os.FileInfo, err error) error {
				if err != nil || filepath.Ext(path) != ".seg" {
					return err
				}
				return expect(file.Size() <= maxSize, "%s has %d bytes", path, file.Size())
			})
		})
	}
}

// TestOutage takes the store away. Only commands that need an offloaded body fail (O1), and they
// say that the failure is temporary.
func TestOutage(t *testing.T) {
	c := startCluster(t, lab.Launch{})
	c.deliverMail(c.mail, 24)
	old := c.mail.listStored()
	full := c.newMaildir(c.Nodes[0])
	c.await("the first synchronization", full.synchronize)
	c.awaitOffloaded()
	c.awaitEmptySegments()
	c.run("bucket", "set", "--after", "1d")

	for _, outage := range []struct {
		name  string
		begin func() error
		end   func() error
	}{
		{"paused", c.store.Pause, c.store.Resume},
		{"killed", c.store.Stop, func() error { return c.store.Restart(c.ctx) }},
	} {
		// The restart empties the caches. One node also loses its search index.
		killed := c.killAll()
		testkit.NoError(t, os.RemoveAll(filepath.Join(c.Nodes[2].DataDir, "search")))
		testkit.NoError(t, outage.begin())
		c.serve(killed...)
		c.deliverMail(c.mail, 2)
		names := c.mail.listStored()
		for _, n := range c.Nodes {
			c.await("the commands at "+n.Name+" with the store "+outage.name, func() error {
				return c.mail.useInbox(n, patience, func(conn *client.IMAP) error { return c.tryCommands(conn, old, names) })
			})
		}

		fresh := c.newMaildir(c.Nodes[1])
		for range 2 {
			if fresh.synchronize() == nil {
				t.Error("mbsync reports success without the offloaded mail")
			}
			c.await("the synchronization of the full Maildir", full.synchronize)
		}
		if got := full.listMail(); !slices.Equal(got, names) {
			t.Errorf("with the store %s, the full Maildir has %q", outage.name, got)
		}
		c.awaitWarning("bucket_unreachable")

		testkit.NoError(t, outage.end())
		for _, n := range c.Nodes {
			c.await("all mail at "+n.Name, func() error { return c.mail.verify(t, n) })
		}
		for _, m := range []*maildir{fresh, full} {
			c.await("a synchronization", m.synchronize)
			if got := m.listMail(); !slices.Equal(got, names) {
				t.Errorf("after the store was %s, a Maildir has %q", outage.name, got)
			}
		}
	}
	c.awaitHealthy()
	c.verifyMail(c.mail)
}

// tryCommands checks a session while the messages in old are unavailable.
func (c *cluster) tryCommands(conn *client.IMAP, old, all []string) error {
	t, begun := c.t, time.Now()
	got, err := c.mail.fetch(t, conn, "1:*")
	t.Logf("FETCH of all mail after %.1f s: %v", time.Since(begun).Seconds(), err)
	if !isUnavailable(err) || slices.ContainsFunc(old, func(name string) bool { return got[name] > 0 }) {
		t.Errorf("FETCH sends %q and ends with %v", slices.Sorted(maps.Keys(got)), err)
	}
	last := old[len(old)-1]
	word := string(client.Octets(last, 10_000)[5000:5200])
	word = slices.MaxFunc(strings.FieldsFunc(word, func(r rune) bool { return r < '0' }), func(a, b string) int { return len(a) - len(b) })
	for criteria, want := range map[string]int{
		"BODY " + word: 1, "TEXT " + word: 1, "NOT BODY " + word: len(all) - 1, "OR BODY " + word + " SUBJECT " + old[0]: 2,
		"TEXT moose": len(all), `BODY ""`: len(all), `HEADER X-Size "0"`: len(all), "FROM writer": len(all),
	} {
		begun = time.Now()
		uids, err := conn.Search(criteria)
		if err != nil {
			t.Logf("SEARCH %.12s after %.1f s: %v", criteria, time.Since(begun).Seconds(), err)
		}
		if err == nil && len(uids) != want || err != nil && !isUnavailable(err) {
			t.Errorf("SEARCH %s finds %d of %d messages: %v", criteria, len(uids), want, err)
		}
	}
	err = c.mail.verifyList(t, conn)
	_, storeErr := conn.Do(`STORE 1:* +FLAGS (\Flagged)`)
	return errors.Join(err, storeErr, c.mail.read(t, conn, all[len(all)-1]))
}
