//go:build e2e

package bucket

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/garage"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/cluster/testkit"
)

// awaitUpload waits for an object that is not in the bucket yet.
func (c *cluster) awaitUpload() {
	c.t.Helper()
	before := c.mustListBodies()
	c.await("an upload", func() error {
		keys, err := c.store.ListBodies(c.ctx, "")
		return errors.Join(err, expect(slices.ContainsFunc(keys, func(k string) bool { return !slices.Contains(before, k) }), "none"))
	})
}

// TestStoreFaults kills one node of the store, which must change nothing, and then its majority.
func TestStoreFaults(t *testing.T) {
	t.Parallel()
	nodes, s := startGarage(t, garage.Options{})
	c := startClusterOn(t, s, lab.Launch{})
	stop := c.startLoad()
	for round := range *rounds {
		c.awaitUpload()
		testkit.NoError(t, nodes[1+round%2].Kill())
		c.awaitMarks(2)
		c.awaitUpload()
		testkit.NoError(t, nodes[[]int{2, 0}[round%2]].Kill()) // first not the endpoint, then it
		c.awaitWarning("bucket_unreachable")
		testkit.NoError(t, c.store.Restart(c.ctx))
	}
	c.awaitUpload()
	stop()
	c.verifyAll(c.mail)
}

// TestLeaderFaults takes away leaders whose uploads wait for their read-back. The paused one
// returns when its successor has offloaded the same bodies under other names.
func TestLeaderFaults(t *testing.T) {
	c := startCluster(t, lab.Launch{})
	stop := c.startLoad()
	for range *rounds {
		leader := c.findLeader()
		c.awaitUpload()
		testkit.NoError(t, leader.Kill())
		c.awaitUpload()
		c.serve(leader)

		leader = c.findLeader()
		c.awaitUpload()
		paused.Store(leader, true)
		testkit.NoError(t, leader.Signal(syscall.SIGSTOP))
		c.awaitMarks(3)
		testkit.NoError(t, leader.Signal(syscall.SIGCONT))
		paused.Delete(leader)
		c.awaitUpload()
	}
	stop()
	c.verifyAll(c.mail)
}

// TestFullStore fills the store's disks. Garage then answers a PUT with 200 and loses the bytes,
// so only the read-back keeps the nodes from freeing the last copy (O2).
func TestFullStore(t *testing.T) {
	var disks []string
	for range 3 {
		dir := t.TempDir()
		testkit.NoError(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=32m"))
		t.Cleanup(func() {
			if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
				t.Error(err)
			}
		})
		disks = append(disks, dir)
	}
	t.Parallel()
	_, s := startGarage(t, garage.Options{DataDirs: disks})
	c := startClusterOn(t, s, lab.Launch{})
	c.deliverMail(c.mail, 10)
	c.awaitOffloaded()
	for _, dir := range disks {
		if err := os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 32<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("the disk is not full: %v", err)
		}
	}
	c.deliverMail(c.mail, 10)
	c.awaitStatus("a warning", func(s lab.BucketStatus) bool {
		if s.Offloaded > len(c.mail.fates)-10 {
			t.Errorf("the nodes freed bodies that the full store cannot have: %+v", s)
		}
		return len(s.Warnings) > 0 && c.hasFailingTask("upload")
	})
	c.await("all mail", func() error { return c.mail.verify(t, c.Nodes[1]) })
	c.expungeMail(c.mail.listStored()[8:12]...)
	for _, dir := range disks {
		testkit.NoError(t, os.Remove(filepath.Join(dir, "filler")))
	}
	c.verifyAll(c.mail)
}

func (c *cluster) writeObject(key string, data []byte) {
	c.t.Helper()
	_, err := c.store.Client.PutObject(c.ctx, s3.Bucket, key, bytes.NewReader(data), int64(len(data)), minio.PutObjectOptions{DisableContentSha256: true})
	testkit.NoError(c.t, err)
}

// TestDamagedObjects deletes and alters objects. Their messages are unavailable but stay, the
// others can be read, and the status names the objects and the remedy. A failed read means only
// "unavailable" (O8).
func TestDamagedObjects(t *testing.T) {
	c := startCluster(t, lab.Launch{})
	c.deliverMail(c.mail, 16)
	keys, saved := c.awaitObjects(), map[string][]byte{}
	for _, key := range keys {
		saved[key] = c.readObject(key)
	}
	slices.SortFunc(keys, func(a, b string) int { return len(saved[a]) - len(saved[b]) })
	flipBit := func(key string, at int) {
		data := bytes.Clone(saved[key])
		data[at] ^= 1
		c.writeObject(key, data)
	}

	// The sweep finds a deleted object without a reader.
	testkit.NoError(t, c.store.Client.RemoveObject(c.ctx, s3.Bucket, keys[0], minio.RemoveObjectOptions{}))
	c.awaitWarning("bucket_objects_missing")
	flipBit(keys[1], 200)
	c.writeObject(keys[2], saved[keys[2]][:1000])
	c.writeObject(keys[3], saved[keys[4]])
	large := keys[len(keys)-1]
	flipBit(large, len(saved[large])/2)
	damaged := append(slices.Clone(keys[:4]), large)

	names := c.mail.listStored()
	for _, n := range c.Nodes {
		failed := 0
		for _, name := range names {
			// A session ends if the damage shows after the first bytes were sent.
			if err := c.mail.useInbox(n, patience, func(conn *client.IMAP) error { return c.mail.read(t, conn, name) }); err != nil {
				t.Logf("%s, %s: %v", n.Name, name, err)
				failed++
			}
		}
		if failed < len(damaged) {
			t.Errorf("only %d reads fail at %s", failed, n.Name)
		}
	}
	slices.Sort(damaged)
	c.awaitStatus("the names of the damaged objects", func(s lab.BucketStatus) bool {
		var named []string
		for _, m := range s.Missing {
			named = append(named, m.Object)
		}
		slices.Sort(named)
		return slices.Equal(named, damaged)
	})
	c.awaitWarning("bucket_objects_missing")

	for _, key := range damaged {
		c.writeObject(key, saved[key])
	}
	c.awaitHealthy()
	for _, n := range c.Nodes {
		c.await("all mail, despite the cache", func() error { return c.mail.verify(t, n) })
	}
	c.verifyAll(c.mail)
}

// TestSeededBugs shows that the tests can fail.
func TestSeededBugs(t *testing.T) {
	if testing.Short() {
		t.Skip("each bug needs a build; see .ci/long bucket")
	}
	for _, bug := range []struct{ name, test, finding string }{
		{"no_read_back", "TestFullStore", "the nodes freed bodies"},
		{"no_owner_check", "TestClone", "were deleted while both clusters ran"},
	} {
		t.Run(bug.name, func(t *testing.T) {
			bin, err := lab.BuildWithBug(t.Context(), t.TempDir(), bug.name)
			testkit.NoError(t, err)
			out, err := exec.CommandContext(t.Context(), os.Args[0], "-test.run", bug.test+"$", "-altmail", bin).CombinedOutput()
			if err == nil || !strings.Contains(string(out), bug.finding) {
				t.Errorf("%s does not find the bug: %v\n%s", bug.test, err, out)
			}
		})
	}
}
