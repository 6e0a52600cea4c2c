package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/offload/offloadtest"
)

// drilling is the backup of a cluster with offloaded, recoverable, preserved, locked and queued mail.
type drilling struct {
	*offloading
	temp     string             // for --temp-dir
	vault    *offloadtest.Store // holds a second repository
	contacts atomic.Int64       // connections to the smarthost and the cluster, and requests to its bucket
}

func TestBackupDrill(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := &drilling{
		offloading: &offloading{outside: newOutside(t), store: offloadtest.NewStore(t)},
		temp:       t.TempDir(),
		vault:      offloadtest.NewStore(t),
	}
	o.fillCluster()
	o.expect(nil, exit.Done, "backup pull --credential DIR/vault.json --repo REPO")
	o.expect(nil, exit.Done, "backup pull --credential DIR/vault.json --repo-keys KEYS --repo "+o.vault.Address+"/backup")
	o.store.SetFault(offloadtest.Refuse)
	o.expect(nil, exit.Partly, "backup pull --credential DIR/vault.json --repo DIR/partial")
	o.store.SetFault(nil)
	o.store.DeleteObject(o.store.ListBodies()[0])
	o.awaitOutput(o.node, "bucket repair --repo DIR/partial --accept-risk lose-messages", "1 body declared lost")
	o.awaitOutput(nil, "backup pull --credential DIR/vault.json --repo DIR/lost --json", `"unavailable": 0`)
	o.replaceClusterWithTraps()

	o.checkIntactBackup()
	o.checkRefusals()
	o.checkDamage()
	o.checkSignals()
	o.checkClosedOutput()
	o.checkFailedDatabase()
	if n := o.contacts.Load(); n != 0 {
		t.Errorf("the drills made %d connections to the smarthost, the cluster or its bucket", n)
	}
}

func (o *drilling) fillCluster() {
	o.keys, o.cluster = filepath.Join(o.dir, "keys"), o.demo("a")
	keys, err := json.Marshal(offloadtest.Keys)
	testkit.NoError(o.t, err)
	testkit.NoError(o.t, os.WriteFile(o.keys, keys, 0o600))
	testkit.NoError(o.t, os.WriteFile(filepath.Join(o.dir, "password"), []byte("correct horse battery staple\n"), 0o600))
	o.cluster.Smarthost = o.listenForContacts("127.0.0.1:0")
	testkit.NoError(o.t, o.cluster.Start(1))
	o.node, o.account = o.cluster.Info.Nodes[0], o.cluster.Info.Account
	n, address := o.node, o.account.Address

	o.expect(n, exit.Done, "account set --undelete 3d "+address)
	for _, size := range []int{20_000, 30_000, 100} {
		o.deliver(n, address, size)
	}
	until := time.Now().AddDate(0, 1, 0).Format(time.DateOnly)
	o.expect(n, exit.Done, "account preserve --reason order --until "+until+" "+address)
	o.expungeMessage(1)
	o.expect(n, exit.Done, "account deleted purge "+address) // only the preservation keeps it now
	o.expungeMessage(2)

	o.expect(n, exit.Done, "account add locked@altmail.example --password-file DIR/password")
	o.expect(n, exit.Done, "account lock locked@altmail.example --password-file DIR/password")
	o.deliver(n, "locked@altmail.example", 100)

	o.expect(n, exit.Done, "address forward "+address+" friend@example.net") // the user gets a notice
	o.deliver(n, address, 100)
	o.awaitOutput(n, "queue list", "friend@example.net")

	o.grant(o.cluster, "vault")
	o.expect(n, exit.Done, "config set store.erase_within 1m")
	o.expect(n, exit.Done, "bucket attach BUCKET --s3-keys KEYS --min-size 4KiB")
	o.expect(n, exit.Done, "bucket set --after 0s --timeout 10m", "in the bucket")
	o.awaitOutput(n, "bucket status --json", `"local_bodies": "4"`) // the node has freed the two large ones
}

