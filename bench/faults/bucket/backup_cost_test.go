//go:build e2e

package bucket

import (
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/delay"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/cluster/testkit"
)

var backupOther = flag.String("backup.other", "", "compare the costs of backups with those of this program, such as the previous release")

// startWithLocalMail starts a cluster whose INBOX has generated messages, none of them offloaded.
func startWithLocalMail(t *testing.T, s *store, messages int) *cluster {
	c := startClusterOn(t, s, lab.Launch{Bin: *backupOther, EraseWithin: 168 * time.Hour})
	c.run("bucket", "set", "--after", "1d")
	source := corpus.New(corpus.Mixed, 1)
	for i := 0; i < messages; {
		c.await("the mail to be appended", func() error {
			return c.mail.useInbox(c.Nodes[0], patience, func(conn *client.IMAP) error {
				for end := min(i+200, messages); i < end; i++ {
					if _, _, err := conn.Append("INBOX", nil, source.Message(i)); err != nil {
						return err
					}
				}
				return nil
			})
		})
	}
	return c
}

// expungeEvery expunges every n-th UID up to last.
func (c *cluster) expungeEvery(n, last uint32) {
	var uids []uint32
	for uid := n; uid <= last; uid += n {
		uids = append(uids, uid)
	}
	set := client.FormatSet(uids)
	c.await("the mail to be expunged", func() error {
		return c.mail.useInbox(c.Nodes[0], patience, func(conn *client.IMAP) error {
			if _, err := conn.Do("UID STORE " + set + ` +FLAGS.SILENT (\Deleted)`); err != nil {
				return err
			}
			return conn.Expunge(set)
		})
	})
}

func (c *cluster) countStoredBytes() (size int64) {
	for o := range c.store.Client.ListObjectsIter(c.ctx, s3.Bucket, minio.ListObjectsOptions{Recursive: true}) {
		testkit.NoError(c.t, o.Err)
		size += o.Size
	}
	return size
}

// TestPruneFreesFullBucket: one prune shrinks a repository whose quota leaves room for one pack.
func TestPruneFreesFullBucket(t *testing.T) {
	const messages = 1000
	t.Parallel()
	ceph, s := startCeph(t)
	c := startWithLocalMail(t, s, messages)
	pull := func() error { return c.runBackup("pull", "--credential", c.credential) }
	c.await("the first backup", pull)
	c.expungeEvery(3, messages)
	c.await("the second backup", pull)
	before := c.countStoredBytes()
	testkit.NoError(t, ceph.SetQuota(c.ctx, s3.Bucket, before+17<<20))
	testkit.NoError(t, c.runBackup("prune", "--keep-daily", "1"))
	after := c.countStoredBytes()
	t.Logf("from %d to %d bytes", before, after)
	testkit.NoError(t, expect(after < before*9/10, "the prune freed too little"))
	testkit.NoError(t, c.runBackup("drill", "--identity", c.identity))
}

// meter is an endpoint of the store that is 30 ms away, and counts what it is sent.
type meter struct {
	*s3.Access
	requests, bytes atomic.Int64
}

func (c *cluster) startMeter() *meter {
	m := &meter{Access: new(*c.store.Access)}
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: c.store.Endpoint})
	proxy.Transport = &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		m.requests.Add(1)
		m.bytes.Add(r.ContentLength)
		proxy.ServeHTTP(w, r)
	}))
	c.t.Cleanup(server.Close)
	relay, err := delay.Listen("127.0.0.1:0", server.Listener.Addr().String(), delay.Fixed(30*time.Millisecond))
	testkit.NoError(c.t, err)
	c.t.Cleanup(func() { testkit.NoError(c.t, relay.Close()) })
	m.Endpoint = relay.Addr
	return m
}

// TestBackupCosts prints what two programs need for the same work, each in a repository of its own.
// Then each continues in the repository of the other.
func TestBackupCosts(t *testing.T) {
	if *backupOther == "" {
		t.Skip("it needs -backup.other; see bench/RESULTS.md")
	}
	const messages = 2000
	c := startWithLocalMail(t, startStore(t), messages)
	m := c.startMeter()
	programs := []string{*backupOther, *program}
	measure := func(name string, args ...string) {
		for i, bin := range programs {
			cmd := exec.CommandContext(c.ctx, bin, append([]string{"backup"}, args...)...)
			cmd.Args = append(cmd.Args, "--repo", m.Address(fmt.Sprint("backup", i)), "--repo-keys", m.KeyFile)
			cmd.Dir = t.TempDir()
			began := time.Now()
			out, err := cmd.CombinedOutput()
			testkit.NoError(t, expect(err == nil, "%q: %v: %s", cmd.Args, err, out))
			t.Logf("measured %s, %s: %.1f s, %.1f CPU s, %d requests, %.2f MB written", name, filepath.Base(bin),
				time.Since(began).Seconds(), (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds(),
				m.requests.Swap(0), float64(m.bytes.Swap(0))/1e6)
		}
	}
	deleteAndPrune := func(every uint32) {
		c.expungeEvery(every, messages)
		measure("pull", "pull", "--credential", c.credential)
		measure(fmt.Sprint("prune after deleting 1 in ", every), "prune", "--keep-daily", "1")
		measure("the next prune", "prune", "--keep-daily", "1")
	}
	measure("first pull", "pull", "--credential", c.credential)
	restore := []string{"restore", "--identity", c.identity, "--account", c.Account.Address}
	measure("restore to a file", append(restore, "--out", "mail")...)
	measure("drill", "drill", "--identity", c.identity)
	deleteAndPrune(200)
	deleteAndPrune(5)

	programs[0], programs[1] = programs[1], programs[0]
	deleteAndPrune(199)
	measure("verify", "verify", "--read-data")
	measure("drill", "drill", "--identity", c.identity)
	measure("restore to the cluster", append(restore, "--config", c.Nodes[0].Config, "--accept-risk", "duplicate-messages")...)
}
