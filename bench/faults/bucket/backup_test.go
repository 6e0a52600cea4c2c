//go:build e2e

package bucket

import (
	"slices"
	"testing"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/cluster/testkit"
)

// runBackup runs a verb of altmail backup on a repository in the store.
func (c *cluster) runBackup(verb string, flags ...string) error {
	args := []string{"backup", verb, "--repo", c.store.Address("backup"), "--repo-keys", c.store.KeyFile}
	result, err := c.Run(c.ctx, "", append(args, flags...)...)
	if err != nil {
		return err
	}
	return expect(result.Code == 0, "backup %s: %+v", verb, result)
}

// listPacks returns the keys of the repository's packs.
func (c *cluster) listPacks() []string {
	keys, err := c.store.ListBodies(c.ctx, "backup/packs/")
	testkit.NoError(c.t, err)
	return keys
}

// TestBackupInStore keeps the backup of local and offloaded mail in the store. After a prune and a
// crash of the store, it replaces the nodes and their objects.
func TestBackupInStore(t *testing.T) {
	c := startCluster(t, lab.Launch{})
	pull := func() error { return c.runBackup("pull", "--credential", c.credential) }
	c.deliverMail(c.mail, 16)
	objects := c.awaitObjects()
	c.await("the first backup", pull)
	firstPacks := c.listPacks()

	c.run("bucket", "set", "--after", "1d")
	c.expungeMail(c.mail.listStored()[:8]...)
	c.deliverMail(c.mail, 4)
	c.await("all mail", func() error { return c.mail.verify(t, c.Nodes[0]) })
	c.await("the second backup", pull)
	c.killAll()
	// A prune leaves the packs that it has replaced to the next one.
	for range 2 {
		testkit.NoError(t, c.runBackup("prune", "--keep-daily", "1"))
	}
	packs := c.listPacks()
	if !slices.ContainsFunc(firstPacks, func(key string) bool { return !slices.Contains(packs, key) }) {
		t.Errorf("the prunes removed none of the packs %q", firstPacks)
	}

	testkit.NoError(t, c.store.Stop())
	testkit.NoError(t, c.store.Restart(c.ctx))
	for _, key := range objects {
		testkit.NoError(t, c.store.Client.RemoveObject(c.ctx, s3.Bucket, key, minio.RemoveObjectOptions{}))
	}
	testkit.NoError(t, c.runBackup("verify", "--read-data"))
	testkit.NoError(t, c.runBackup("drill", "--identity", c.identity))

	restored, err := c.Make(c.ctx, "restored", nil)
	testkit.NoError(t, err)
	c.Nodes = append(c.Nodes, restored)
	testkit.NoError(t, c.runBackup("restore", "--identity", c.identity, "--config", restored.Config, "--open",
		"--bucket", c.store.Address(""), "--s3-keys", c.store.KeyFile))
	c.serve(restored)
	c.awaitStatus("the restored bodies", func(s lab.BucketStatus) bool { return s.Offloaded == 8 && s.Local == 4 })
	c.await("all restored mail", func() error { return c.mail.verify(t, restored) })
}
