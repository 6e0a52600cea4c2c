//go:build e2e

package bucket

import (
	"errors"
	"strings"
	"testing"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/cluster/testkit"
)

// TestQuota restarts the nodes and deletes mail while a bucket in Ceph is over its quota. The status
// says that erasure waits, and it goes on once the bucket is merely full.
func TestQuota(t *testing.T) {
	t.Parallel()
	ceph, s := startCeph(t)
	c := startClusterOn(t, s, lab.Launch{})
	c.deliverMail(c.mail, 8)
	const unit = 4096 // Ceph rounds the size of each object up to this
	var size int64
	for _, key := range c.awaitObjects() {
		size += int64(len(c.readObject(key))+unit-1) / unit * unit
	}
	testkit.NoError(t, ceph.SetQuota(c.ctx, s3.Bucket, size-unit))
	c.serve(c.killAll()...)
	c.await("all mail", func() error { return c.mail.verify(t, c.Nodes[0]) })
	c.expungeMail(c.mail.listStored()[:4]...)
	c.awaitStatus("the advice to lift the quota", func(s lab.BucketStatus) bool {
		return strings.Contains(strings.Join(s.Warnings, "\n"), "nothing is deleted until the store accepts writes")
	})
	if keys := c.mustListBodies(); len(keys) != 8 {
		t.Errorf("only %d objects remain, although the store took no mark", len(keys))
	}

	testkit.NoError(t, ceph.SetQuota(c.ctx, s3.Bucket, size))
	c.await("the objects of deleted mail to leave", func() error {
		keys, err := c.store.ListBodies(c.ctx, "")
		return errors.Join(err, expect(len(keys) == 4, "%d objects", len(keys)))
	})
	c.verifyAll(c.mail)
}
