//go:build e2e

package bucket

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

// measureBodies returns the disk space that a node's body store takes, in bytes.
func measureBodies(n *lab.Node) (sum int64, err error) {
	err = filepath.WalkDir(filepath.Join(n.DataDir, "bodies"), func(path string, _ fs.DirEntry, err error) error {
		var s syscall.Stat_t
		if err == nil {
			err = syscall.Stat(path, &s)
		}
		sum += s.Blocks * 512
		return err
	})
	return sum, err
}

// offloadWithout delivers and offloads mail while a node is down, and then reads all mail there.
// It reports whether the node has installed a state.
func (c *cluster) offloadWithout(absent *lab.Node, deliveries int) bool {
	testkit.NoError(c.t, absent.Kill())
	c.deliverMail(c.mail, deliveries)
	c.run("bucket", "set", "--after", "0s")
	c.awaitOffloaded()
	testkit.NoError(c.t, c.StartNode(c.ctx, absent))
	c.await("all mail at "+absent.Name, func() error { return c.mail.verify(c.t, absent) })
	c.awaitHealthy()
	return strings.Contains(absent.Log(1<<20), "state-installed")
}

// TestLogCatchUp has a node replay deliveries whose bodies no member has any more. The longer
// erase_within keeps the entries in the log.
func TestLogCatchUp(t *testing.T) {
	c := startCluster(t, lab.Launch{EraseWithin: 6 * time.Minute})
	c.run("bucket", "set", "--after", "1d")
	c.deliverMail(c.mail, 5)
	if c.offloadWithout(c.Nodes[2], 10) {
		t.Error("the node installed a state")
	}
	c.awaitOffloaded()
	c.verifyMail(c.mail)
}

// TestMembers lets a node miss the offloading, and adds a node and a group. No member has the
// offloaded bodies any more, and none may take them for lost or expunged (O7).
func TestMembers(t *testing.T) {
	c := startCluster(t, lab.Launch{LogEntries: 64})
	c.run("bucket", "set", "--after", "1d")
	c.deliverMail(c.mail, 40)
	before, err := measureBodies(c.Nodes[0])
	if testkit.NoError(t, err); before < 1_000_000 {
		t.Fatalf("the bodies take only %d bytes", before)
	}

	if !c.offloadWithout(c.Nodes[1], 150) {
		t.Error("the node needed no install")
	}

	joiner, err := c.Make(c.ctx, "n4", nil)
	testkit.NoError(t, err)
	c.Nodes = append(c.Nodes, joiner)
	testkit.NoError(t, c.Join(c.ctx, joiner, c.Nodes[0]))
	c.await("all mail at the new node", func() error { return c.mail.verify(t, joiner) })
	c.awaitHealthy()
	if size, err := measureBodies(joiner); err != nil || size > before/4 {
		t.Errorf("the new node has %d bytes of bodies: %v", size, err)
	}

	// The install and the join have brought what lists need.
	testkit.NoError(t, c.store.Stop())
	c.serve(c.killAll()...) // empties the caches
	for _, n := range c.Nodes {
		c.await("the list at "+n.Name, func() error {
			return c.mail.useInbox(n, patience, func(conn *client.IMAP) error { return c.mail.verifyList(t, conn) })
		})
	}
	testkit.NoError(t, c.store.Restart(c.ctx))
	c.awaitHealthy()

	c.run("cluster", "add-group")
	late := c.addAccount("late")
	if group, err := c.AccountGroup(c.ctx, joiner, late.account.Address); err != nil || group != 2 {
		t.Fatalf("the new account is in group %d: %v", group, err)
	}
	c.deliverMail(late, 4)
	for _, n := range c.Nodes {
		c.await("free space at "+n.Name, func() error {
			size, err := measureBodies(n)
			return errors.Join(err, expect(size < before/4, "the bodies take %d bytes", size))
		})
	}
	c.verifyAll(c.mail, late)
}

// TestDetach kills the leader during a detach. It returns after the objects are deleted.
func TestDetach(t *testing.T) {
	c := startCluster(t, lab.Launch{})
	c.deliverMail(c.mail, 40)
	// A withheld object keeps the detach from ending before the kill.
	withheld := c.awaitObjects()[0]
	saved := c.readObject(withheld)
	c.writeObject(withheld, saved[:1])
	stop := c.startLoad()
	leader := c.findLeader()
	c.run("bucket", "detach", "--no-wait")
	c.awaitStatus("the first bodies to return", func(s lab.BucketStatus) bool { return s.Offloaded < 40 })
	testkit.NoError(t, leader.Kill())
	c.writeObject(withheld, saved)
	c.awaitStatus("the end of the detach", func(s lab.BucketStatus) bool { return !s.Attached })
	stop()
	c.await("an empty bucket", func() error {
		marks, err := c.store.ListMarks(c.ctx)
		return errors.Join(err, expect(len(marks)+len(c.mustListBodies()) == 0, "marks %q, objects %q", marks, c.mustListBodies()))
	})
	testkit.NoError(t, errors.Join(c.store.Stop(), os.RemoveAll(c.store.dir)))
	c.serve(leader)
	c.awaitHealthy()
	c.verifyMail(c.mail)
	c.awaitStatus("every body on every node", func(s lab.BucketStatus) bool { return s.Local == c.mail.present && s.Offloaded == 0 })
}
