//go:build e2e

package bucket

import (
	"flag"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/delay"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/cluster/testkit"
)

var (
	syncMessages = flag.Int("sync.messages", 0, "measure downloads of so many mixed messages")
	syncOther    = flag.String("sync.other", "", "also measure the downloads with this program, such as the previous release")
)

// startDistantStore starts a store behind a relay that adds a round trip of 30 ms.
func startDistantStore(t *testing.T) *store {
	s := startStore(t)
	relay, err := delay.Listen("127.0.0.1:0", s.Endpoint, delay.Fixed(30*time.Millisecond))
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := relay.Close(); err != nil {
			t.Error(err)
		}
	})
	s.Access, err = s3.NewAccess(t.TempDir(), relay.Addr, s.Region, s.AccessKey, s.SecretKey)
	testkit.NoError(t, err)
	return s
}

// TestDownloadTimes prints how long clients take for a mailbox without a bucket, and when the bodies
// from 32 KiB are in a distant store. The programs take turns on the same data. mbsync flushes each
// message, so TMPDIR should be in memory unless the disk is fast.
func TestDownloadTimes(t *testing.T) {
	if *syncMessages == 0 {
		t.Skip("it needs -sync.messages; see .ci/long ceph")
	}
	c := startClusterOn(t, startDistantStore(t), lab.Launch{Bin: *syncOther})
	c.run("bucket", "set", "--after", "1d", "--min-size", "32KiB")
	testkit.NoError(t, c.mail.useInbox(c.Nodes[0], patience, appendMixedMail))
	c.measureDownloads("local", *program)

	c.run("bucket", "set", "--after", "0s", "--timeout", "10m")
	c.awaitStatus("the nodes to free the bodies", func(s lab.BucketStatus) bool { return s.Local+s.Offloaded == *syncMessages })
	c.awaitMarks(12) // the nodes erase their copies within this time
	t.Logf("%d of %d messages are offloaded", len(c.mustListBodies()), *syncMessages)
	programs := []string{*program}
	if *syncOther != "" {
		programs = []string{*syncOther, *program}
	}
	c.measureDownloads("offloaded", programs...)
}

func appendMixedMail(conn *client.IMAP) error {
	source := corpus.New(corpus.Mixed, 1)
	for i := range *syncMessages {
		raw := source.Message(i)
		if _, err := conn.Do(fmt.Sprintf("APPEND INBOX {%d+}\r\n%s", len(raw), raw)); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) measureDownloads(where string, programs ...string) {
	var newestFirst []string
	for uid := *syncMessages; uid > 0; uid-- {
		newestFirst = append(newestFirst, strconv.Itoa(uid))
	}
	for _, bin := range slices.Repeat(programs, *rounds) {
		c.Bin = bin
		c.measureDownload(where+", mbsync", c.downloadWithMbsync)
		c.measureDownload(where+", singly from the newest", func(n *lab.Node) { c.fetchSets(n, newestFirst...) })
		c.measureDownload(where+", FETCH 1:*", func(n *lab.Node) { c.fetchSets(n, "1:*") })
	}
}

var readCounters = regexp.MustCompile(`bucket_read(s|_bytes)_total.*`)

func (c *cluster) measureDownload(name string, download func(*lab.Node)) {
	n := c.Nodes[2]
	testkit.NoError(c.t, n.Terminate()) // empties the cache
	c.serve(n)
	c.awaitHealthy()
	began := time.Now()
	download(n)
	took := time.Since(began)
	stats, _, err := c.CLI(c.ctx, n, "stats")
	testkit.NoError(c.t, err)
	c.t.Logf("measured %s, %s: %.2f s, %q", filepath.Base(c.Bin), name, took.Seconds(), readCounters.FindAllString(stats, -1))
}

func (c *cluster) downloadWithMbsync(n *lab.Node) {
	m := c.newMaildir(n)
	testkit.NoError(c.t, m.synchronize())
	files, err := filepath.Glob(m.dir + "/INBOX/new/*")
	testkit.NoError(c.t, err)
	testkit.NoError(c.t, expect(len(files) == *syncMessages, "mbsync has %d messages", len(files)))
}

// fetchSets reads the whole messages of each set of UIDs with one command.
func (c *cluster) fetchSets(n *lab.Node, sets ...string) {
	testkit.NoError(c.t, c.mail.useInbox(n, patience, func(conn *client.IMAP) error {
		conn.Skim = true
		for _, set := range sets {
			if _, err := conn.Do("UID FETCH " + set + " BODY.PEEK[]"); err != nil {
				return err
			}
		}
		return nil
	}))
}
