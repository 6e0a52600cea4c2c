//go:build e2e

package bucket

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/cluster/testkit"
)

var (
	program = flag.String("altmail", "", "test this program, such as one with the race detector, instead of a new build")
	rounds  = flag.Int("rounds", 1, "how often the tests repeat their faults or measurements")
)

const (
	// eraseWithin is the lowest setting. It shortens each wait of an hour to five seconds.
	eraseWithin = time.Minute
	// patience is the deadline of each wait and each client.
	patience = 3 * time.Minute
)

func TestMain(m *testing.M) {
	// The tests mostly wait, so their number is not limited to that of the cores.
	err := flag.Set("test.parallel", "10")
	flag.Parse()
	dir, dirErr := os.MkdirTemp("", "altmail-bucket-")
	if err = errors.Join(err, dirErr); err == nil && *program == "" {
		*program, err = lab.Build(context.Background(), dir)
	}
	code := 1
	if err == nil {
		code = m.Run()
	}
	if err = errors.Join(err, os.RemoveAll(dir)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// cluster is three nodes with one mail group, which offload every body at once.
type cluster struct {
	*lab.Cluster
	t     *testing.T
	ctx   context.Context
	store *store
	mail  *ledger // of the first account
	began time.Time

	credential, identity string // the files of its backup grant
}

// startCluster makes the test parallel, and starts a store and a cluster. It takes EraseWithin and
// LogEntries from l.
func startCluster(t *testing.T, l lab.Launch) *cluster {
	t.Parallel()
	return startClusterOn(t, startStore(t), l)
}

// startClusterOn starts a cluster that offloads to a running store. If l.Bin names an older
// program, the second node runs it, which keeps the cluster at its feature level.
func startClusterOn(t *testing.T, s *store, l lab.Launch) *cluster {
	c := &cluster{t: t, ctx: t.Context(), store: s, began: time.Now()}
	ctx, cancel := context.WithTimeout(c.ctx, patience)
	defer cancel()
	var err error
	l.Bin = cmp.Or(l.Bin, *program)
	l.Dir, l.Nodes, l.MailGroups, l.Plain, l.EraseWithin = t.TempDir(), 3, 1, true, cmp.Or(l.EraseWithin, eraseWithin)
	c.Cluster, err = l.Start(ctx)
	testkit.NoError(t, err)
	t.Cleanup(c.stopNodes)
	c.mail = newLedger(c.Account)
	if l.Bin != *program {
		c.Bin = *program
		for _, n := range []*lab.Node{c.Nodes[0], c.Nodes[2]} {
			testkit.NoError(t, n.Terminate())
			c.serve(n)
			c.awaitHealthy()
		}
	}
	id, err := age.GenerateX25519Identity()
	testkit.NoError(t, err)
	c.credential = filepath.Join(t.TempDir(), "credential")
	c.identity = filepath.Join(t.TempDir(), "identity")
	testkit.NoError(t, os.WriteFile(c.identity, []byte(id.String()+"\n"), 0o600))
	c.run("backup", "grant", "add", "test", "--recipient", id.Recipient().String(), "--out", c.credential)
	c.run("bucket", "attach", c.store.Address(""), "--s3-keys", c.store.KeyFile, "--after", "0s", "--min-size", "1")
	return c
}

func (c *cluster) stopNodes() {
	for _, n := range c.Nodes {
		if ended, err := n.Ended(); ended {
			c.t.Errorf("%s has ended by itself: %v", n.Name, err)
		}
		if _, report, found := strings.Cut(n.Log(1<<20), "WARNING: DATA RACE"); found {
			c.t.Errorf("%s has a data race:%.5000s", n.Name, report)
		}
		if c.t.Failed() {
			c.t.Logf("--- %s\n%s", n.Name, n.Log(30))
		}
	}
	testkit.NoError(c.t, c.Stop())
}

// await calls try until it succeeds. It ends the test early if something else has failed.
func (c *cluster) await(what string, try func() error) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, patience)
	defer cancel()
	begun := time.Now()
	var last error
	err := process.Poll(ctx, 500*time.Millisecond, func() (bool, error) {
		last = try()
		return last == nil || c.t.Failed(), nil
	})
	if err != nil || c.t.Failed() {
		c.t.Fatalf("waiting for %s: %v", what, last)
	}
	c.t.Logf("at %3.0f s, after %4.1f s: %s", time.Since(c.began).Seconds(), time.Since(begun).Seconds(), what)
}

// expect returns an error with the text unless ok.
func expect(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// paused holds the nodes that SIGSTOP has frozen.
var paused sync.Map

func (c *cluster) listServing() []*lab.Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(n *lab.Node) bool {
		_, frozen := paused.Load(n)
		return frozen || !n.Up()
	})
}

// run runs a command that must succeed. On a busy machine, a group may lack a leader at first.
func (c *cluster) run(args ...string) {
	c.t.Helper()
	c.await("altmail "+strings.Join(args[:2], " "), func() error {
		const unavailable = 69
		_, code, err := c.CLI(c.ctx, c.listServing()[0], args...)
		if code != unavailable && code != 0 {
			c.t.Fatalf("%q exits with %d: %v", args, code, err)
		}
		return err
	})
}

func (c *cluster) serve(nodes ...*lab.Node) {
	c.t.Helper()
	for _, n := range nodes {
		testkit.NoError(c.t, c.StartNode(c.ctx, n))
	}
	for _, n := range nodes {
		c.await(n.Name+" to serve", func() error { _, err := c.Status(c.ctx, n); return err })
	}
}

