//go:build e2e

package bucket

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/ceph"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/cluster/testkit"
)

const (
	lockGuide   = "../../../docs/backup-lock.md"
	vaultBucket = "vault"
)

// vault is a cluster whose backup is in the bucket of lockGuide.
type vault struct {
	*cluster
	ceph        *ceph.Cluster
	owner, host *s3.Access
	dir         string // holds the files that the guide names
	guide       string
	policy      string
}

func startVault(t *testing.T) *vault {
	t.Parallel()
	servers, s := startCeph(t)
	v := &vault{cluster: startClusterOn(t, s, lab.Launch{EraseWithin: time.Hour}), ceph: servers, dir: t.TempDir()}
	guide, err := os.ReadFile(lockGuide)
	testkit.NoError(t, err)
	v.guide = string(guide)
	v.owner, err = servers.AddUser(v.ctx, "owner")
	testkit.NoError(t, err)
	v.host, err = servers.AddUser(v.ctx, "backup-host")
	testkit.NoError(t, err)

	blocks := regexp.MustCompile("(?s)```json\n(.*?)```").FindAllSubmatch(guide, -1)
	v.policy = string(blocks[0][1])
	testkit.NoError(t, os.WriteFile(filepath.Join(v.dir, "policy.json"), blocks[0][1], 0o600))
	testkit.NoError(t, os.WriteFile(filepath.Join(v.dir, "lifecycle.json"), blocks[1][1], 0o600))
	testkit.NoError(t, os.Symlink(v.owner.KeyFile, filepath.Join(v.dir, "owner.json")))
	testkit.NoError(t, os.Symlink(v.identity, filepath.Join(v.dir, "altmail-identity.txt")))
	testkit.NoError(t, os.Symlink(*program, filepath.Join(v.dir, "altmail")))
	v.playSection("Create the bucket")
	return v
}