func (o *drilling) expungeMessage(uid imap.UID) {
	c := o.imap(o.node, o.account)
	_, err := c.Select("INBOX", nil).Wait()
	testkit.NoError(o.t, err)
	deleted := &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{imap.FlagDeleted}}
	testkit.NoError(o.t, c.Store(imap.UIDSetNum(uid), deleted, nil).Close())
	testkit.NoError(o.t, c.Expunge().Close())
	testkit.NoError(o.t, c.Close())
}

// listenForContacts counts and closes the connections to an address, which it returns with its port.
func (o *drilling) listenForContacts(address string) string {
	l, err := net.Listen("tcp", address)
	testkit.NoError(o.t, err)
	o.t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			o.contacts.Add(1)
			conn.Close()
		}
	}()
	return l.Addr().String()
}

// replaceClusterWithTraps destroys the cluster, and counts contacts from then on.
func (o *drilling) replaceClusterWithTraps() {
	cfg, err := loadConfig(o.node.Config)
	testkit.NoError(o.t, err)
	o.destroy(o.cluster)
	o.listenForContacts(cfg.Cluster.Listen)
	o.store.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		o.contacts.Add(1)
		return offloadtest.Refuse(w, r)
	})
	o.contacts.Store(0)
}

// readTree returns the files below a directory by path.
func (o *drilling) readTree(dir string) map[string][]byte {
	files := map[string][]byte{}
	testkit.NoError(o.t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		files[path], err = os.ReadFile(path)
		return err
	}))
	return files
}

// expectDrill runs a drill that must print the texts and leave nothing behind.
func (o *drilling) expectDrill(code int, flags string, texts ...string) {
	o.t.Helper()
	o.expect(nil, code, "backup drill --temp-dir "+o.temp+" "+flags, texts...)
	o.expectNothingLeft()
}

func (o *drilling) expectNothingLeft() {
	o.t.Helper()
	left, err := os.ReadDir(o.temp)
	testkit.NoError(o.t, err)
	if len(left) > 0 {
		o.t.Fatalf("the drill left %v", left)
	}
}

func (o *drilling) checkIntactBackup() {
	before := o.readTree(o.repo)
	o.expectDrill(exit.Done, "--repo REPO --identity IDENTITY",
		"read 1 account, 5 messages (2 of them deleted, but kept), 5", "1 locked account with 1 message", "passed")
	o.expectDrill(exit.Done, "--repo REPO --identity IDENTITY --json --snapshot "+o.openSnapshot().Short(),
		`"accounts": 1,`, `"messages": 5,`, `"locked_accounts": 1,`, `"age_seconds": `, `"problems": []`)
	if !maps.EqualFunc(before, o.readTree(o.repo), bytes.Equal) {
		o.t.Error("the drill changed the repository")
	}
	o.expectDrill(exit.Done, "--repo DIR/lost --identity IDENTITY", "1 message without a body", "before the pull")
}

func (o *drilling) checkRefusals() {
	other, err := age.GenerateX25519Identity()
	testkit.NoError(o.t, err)
	testkit.NoError(o.t, os.WriteFile(filepath.Join(o.dir, "other"), []byte(other.String()), 0o600))
	o.expectDrill(exit.NotAllowed, "--repo REPO --identity DIR/other", "this identity cannot decrypt")
	o.expectDrill(exit.Data, "--repo REPO --identity KEYS", "not an age identity")
	o.expectDrill(exit.NotAllowed, "--repo REPO --identity IDENTITY --ca "+strings.Repeat("ab", 32), "expected CA")
	o.expectDrill(exit.Data, "--repo REPO --identity IDENTITY --snapshot 2020-01-01", "no snapshot is that old")
	o.expect(nil, exit.Usage, "backup drill --repo REPO --identity IDENTITY --temp-dir DIR/none", "--temp-dir")
}

func (o *drilling) openRepo() *repo.Repo {
	r, err := repo.Open(o.t.Context(), repo.NewDir(vfs.Default, o.repo))
	testkit.NoError(o.t, err)
	return r
}

func (o *drilling) openSnapshot() *repo.Snapshot {
	s, err := o.openRepo().Find(o.t.Context(), "latest")
	testkit.NoError(o.t, err)
	return s
}

