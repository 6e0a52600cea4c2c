package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/restore"
)

// TestRepositoryOfFirstRelease prunes and restores a repository that version 0.1.0 wrote. It has
// three snapshots with logs. A prune of that version has left two replaced packs, and one that mixes
// bodies with metadata. Of twelve messages, the numbers 1, 2 and 9 were expunged.
func TestRepositoryOfFirstRelease(t *testing.T) {
	t.Parallel()
	o := newOutside(t)
	testkit.NoError(t, os.CopyFS(o.repo, os.DirFS("testdata/backup-0.1.0/repo")))
	o.id = "testdata/backup-0.1.0/identity"
	var want []string
	for _, n := range []int{3, 4, 5, 6, 7, 8, 10, 11, 12} {
		want = append(want, fmt.Sprintf("Subject: message %d\r\n\r\nText %d.\r\n", n, n))
	}
	for _, maxUnused := range []string{"5%", "0"} {
		var p repo.Pruned
		for range 2 {
			out := o.ok("backup", "prune", "--repo", o.repo, "--keep-daily", "1", "--max-unused", maxUnused, "--json")
			testkit.NoError(t, json.Unmarshal([]byte(out), &p))
		}
		if p.Packs == 0 || p.Rewritten > 0 || (p.Unused == 0) != (maxUnused == "0") {
			t.Errorf("the second prune with --max-unused %s: %+v", maxUnused, p)
		}
		o.ok("backup", "verify", "--repo", o.repo, "--read-data")
		if got := o.extractMessages("anna@home.example"); !slices.Equal(got, want) {
			t.Errorf("restored %q", got)
		}
	}
	o.ok("backup", "drill", "--repo", o.repo, "--identity", o.id)
}

// extractMessages returns an account's messages in the latest snapshot.
func (o *outside) extractMessages(address string) (messages []string) {
	path := filepath.Join(o.t.TempDir(), "mail")
	key := o.ok("backup", "restore", "--repo", o.repo, "--identity", o.id, "--account", address, "--out", path)
	f, err := os.Open(path)
	testkit.NoError(o.t, err)
	defer f.Close()
	x, err := restore.OpenExtract(f, strings.TrimSpace(key))
	testkit.NoError(o.t, err)
	testkit.NoError(o.t, x.Messages(0, func(m *restore.Message) error {
		messages = append(messages, string(m.Raw))
		return nil
	}, func(uid mailstore.UID) { o.t.Errorf("message %d is lost", uid) }))
	return messages
}
