package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/rogpeppe/go-internal/testscript"

	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/server"
)

// releasesDir has an archive for each release, with a data directory and a backup that it wrote.
const releasesDir = "testdata/releases"

var writeRelease = flag.Bool("write-release", false, "let TestWriteRelease save the test data of this version")

func findOwnArchive() string {
	return filepath.Join(releasesDir, server.Release()+".zip")
}

// TestReadReleases checks that this build restores the backup of every release. It must serve the data
// directory too, or refuse it unchanged if that would skip a release.
func TestReadReleases(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat(findOwnArchive()); err != nil {
		t.Errorf("this version has no test data; see docs/release.md: %v", err)
	}
	archives, err := filepath.Glob(filepath.Join(releasesDir, "*.zip"))
	testkit.NoError(t, err)
	commands := listScriptCommands()
	commands["samemail"] = cmdSameMail
	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			t.Parallel() // otherwise the script waits for all other tests, and the next one for it
			testscript.Run(t, testscript.Params{
				Files: []string{filepath.Join(releasesDir, "read.txtar")},
				Cmds:  commands,
				Condition: func(name string) (bool, error) {
					if name == "level2" {
						return filepath.Base(archive) != "0.1.0.zip", nil
					}
					return checkCondition(name)
				},
				Setup: func(env *testscript.Env) error {
					provideNameServer(t, env)
					return unpackRelease(archive, env.WorkDir)
				},
			})
		})
	}
}

// uidNextField matches the one field of a manifest that a restore changes.
var uidNextField = regexp.MustCompile(`"uid_next":\d+`)

// cmdSameMail checks that two exports have the same mailboxes, UIDs, flags and bytes: samemail MANIFEST MANIFEST.
func cmdSameMail(ts *testscript.TestScript, _ bool, args []string) {
	got := uidNextField.ReplaceAllString(ts.ReadFile(args[0]), "")
	want := uidNextField.ReplaceAllString(ts.ReadFile(args[1]), "")
	if got != want {
		ts.Fatalf("the account has\n%s\nwant\n%s", got, want)
	}
}

// unpackRelease unpacks an archive, and checks that its sample configuration is still valid.
func unpackRelease(archive, dir string) error {
	files, err := zip.OpenReader(archive)
	if err != nil {
		return err
	}
	defer files.Close()
	err = os.CopyFS(dir, files)
	if err != nil {
		return err
	}
	_, err = config.Load(filepath.Join(dir, "sample.toml"))
	return err
}

// TestWriteRelease plays the script that makes the test data of a release. It saves them only with
// -write-release, and never replaces an archive.
func TestWriteRelease(t *testing.T) {
	t.Parallel()
	identity, err := age.GenerateX25519Identity()
	testkit.NoError(t, err)
	commands := listScriptCommands()
	commands["archive"] = cmdArchive
	commands["expunge"] = cmdExpunge
	testscript.Run(t, testscript.Params{
		Files: []string{filepath.Join(releasesDir, "write.txtar")},
		Cmds:  commands,
		Setup: func(env *testscript.Env) error {
			provideNameServer(t, env)
			env.Setenv("RECIPIENT", identity.Recipient().String())
			return os.WriteFile(filepath.Join(env.WorkDir, "release", "identity"), []byte(identity.String()+"\n"), 0o600)
		},
	})
}

// cmdExpunge deletes all mail in an account's INBOX, with the password in the file pw: expunge NAME ADDRESS.
func cmdExpunge(ts *testscript.TestScript, _ bool, args []string) {
	c, err := client.DialIMAP(plain(ts, args[0], "imap"), args[1], strings.TrimSpace(ts.ReadFile("pw")), time.Minute)
	ts.Check(err)
	defer c.Close()
	for _, command := range []string{"SELECT INBOX", `STORE 1:* +FLAGS (\Deleted)`, "EXPUNGE"} {
		_, err := c.Do(command)
		ts.Check(err)
	}
}

// cmdArchive packs a directory as the test data of this version: archive DIR.
func cmdArchive(ts *testscript.TestScript, _ bool, args []string) {
	var packed bytes.Buffer
	w := zip.NewWriter(&packed)
	ts.Check(w.AddFS(os.DirFS(ts.MkAbs(args[0]))))
	ts.Check(w.Close())
	if !*writeRelease {
		return
	}
	if _, err := os.Stat(findOwnArchive()); !errors.Is(err, fs.ErrNotExist) {
		ts.Fatalf("%s exists, and the test data of a release must never change", findOwnArchive())
	}
	ts.Check(os.WriteFile(findOwnArchive(), packed.Bytes(), 0o644))
}

func TestChangelogHasThisVersion(t *testing.T) {
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	testkit.NoError(t, err)
	if !strings.Contains(string(changelog), "\n## "+server.Release()+"\n") {
		t.Errorf("CHANGELOG.md has no section for %s", server.Release())
	}
}
