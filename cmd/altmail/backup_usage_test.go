package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestBackupUsage: invalid arguments are refused with the exit code that scripts
// expect.
func TestBackupUsage(t *testing.T) {
	dir := t.TempDir()
	other := filepath.Join(dir, "other")
	testkit.NoError(t, os.Mkdir(other, 0o700))
	bad := filepath.Join(dir, "bad")
	testkit.NoError(t, os.WriteFile(bad, []byte("x"), 0o600))
	for _, c := range []struct {
		args string
		code int
	}{
		{"backup list --repo " + other, exit.Data},
		{"backup verify --repo " + other, exit.Data},
		{"backup verify --repair --repo " + other, exit.Usage},
		{"backup prune --repo " + other, exit.Usage},
		{"backup prune --keep-daily 1 --max-unused 101 --repo " + other, exit.Usage},
		{"backup prune --keep-daily 1 --max-unused NaN --repo " + other, exit.Usage},
		{"backup verify --require-lock 30d --repo " + other, exit.Usage},
		{"backup undelete --before soon --repo " + other, exit.Usage},
		{"backup undelete --repo " + other, exit.NotAllowed},
		{"backup prune --keep-within soon --repo " + other, exit.Usage},
		{"backup list --repo s3://host/bucket", exit.Usage},
		{"backup list --repo s3://host --repo-keys " + bad, exit.Data},
		{"backup pull --repo " + other + " --credential " + bad, exit.Data},
		{"backup pull --repo " + other + " --credential " + filepath.Join(dir, "none"), exit.Usage},
		{"backup restore --repo " + other + " --identity " + bad, exit.Data},
		{"backup restore --repo " + other + " --identity " + bad + " --uid 3", exit.Usage},
		{"backup restore --repo " + other + " --identity " + bad + " --out " + bad, exit.Usage},
		{"backup load " + bad + " --password-file " + bad, exit.NotAllowed},
		{"backup grant add x --out " + filepath.Join(dir, "out"), exit.Usage},
	} {
		if got := run(t.Context(), strings.Fields(c.args), strings.NewReader(""), io.Discard, io.Discard); got != c.code {
			t.Errorf("%s: exit code %d, want %d", c.args, got, c.code)
		}
	}
}

// extract writes mail to a file without access to a node, and returns the command
// that loads the file without the identity.
func (o *outside) extract(d *demo.Cluster, selection ...string) (load []string) {
	o.t.Helper()
	file := filepath.Join(o.t.TempDir(), "mail")
	key := o.ok(append([]string{"backup", "restore", "--repo", o.repo, "--identity", o.id, "--account", d.Info.Account.Address, "--out", file}, selection...)...)
	testkit.NoError(o.t, os.WriteFile(file+".key", []byte(key), 0o600))
	return []string{"backup", "load", file, "--password-file", file + ".key", "--config", d.Info.Nodes[len(d.Info.Nodes)/2].Config}
}

// addNewOwner gives an address that is held for its former owner to a new account.
func (o *outside) addNewOwner(address, config string) {
	o.t.Helper()
	password := filepath.Join(o.t.TempDir(), "password")
	testkit.NoError(o.t, os.WriteFile(password, []byte("another password\n"), 0o600))
	o.ok("address", "release", address, "--config", config)
	o.ok("account", "add", address, "--password-file", password, "--config", config)
}

// An address may pass to another person between the backup and the restore.
func TestLoadIntoNewOwner(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	address, config := d.Info.Account.Address, d.Info.Nodes[0].Config
	c := o.imap(d.Info.Nodes[0], d.Info.Account)
	testkit.NoError(t, c.Create("Kept", nil).Wait())
	testkit.NoError(t, c.Close())
	o.pull(o.grant(d, "outside"))
	load := o.extract(d)
	back := append(o.extract(d, "--mailbox", "Kept"), "--back")
	renamed := "renamed" + address
	o.ok("account", "rename", address, renamed, "--config", config)
	o.ok("address", "remove", address, "--config", config)
	o.addNewOwner(address, config)

	for _, args := range [][]string{load, back} {
		said, code := o.typed("", args...)
		if code != exit.NotAllowed || !strings.Contains(said, "--to") {
			t.Errorf("%q: exit code %d: %s", args, code, said)
		}
	}
	o.ok(append(load, "--to", renamed)...)
	o.ok(append(back, "--to", address)...)
}