// locateObject returns the pack of an object, and the offset of a byte of the object in it.
func (o *drilling) locateObject(kind repo.Kind, id repo.ID) (path string, offset int) {
	data, err := o.openRepo().Get(o.t.Context(), kind, id)
	testkit.NoError(o.t, err)
	for path, pack := range o.readTree(filepath.Join(o.repo, "packs")) {
		if at := bytes.Index(pack, data); at >= 0 {
			return path, at + len(data)/2
		}
	}
	o.t.Fatalf("no pack has the object %s", id)
	return "", 0
}

// expectDamage changes a byte of a file in the repository, or removes the file if offset is
// negative. It runs a drill, and repairs the file.
func (o *drilling) expectDamage(path string, offset, code int, texts ...string) {
	o.t.Helper()
	intact, err := os.ReadFile(path)
	testkit.NoError(o.t, err)
	testkit.NoError(o.t, os.Remove(path))
	if offset >= 0 {
		damaged := bytes.Clone(intact)
		damaged[offset] ^= 1
		testkit.NoError(o.t, os.WriteFile(path, damaged, 0o600))
	}
	o.expectDrill(code, "--repo REPO --identity IDENTITY", texts...)
	testkit.NoError(o.t, os.WriteFile(path, intact, 0o600))
}

func (o *drilling) checkDamage() {
	const removed = -1
	s := o.openSnapshot()
	pack, offset := o.locateObject(repo.KindSealed, s.Core.Head)
	o.expectDamage(pack, offset, exit.Data, "the keys of the snapshot", "damaged")
	o.expectDamage(pack, removed, exit.Data, "the keys of the snapshot", "not in the repository")
	for i, part := range s.Parts {
		group := fmt.Sprintf("cannot be restored: group %d", s.Core.Groups[i].Group)
		pack, offset := o.locateObject(repo.KindSealed, repo.IDs(part.Chunks)[0])
		o.expectDamage(pack, offset, exit.Data, group, "damaged")
		o.expectDamage(pack, removed, exit.Data, filepath.Base(pack), "not in the repository")

		// These are the bodies of visible, deleted, locked and queued mail.
		bodies, err := o.openRepo().Bodies(o.t.Context(), s, i)
		testkit.NoError(o.t, err)
		for _, body := range bodies {
			pack, offset := o.locateObject(repo.KindBody, body.ID)
			o.expectDamage(pack, offset, exit.Partly, "the drill failed: 1 body is damaged or missing")
		}
		if len(bodies) > 0 {
			pack, offset := o.locateObject(repo.KindList, repo.IDs(part.Lists)[0])
			o.expectDamage(pack, offset, exit.Data, group, "damaged")
		}
	}
	o.expectDrill(exit.Partly, "--repo DIR/partial --identity IDENTITY",
		"2 bodies are damaged or missing", o.account.Address+": 2 messages without a body")

	for index := range o.readTree(filepath.Join(o.repo, "index")) {
		o.expectDamage(index, 20, exit.Partly, "the drill failed: index/")
	}
	manifest := filepath.Join(o.repo, s.Name)
	o.expectDamage(manifest, 20, exit.Data, "invalid snapshot: checksum", "no readable snapshot")
	o.expectDamage(manifest, removed, exit.Data, "no readable snapshot")
	o.expectDamage(filepath.Join(o.repo, "repo"), removed, exit.Data, "repository")

	// An older snapshot must not stand in for an unreadable one.
	testkit.NoError(o.t, os.WriteFile(manifest+"0", []byte("damaged"), 0o600))
	o.expectDrill(exit.Partly, "--repo REPO --identity IDENTITY", "the drill failed: "+s.Name+"0")
}

func (o *drilling) formatVaultFlags() string {
	return fmt.Sprintf("--repo %s/backup --repo-keys %s --identity %s", o.vault.Address, o.keys, o.id)
}

// prepareVaultDrill returns the process of a drill from the second repository, not yet started.
func (o *drilling) prepareVaultDrill() *exec.Cmd {
	args := strings.Fields("backup drill --temp-dir " + o.temp + " " + o.formatVaultFlags())
	return exec.CommandContext(o.t.Context(), o.exe, args...)
}