func (c *cluster) killAll() (killed []*lab.Node) {
	killed = c.listServing()
	for _, n := range killed {
		testkit.NoError(c.t, n.Kill())
	}
	return killed
}

func (c *cluster) findLeader() (leader *lab.Node) {
	c.t.Helper()
	c.await("a leader", func() (err error) {
		leader, err = c.Leader(c.ctx, c.listServing()[0], 1)
		return err
	})
	return leader
}

// awaitStatus waits until the status at each serving node has been accepted.
func (c *cluster) awaitStatus(what string, accept func(lab.BucketStatus) bool) {
	c.t.Helper()
	nodes := c.listServing()
	c.await(what, func() error {
		for ; len(nodes) > 0; nodes = nodes[1:] {
			if s, err := c.ReadBucketStatus(c.ctx, nodes[0]); err != nil || !accept(s) {
				return errors.Join(err, fmt.Errorf("%s has the status %+v", nodes[0].Name, s))
			}
		}
		return nil
	})
}

func (c *cluster) awaitOffloaded() {
	c.t.Helper()
	c.awaitStatus("all bodies to leave the nodes", func(s lab.BucketStatus) bool { return s.Local == 0 && s.Offloaded > 0 })
}

// awaitWarning waits for a code of cluster status.
func (c *cluster) awaitWarning(code string) {
	c.t.Helper()
	c.await("cluster status to say "+code, func() error {
		s, err := c.Status(c.ctx, c.listServing()[0])
		if err != nil {
			return err
		}
		return expect(s.HasCondition(code, nil), "it says %q", s.Warnings)
	})
}

func (c *cluster) awaitHealthy() {
	c.t.Helper()
	c.await("a healthy cluster", func() error {
		s, err := c.Status(c.ctx, c.listServing()[0])
		if err != nil {
			return err
		}
		isOfBucket := func(c lab.Condition) bool { return strings.HasPrefix(c.Code, "bucket_") || c.Subject == "bucket" }
		return expect(s.Healthy && !slices.ContainsFunc(s.Conditions, isOfBucket), "%q, %q", s.Problems, s.Warnings)
	})
}

func (c *cluster) mustListBodies() []string {
	c.t.Helper()
	keys, err := c.store.ListBodies(c.ctx, "")
	testkit.NoError(c.t, err)
	return keys
}

func (c *cluster) readObject(key string) []byte {
	c.t.Helper()
	o, err := c.store.Client.GetObject(c.ctx, s3.Bucket, key, minio.GetObjectOptions{})
	testkit.NoError(c.t, err)
	data, err := io.ReadAll(o)
	testkit.NoError(c.t, errors.Join(err, o.Close()))
	return data
}

// awaitMarks waits until n more marks are stored. Each shows that one wait has passed.
func (c *cluster) awaitMarks(n int) {
	c.t.Helper()
	var first, last int
	c.await(fmt.Sprint(n, " marks"), func() error {
		keys, err := c.store.ListMarks(c.ctx)
		if err != nil || len(keys) == 0 {
			return errors.Join(err, errors.New("no mark"))
		}
		if _, err := fmt.Sscanf(filepath.Base(slices.Max(keys)), "%x-", &last); err != nil {
			return err
		} else if first == 0 {
			first = last
		}
		return expect(last >= first+n, "mark %d after %d", last, first)
	})
}

// verifyMail restarts the nodes, which empties their caches, and checks all mail at each.
func (c *cluster) verifyMail(ledgers ...*ledger) {
	c.t.Helper()
	c.serve(c.killAll()...)
	for _, n := range c.listServing() {
		for _, l := range ledgers {
			c.await("all mail at "+n.Name, func() error { return l.verify(c.t, n) })
		}
	}
	c.await("clean checks", func() error { return errors.Join(c.Check(c.ctx), c.Compare(c.ctx, c.listServing()[0])) })
}

// awaitObjects waits until all bodies are offloaded and the bucket has no other object, such as
// an upload of an earlier leader. It returns the keys.
func (c *cluster) awaitObjects() (keys []string) {
	c.t.Helper()
	c.awaitOffloaded()
	c.await("the garbage to leave the bucket", func() error {
		s, err := c.ReadBucketStatus(c.ctx, c.listServing()[0])
		var listErr error
		keys, listErr = c.store.ListBodies(c.ctx, "")
		return errors.Join(err, listErr, expect(s.Local == 0 && len(s.Missing) == 0 && len(keys) == s.Offloaded, "%d objects, status %+v", len(keys), s))
	})
	return keys
}

// verifyAll checks that the cluster heals: the bucket holds exactly one object for each message,
// the nodes hold none, and all mail is intact.
func (c *cluster) verifyAll(ledgers ...*ledger) {
	c.t.Helper()
	c.awaitObjects()
	c.awaitHealthy()
	c.verifyMail(ledgers...)
	messages := 0
	for _, l := range ledgers {
		messages += l.present
	}
	// After one of its nodes was away, some of Garage's listings show deleted objects again.
	c.await("one object for each message", func() error {
		keys, err := c.store.ListBodies(c.ctx, "")
		return errors.Join(err, expect(len(keys) == messages, "%d objects for %d messages", len(keys), messages))
	})
}

// hasFailingTask reports whether cluster status says that a task of offloading fails.
func (c *cluster) hasFailingTask(task string) bool {
	s, err := c.Status(c.ctx, c.listServing()[0])
	return err == nil && slices.Contains(s.Conditions, lab.Condition{Code: "bucket_task_failing", Subject: task})
}