// playSection runs the commands under a heading of the guide, as the bucket's owner.
func (v *vault) playSection(heading string) {
	v.t.Helper()
	_, text, _ := strings.Cut(v.guide, "\n## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	text = strings.ReplaceAll(text, "https://s3.example.org", "http://"+v.owner.Endpoint)
	text = strings.ReplaceAll(text, "s3://s3.example.org", "s3+http://"+v.owner.Endpoint)
	lines := regexp.MustCompile(`(?m)^\$ (.*)`).FindAllStringSubmatch(text, -1)
	testkit.NoError(v.t, expect(len(lines) > 0, "no commands under %q", heading))
	for _, line := range lines {
		cmd := exec.CommandContext(v.ctx, "sh", "-c", line[1])
		cmd.Dir = v.dir
		cmd.Env = []string{
			"PATH=" + v.dir + ":/usr/bin", "HOME=" + v.dir, "TMPDIR=" + v.dir, "AWS_DEFAULT_REGION=us-east-1",
			"AWS_ACCESS_KEY_ID=" + v.owner.AccessKey, "AWS_SECRET_ACCESS_KEY=" + v.owner.SecretKey,
		}
		out, err := cmd.CombinedOutput()
		v.t.Logf("%s\n%s", line[0], out)
		testkit.NoError(v.t, err)
	}
}

// runAs runs a verb of altmail backup with a user's keys, and returns all its output. It repeats
// the command while the cluster has no leader.
func (v *vault) runAs(user *s3.Access, wantCode int, verb string, flags ...string) string {
	v.t.Helper()
	const unavailable = 69
	args := []string{"backup", verb, "--repo", user.AddressIn(vaultBucket, "altmail"), "--repo-keys", user.KeyFile}
	for deadline := time.Now().Add(patience); ; {
		result, err := v.Run(v.ctx, "", append(args, flags...)...)
		testkit.NoError(v.t, err)
		if result.Code != unavailable || time.Now().After(deadline) {
			testkit.NoError(v.t, expect(result.Code == wantCode, "want the exit code %d: %+v", wantCode, result))
			return result.Stdout + result.Stderr
		}
	}
}

func (v *vault) pullBackup(wantCode int) string {
	v.t.Helper()
	return v.runAs(v.host, wantCode, "pull", "--credential", v.credential, "--require-lock", "30d")
}

// denyAction sets the guide's policy, with one more action that the host is denied.
func (v *vault) denyAction(action string) {
	policy := strings.Replace(v.policy, `"s3:DeleteObjectVersion"`, `"s3:DeleteObjectVersion", "`+action+`"`, 1)
	testkit.NoError(v.t, v.owner.Client.SetBucketPolicy(v.ctx, vaultBucket, policy))
}

func (v *vault) listObjects(prefix string, withVersions bool) []minio.ObjectInfo {
	options := minio.ListObjectsOptions{Prefix: prefix, Recursive: true, WithVersions: withVersions}
	objects := slices.Collect(v.owner.Client.ListObjectsIter(v.ctx, vaultBucket, options))
	for _, o := range objects {
		testkit.NoError(v.t, o.Err)
	}
	return objects
}

func (v *vault) setDefaultRetention(days uint) {
	testkit.NoError(v.t, v.owner.Client.SetObjectLockConfig(v.ctx, vaultBucket, new(minio.Compliance), &days, new(minio.Days)))
}

// TestBackupSurvivesThief follows the guide. The thief even has the owner's keys.
func TestBackupSurvivesThief(t *testing.T) {
	v := startVault(t)
	// The first packs are locked for about a day, as if they were a month old.
	v.setDefaultRetention(1)
	v.deliverMail(v.mail, 8)
	v.pullBackup(3)
	v.runAs(v.owner, 3, "verify", "--require-lock", "25d")
	v.setDefaultRetention(30)
	v.denyAction("s3:PutObjectRetention")
	v.pullBackup(3)
	v.runAs(v.host, 0, "pull", "--credential", v.credential)
	testkit.NoError(t, v.owner.Client.SetBucketPolicy(v.ctx, vaultBucket, v.policy))

	v.expungeMail(v.mail.listStored()[:3]...)
	v.deliverMail(v.mail, 2)
	v.await("all mail", func() error { return v.mail.verify(t, v.Nodes[0]) })
	v.pullBackup(0)
	v.runAs(v.host, 0, "prune", "--keep-daily", "1")
	out := v.runAs(v.host, 0, "prune", "--keep-daily", "1")
	testkit.NoError(t, expect(strings.Contains(out, " 0 B freed") && strings.Contains(out, "old versions"), "prune: %s", out))
	for _, o := range v.listObjects("altmail/packs/", false) {
		_, until, err := v.owner.Client.GetObjectRetention(v.ctx, vaultBucket, o.Key, "")
		testkit.NoError(t, err)
		testkit.NoError(t, expect(time.Until(*until) > 29*24*time.Hour, "%s is locked until %s", o.Key, until))
	}
	v.playSection("Check the protection")

	v.destroyRepository()
	v.awaitLifecycle()
	out = v.pullBackup(65)
	testkit.NoError(t, expect(strings.Contains(out, "backup undelete"), "pull: %s", out))
	v.playSection("After a theft")

	planted := time.Now().Format(time.RFC3339Nano)
	v.putZeros("altmail/snapshots/planted", 10, minio.PutObjectOptions{})
	v.runAs(v.owner, 3, "list")
	v.runAs(v.owner, 0, "undelete", "--before", planted)
	for range 2 {
		v.runAs(v.owner, 0, "prune", "--keep-daily", "1")
	}
	out = v.pullBackup(0)
	testkit.NoError(t, expect(strings.Contains(out, " 0 of them new"), "pull: %s", out))
	v.playSection("Check the protection")

	v.killAll()
	restored, err := v.Make(v.ctx, "restored", nil)
	testkit.NoError(t, err)
	v.Nodes = append(v.Nodes, restored)
	v.runAs(v.owner, 0, "restore", "--identity", v.identity, "--config", restored.Config, "--open")
	v.serve(restored)
	v.await("all restored mail", func() error { return v.mail.verify(t, restored) })
}

func (v *vault) putZeros(key string, size int64, options minio.PutObjectOptions) {
	_, err := v.host.Client.PutObject(v.ctx, vaultBucket, key, bytes.NewReader(make([]byte, size)), size, options)
	testkit.NoError(v.t, err)
}

// destroyRepository tries to remove every version, overwrites every second file, and deletes all.
func (v *vault) destroyRepository() {
	for _, o := range v.listObjects("", true) {
		if o.IsDeleteMarker {
			continue
		}
		options := minio.RemoveObjectOptions{VersionID: o.VersionID, GovernanceBypass: true}
		err := v.owner.Client.RemoveObject(v.ctx, vaultBucket, o.Key, options)
		testkit.NoError(v.t, expect(minio.ToErrorResponse(err).Code == "AccessDenied", "removing a version of %s: %v", o.Key, err))
	}
	for i, o := range v.listObjects("", false) {
		if i%2 == 0 {
			v.putZeros(o.Key, o.Size, minio.PutObjectOptions{})
		}
		testkit.NoError(v.t, v.host.Client.RemoveObject(v.ctx, vaultBucket, o.Key, minio.RemoveObjectOptions{}))
	}
}

// awaitLifecycle runs the lifecycle rule with days of one second, until it has erased a deleted
// object whose extended retention has ended.
func (v *vault) awaitLifecycle() {
	const key = "expires"
	until := time.Now().Add(20 * time.Second).Truncate(time.Second)
	v.putZeros(key, 10, minio.PutObjectOptions{Mode: minio.Compliance, RetainUntilDate: until})
	extension := minio.PutObjectRetentionOptions{Mode: new(minio.Compliance), RetainUntilDate: new(until.Add(time.Second))}
	testkit.NoError(v.t, v.host.Client.PutObjectRetention(v.ctx, vaultBucket, key, extension))
	testkit.NoError(v.t, v.host.Client.RemoveObject(v.ctx, vaultBucket, key, minio.RemoveObjectOptions{}))
	v.await("the lifecycle rule", func() error {
		_, err := v.ceph.Run(v.ctx, "radosgw-admin", "lc", "process", "--rgw-lc-debug-interval=1")
		testkit.NoError(v.t, err)
		left := v.listObjects(key, true)
		return expect(len(left) == 0, "%d versions are left", len(left))
	})
}

// TestPullsWithoutDelete makes 100 pulls in a row with keys that may delete nothing.
func TestPullsWithoutDelete(t *testing.T) {
	const pulls = 100
	v := startVault(t)
	v.denyAction("s3:DeleteObject")
	for range pulls {
		v.deliverMail(v.mail, 1)
		v.pullBackup(0)
	}
	var indexBytes int64
	for _, o := range v.listObjects("altmail/index/", false) {
		indexBytes += o.Size
	}
	testkit.NoError(t, expect(indexBytes < pulls*2000, "the index has %d bytes", indexBytes))
	v.runAs(v.host, 0, "restore", "--identity", v.identity, "--account", v.Account.Address, "--out", filepath.Join(v.dir, "mail"))
	v.runAs(v.host, 77, "prune", "--keep-daily", "1")
	snapshots := len(v.listObjects("altmail/snapshots/", false))
	testkit.NoError(t, expect(snapshots == pulls, "%d snapshots", snapshots))

	v.runAs(v.owner, 0, "prune", "--keep-daily", "1")
	left := len(v.listObjects("altmail/index/", false)) + len(v.listObjects("altmail/locks/", false))
	testkit.NoError(t, expect(left <= 2, "the prune left %d index files and locks", left))
	v.pullBackup(0)
	v.runAs(v.host, 0, "drill", "--identity", v.identity)
}