// checkClosedOutput runs a drill whose messages go to a pipe that nobody reads, as after `| head -1`.
func (o *drilling) checkClosedOutput() {
	o.vault.SetFault(nil)
	reader, writer, err := os.Pipe()
	testkit.NoError(o.t, err)
	defer writer.Close()
	testkit.NoError(o.t, reader.Close())
	cmd := o.prepareVaultDrill()
	cmd.Stderr = writer
	if err := cmd.Run(); err != nil {
		o.t.Errorf("with a closed pipe: %v", err)
	}
	o.expectNothingLeft()
}

// checkFailedDatabase keeps the temporary database from creating its next manifest, as a full disk
// does. Pebble returns no error for that, but gives up.
func (o *drilling) checkFailedDatabase() {
	var once sync.Once
	o.vault.SetFault(func(http.ResponseWriter, *http.Request) bool {
		states, err := filepath.Glob(filepath.Join(o.temp, "*", "state"))
		if err != nil {
			o.t.Error(err)
		}
		for _, state := range states {
			once.Do(func() { o.blockManifests(state) })
		}
		return false
	})
	cmd := o.prepareVaultDrill()
	out, err := cmd.CombinedOutput()
	isExplained := bytes.Contains(out, []byte("altmail: write the temporary folder: pebble: MANIFEST"))
	if cmd.ProcessState.ExitCode() != exit.NotAllowed || !isExplained {
		o.t.Errorf("the drill ended with %v:\n%.500s", err, out)
	}
	o.expectNothingLeft()
}

// blockManifests puts directories at the names of a database's next manifests.
func (o *drilling) blockManifests(state string) {
	for number := range 50 {
		err := os.MkdirAll(filepath.Join(state, fmt.Sprintf("MANIFEST-%06d", number), "full"), 0o700)
		if err != nil && !errors.Is(err, syscall.ENOTDIR) { // the present manifest is a file
			o.t.Error(err)
		}
	}
}

// checkSignals drills from a bucket that allows no writes, and ends drills at their last read.
func (o *drilling) checkSignals() {
	var reads, holdAt atomic.Int64
	held := make(chan struct{}, 1)
	o.vault.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			o.t.Errorf("the drill sent %s %s to the repository", r.Method, r.URL.Path)
			return offloadtest.Refuse(w, r)
		}
		if !strings.Contains(r.URL.Path, "/packs/") || reads.Add(1) != holdAt.Load() {
			return false
		}
		held <- struct{}{}
		return offloadtest.Hang(w, r)
	})
	o.expectDrill(exit.Done, o.formatVaultFlags(), "passed")
	holdAt.Store(reads.Load())

	signalDrill := func(signal syscall.Signal) int {
		reads.Store(0)
		cmd := o.prepareVaultDrill()
		testkit.NoError(o.t, cmd.Start())
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		select {
		case <-held:
		case err := <-ended:
			o.t.Fatalf("the drill ended before its last read: %v", err)
		}
		testkit.NoError(o.t, cmd.Process.Signal(signal))
		<-ended
		return cmd.ProcessState.ExitCode()
	}
	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
		if code := signalDrill(signal); code != exit.TryAgain {
			o.t.Errorf("after %v: exit code %d", signal, code)
		}
		o.expectNothingLeft()
	}

	signalDrill(syscall.SIGKILL)
	left := o.readTree(o.temp)
	if len(left) == 0 {
		o.t.Fatal("the drill was killed before it wrote a file")
	}
	for path, data := range left {
		for _, text := range []string{"altmail.example", "Subject: message", "friend@", offloadtest.Keys.Secret} {
			if bytes.Contains(data, []byte(text)) {
				o.t.Errorf("after SIGKILL, %s has %q", path, text)
			}
		}
	}
	o.temp = o.t.TempDir()
}

func TestDrillChecksFreeSpace(t *testing.T) {
	err := checkDrillSpace(t.TempDir(), math.MaxInt64)
	if exit.Code(err) != exit.NotAllowed || !strings.Contains(err.Error(), "--temp-dir") {
		t.Errorf("for a snapshot that is larger than the disk: %v", err)
	}
}
