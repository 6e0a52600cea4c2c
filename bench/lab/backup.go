package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"filippo.io/age"
)

// Backup has the paths of a backup job.
type Backup struct{ Repo, Credential, Identity string }

// GrantBackup adds the cluster's one backup grant. The job's files are in dir, which must exist.
func (c *Cluster) GrantBackup(ctx context.Context, dir string) (Backup, error) {
	b := Backup{
		Repo:       filepath.Join(dir, "repo"),
		Credential: filepath.Join(dir, "credential"),
		Identity:   filepath.Join(dir, "identity"),
	}
	key, err := age.GenerateX25519Identity()
	if err != nil {
		return b, err
	}
	if err := os.WriteFile(b.Identity, []byte(key.String()), 0o600); err != nil {
		return b, err
	}
	_, _, err = c.CLI(ctx, c.Nodes[0], "backup", "grant", "add", "test", "--recipient", key.Recipient().String(), "--out", b.Credential)
	return b, err
}

// PullBackup runs a backup job once, with further flags.
func (c *Cluster) PullBackup(ctx context.Context, b Backup, flags ...string) error {
	r, err := c.Run(ctx, "", append([]string{"backup", "pull", "--credential", b.Credential, "--repo", b.Repo}, flags...)...)
	if err != nil {
		return err
	}
	if r.Code != 0 {
		return fmt.Errorf("altmail backup pull exits with code %d: %s", r.Code, r.Stderr)
	}
	return nil
}
