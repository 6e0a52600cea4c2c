package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/mailstore/backup/repo"
)

// outside is a host with a repository, beside a cluster.
type outside struct {
	t    *testing.T
	exe  string
	dir  string
	repo string
	id   string // file of the age identity
	to   string
	rng  *rand.Rand
	sent int
	slow time.Duration // how much longer than usual nodes may take to be complete
}

func newOutside(t *testing.T) *outside {
	t.Helper()
	if testing.Short() {
		t.Skip("runs whole clusters")
	}
	dir := t.TempDir()
	me, err := os.Executable()
	testkit.NoError(t, err)
	o := &outside{t: t, dir: dir, exe: filepath.Join(dir, "altmail"), repo: filepath.Join(dir, "repo"), id: filepath.Join(dir, "identity"), rng: rand.New(rand.NewPCG(1, 2))}
	testkit.NoError(t, os.Symlink(me, o.exe)) // TestMain makes it the command by its name
	id, err := age.GenerateX25519Identity()
	testkit.NoError(t, err)
	testkit.NoError(t, os.WriteFile(o.id, []byte(id.String()+"\n"), 0o600))
	o.to = id.Recipient().String()
	return o
}

// demo returns a demo cluster in a folder.
func (o *outside) demo(name string) *demo.Cluster {
	o.t.Helper()
	d := &demo.Cluster{Context: o.t.Context(), Stderr: io.Discard, Exe: o.exe, Dir: filepath.Join(o.dir, name)}
	o.t.Cleanup(d.Stop)
	return d
}

// run runs the command and returns its output and exit code.
func (o *outside) run(args ...string) (string, int) {
	o.t.Helper()
	cmd := exec.Command(o.exe, args...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	var ee *exec.ExitError
	if err != nil && !errors.As(err, &ee) {
		o.t.Fatal(err)
	}
	if err != nil {
		o.t.Logf("altmail %s: %v: %s", strings.Join(args[:2], " "), err, errs.String())
	}
	return out.String(), cmd.ProcessState.ExitCode()
}

func (o *outside) ok(args ...string) string {
	o.t.Helper()
	out, code := o.run(args...)
	if code != exit.Done {
		o.t.Fatalf("altmail %s: exit code %d: %s", strings.Join(args, " "), code, out)
	}
	return out
}

func (o *outside) grant(d *demo.Cluster, name string) (credential string) {
	o.t.Helper()
	credential = filepath.Join(o.dir, name+".json")
	o.ok("backup", "grant", "add", name, "--config", d.Info.Nodes[0].Config, "--recipient", o.to, "--out", credential)
	return credential
}

type pulled struct {
	Snapshot                            string
	Moved, Metadata, Lists, New, Bodies int64
}

func (o *outside) pull(credential string) (p pulled) {
	o.t.Helper()
	testkit.NoError(o.t, json.Unmarshal([]byte(o.ok("backup", "pull", "--json", "--credential", credential, "--repo", o.repo)), &p))
	return p
}

// deliver sends a message of random letters by SMTP.
func (o *outside) deliver(n *demo.Node, to string, size int) {
	o.t.Helper()
	o.sent++
	text := make([]byte, size)
	for i := range text {
		if text[i] = 'a' + byte(o.rng.IntN(26)); i%70 == 69 {
			text[i] = '\n'
		}
	}
	msg := fmt.Sprintf("Subject: message %d\r\nMessage-ID: <%d@example.org>\r\n\r\n%s\r\n", o.sent, o.sent, strings.ReplaceAll(string(text), "\n", "\r\n"))
	c, err := smtp.Dial(n.SMTP)
	testkit.NoError(o.t, err)
	defer c.Close()
	testkit.NoError(o.t, c.Mail("you@example.org"))
	testkit.NoError(o.t, c.Rcpt(to))
	w, err := c.Data()
	testkit.NoError(o.t, err)
	_, err = io.WriteString(w, msg)
	testkit.NoError(o.t, err)
	testkit.NoError(o.t, w.Close())
	testkit.NoError(o.t, c.Quit())
}

func (o *outside) imap(n *demo.Node, a demo.Account) *imapclient.Client {
	o.t.Helper()
	c, err := imapclient.DialTLS(n.IMAPS, &imapclient.Options{TLSConfig: &tls.Config{InsecureSkipVerify: true}})
	testkit.NoError(o.t, err)
	testkit.NoError(o.t, c.Login(a.Address, a.Password).Wait())
	return c
}

// mail is what a client sees of an account: a line a message, and one a
// mailbox.
func (o *outside) mail(n *demo.Node, a demo.Account) (messages, boxes map[string]string) {
	o.t.Helper()
	c := o.imap(n, a)
	defer c.Close()
	messages, boxes = map[string]string{}, map[string]string{}
	list, err := c.List("", "*", nil).Collect()
	testkit.NoError(o.t, err)
	for _, l := range list {
		s, err := c.Select(l.Mailbox, &imap.SelectOptions{ReadOnly: true}).Wait()
		testkit.NoError(o.t, err)
		boxes[l.Mailbox] = fmt.Sprint(s.UIDValidity)
		if s.NumMessages == 0 {
			continue
		}
		whole := &imap.FetchItemBodySection{Peek: true}
		ms, err := c.Fetch(imap.SeqSet{{Start: 1, Stop: 0}}, &imap.FetchOptions{
			UID: true, Flags: true, InternalDate: true, RFC822Size: true, BodySection: []*imap.FetchItemBodySection{whole},
		}).Collect()
		testkit.NoError(o.t, err)
		for _, m := range ms {
			var flags []string
			for _, f := range m.Flags {
				if f != "\\Recent" {
					flags = append(flags, string(f))
				}
			}
			slices.Sort(flags)
			messages[fmt.Sprintf("%s/%d", l.Mailbox, m.UID)] = fmt.Sprintf("%v %s %d %x", flags, m.InternalDate.UTC(), m.RFC822Size, sha256.Sum256(m.FindBodySection(whole)))
		}
	}
	return messages, boxes
}

// destroy kills every node of a cluster and deletes its data.
func (o *outside) destroy(d *demo.Cluster) {
	o.t.Helper()
	for _, n := range d.Info.Nodes {
		if pid, ok := datadir.LockOwner(n.DataDir); ok {
			testkit.NoError(o.t, syscall.Kill(pid, syscall.SIGKILL))
		}
	}
	for _, n := range d.Info.Nodes {
		if done := d.Done(n); done != nil {
			<-done
		}
	}
	testkit.NoError(o.t, os.RemoveAll(d.Dir))
}

// killRestores kills a restore after each step, when a file or folder appears, and
// reruns the command on the leftovers.
func (o *outside) killRestores(restore []string, n *demo.Node) {
	o.t.Helper()
	for _, name := range []string{planFile, "keyring", "state", "journal", "bodies"} {
		cmd := exec.Command(o.exe, restore...)
		testkit.NoError(o.t, cmd.Start())
		tick := time.NewTicker(time.Millisecond)
		deadline := time.Now().Add(patience)
		for {
			<-tick.C
			if _, err := os.Stat(filepath.Join(n.DataDir, name)); err == nil {
				break
			}
			if time.Now().After(deadline) {
				o.t.Fatalf("a restore makes no %s", name)
			}
		}
		tick.Stop()
		testkit.NoError(o.t, cmd.Process.Kill())
		if err := cmd.Wait(); err == nil || cmd.ProcessState.ExitCode() != -1 {
			o.t.Fatalf("the restore that was to end at %s: %v", name, err)
		}
	}
}

// restored makes a cluster out of the repository.
func (o *outside) restored(name string, args ...string) *demo.Cluster {
	o.t.Helper()
	d := o.demo(name)
	for i := range 3 {
		n, err := d.Configure(fmt.Sprintf("new%d", i+1))
		testkit.NoError(o.t, err)
		d.Info.Nodes = append(d.Info.Nodes, n)
	}
	first := d.Info.Nodes[0]
	restore := append([]string{"backup", "restore", "--config", first.Config, "--repo", o.repo, "--identity", o.id}, args...)
	o.killRestores(restore, first)
	o.t.Log(o.ok(restore...))
	if _, code := o.run(restore...); code != exit.NotAllowed {
		o.t.Errorf("restoring over what was restored: exit code %d", code)
	}
	for i, n := range d.Info.Nodes {
		testkit.NoError(o.t, d.AddNode(i, n))
		if i == 0 {
			testkit.NoError(o.t, d.WaitHealthy(1, patience))
		}
	}
	testkit.NoError(o.t, d.WaitHealthy(3, 2*patience+o.slow))
	if out := o.ok("cluster", "open", "--config", d.Info.Nodes[2].Config); out != "logins are open, after a restore\n" {
		o.t.Errorf("open: %q", out)
	}
	if out, _ := o.run("domain", "dns", "altmail.example", "--config", first.Config); strings.Count(out, "._domainkey.") != 2 {
		o.t.Errorf("the DKIM keys were not restored: %q", out)
	}
	return d
}

// TestBackup pulls a cluster twice, destroys it and restores it into new nodes. A
// client that was in sync continues.
func TestBackup(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(3))
	acc := d.Info.Account
	for i := range 120 {
		o.deliver(d.Info.Nodes[i%3], acc.Address, 300+o.rng.IntN(5000))
	}
	// A second node has an index only once the record of the search is in the directory.
	o.checkSearch(d.Info.Nodes[0], acc)
	o.awaitIndex(d.Info.Nodes[1], 120)
	c := o.imap(d.Info.Nodes[1], acc)
	testkit.NoError(t, c.Create("Kept", nil).Wait())
	_, err := c.Select("INBOX", nil).Wait()
	testkit.NoError(t, err)
	var uids imap.UIDSet
	uids.AddRange(10, 20)
	testkit.NoError(t, c.Store(uids, &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{imap.FlagSeen, imap.FlagFlagged, "$Work"}}, nil).Close())
	_, err = c.Copy(uids, "Kept").Wait()
	testkit.NoError(t, err)
	o.ok("account", "set", acc.Address, "--undelete", "3d", "--config", d.Info.Nodes[0].Config)
	var gone imap.UIDSet
	gone.AddRange(1, 5)
	testkit.NoError(t, c.Store(gone, &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{imap.FlagDeleted}}, nil).Close())
	testkit.NoError(t, c.Expunge().Close())
	testkit.NoError(t, c.Close())

	o.putScript(d, "main", "keep;")
	cred := o.grant(d, "outside")
	if _, code := o.run("backup", "grant", "add", "outside", "--config", d.Info.Nodes[1].Config, "--recipient", o.to, "--out", filepath.Join(o.dir, "second")); code != exit.Data {
		t.Errorf("a second grant of that name: exit code %d", code)
	}
	if _, err := os.Stat(filepath.Join(o.dir, "second")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a refused grant left its file behind (%v)", err)
	}
	o.killPulls(cred, 8)
	first := o.pull(cred)

	for i := range 40 {
		o.deliver(d.Info.Nodes[i%3], acc.Address, 30_000)
	}
	next := o.pull(cred)
	all := next.New + next.Metadata + next.Lists
	t.Logf("first %+v; then %d bytes of new bodies, %d of metadata: %d moved (%.3f)", first, next.New, next.Metadata+next.Lists, next.Moved, float64(next.Moved)/float64(all))
	if next.Bodies != 40 || float64(next.Moved) > 1.1*float64(all) {
		t.Errorf("the second pull: %+v", next)
	}
	if out := o.ok("backup", "verify", "--read-data", "--repo", o.repo); !strings.Contains(out, "0 files damaged") {
		t.Error(out)
	}
	near := o.mbsync("first", d.Info.Nodes[0], acc)
	messages, boxes := o.mail(d.Info.Nodes[2], acc)
	if len(messages) != 115+11+40 {
		t.Fatalf("%d messages", len(messages))
	}
	o.destroy(d)

	r := o.restored("b")
	r.Info.Account = acc
	o.hasScript(r, "", "keep;")
	for _, n := range r.Info.Nodes {
		o.awaitIndex(n, 115+40)
	}
	o.checkIndex(r.Info.Nodes[2], acc, 115+40)
	gotMessages, gotBoxes := o.mail(r.Info.Nodes[2], acc)
	if !maps.Equal(gotMessages, messages) {
		t.Fatalf("%d messages instead of %d, or others", len(gotMessages), len(messages))
	}
	if !maps.Equal(gotBoxes, boxes) {
		t.Fatalf("UIDVALIDITY: %v, was %v", gotBoxes, boxes)
	}
	if now := o.mbsync("after", r.Info.Nodes[1], acc); !maps.Equal(now, near) {
		t.Errorf("mbsync had %d files, then %d", len(near), len(now))
	}
	o.deliver(r.Info.Nodes[1], acc.Address, 100)
	after, _ := o.mail(r.Info.Nodes[0], acc)
	for k := range after {
		if _, old := messages[k]; old {
			continue
		}
		var uid uint32
		if _, err := fmt.Sscanf(k, "INBOX/%d", &uid); err != nil || uid < 1<<20 {
			t.Errorf("the new message is %s (%v)", k, err)
		}
	}
	if len(after) != len(messages)+1 {
		t.Errorf("%d messages, then %d", len(messages), len(after))
	}
	if now := o.mbsync("new", r.Info.Nodes[1], acc); len(now) != len(near)+1 && len(near) > 0 {
		t.Errorf("mbsync had %d files, then %d", len(near), len(now))
	}
	// The old credential is of the lost cluster; a new one goes on in the same
	// repository.
	if _, code := o.run("backup", "pull", "--credential", cred, "--repo", o.repo); code == exit.Done {
		t.Error("the credential of the lost cluster pulled")
	}
	cred = o.grant(r, "again")
	if p := o.pull(cred); p.Bodies != 1 {
		t.Errorf("after the restore: %+v", p)
	}
	o.messages(r, messages)
	o.emptied(r, cred)
	o.pruned()
	if out := o.ok("account", "undelete", acc.Address, "--mailbox", "INBOX", "--config", r.Info.Nodes[0].Config); !strings.Contains(out, "restored 5 messages") {
		t.Errorf("the hidden mail of the backup: %s", out)
	}
	o.checkIndex(r.Info.Nodes[0], acc, 115+40)
	o.ok("check", "--config", r.Info.Nodes[0].Config, "--bodies")
}

// messages restores one mailbox, and one message, next to the existing mail.
func (o *outside) messages(d *demo.Cluster, before map[string]string) {
	o.t.Helper()
	acc := d.Info.Account
	args := func(more ...string) []string {
		return append([]string{"backup", "restore", "--config", d.Info.Nodes[1].Config, "--repo", o.repo, "--identity", o.id, "--account", acc.Address}, more...)
	}
	o.t.Log(o.ok(args("--mailbox", "Kept", "--into", "Old")...))
	o.ok(o.extract(d, "--mailbox", "INBOX", "--uid", "12")...)
	for _, c := range []struct {
		what string
		code int
		args []string
	}{
		{"over messages", exit.NotAllowed, args("--mailbox", "Kept", "--into", "Old")},
		{"a mailbox that was not", exit.Data, args("--mailbox", "Never")},
		{"a message that was not", exit.Data, args("--mailbox", "INBOX", "--uid", "3")},
		{"a UID without a mailbox", exit.Usage, args("--uid", "3")},
		{"nobody", exit.NoAccount, append(args()[:len(args())-1], "nobody@altmail.example")},
	} {
		if _, code := o.run(c.args...); code != c.code {
			o.t.Errorf("%s: exit code %d, want %d", c.what, code, c.code)
		}
	}
	now, boxes := o.mail(d.Info.Nodes[2], acc)
	for i, uid := 1, 1; i <= 11; i, uid = i+1, uid+1 {
		got, want := now[fmt.Sprintf("Old/Kept/%d", i)], before[fmt.Sprintf("Kept/%d", uid)]
		if got == "" || got != want {
			o.t.Errorf("message %d of Kept is %q, was %q", i, got, want)
		}
	}
	one := 0
	for k, v := range now {
		if strings.HasPrefix(k, "Restored/") && strings.Contains(k, "/INBOX/") && v == before["INBOX/12"] {
			one++
		}
	}
	if one != 1 {
		o.t.Errorf("%d messages like INBOX/12 in %v", one, slices.Sorted(maps.Keys(boxes)))
	}
	o.ok(args("--mailbox", "Kept", "--into", "Old", "--accept-risk", "duplicate-messages")...)

	// A deleted mailbox comes back as it was.
	if _, code := o.run(args("--mailbox", "Kept", "--back")...); code != exit.NotAllowed {
		o.t.Errorf("back over what is there: exit code %d", code)
	}
	c := o.imap(d.Info.Nodes[0], acc)
	defer c.Close()
	testkit.NoError(o.t, c.Delete("Kept").Wait())
	o.t.Log(o.ok(append(o.extract(d, "--mailbox", "Kept"), "--back")...))
	again, after := o.mail(d.Info.Nodes[2], acc)
	for k, v := range before {
		if strings.HasPrefix(k, "Kept/") && again[k] != v {
			o.t.Errorf("%s is %q, was %q", k, again[k], v)
		}
	}
	if after["Kept"] != boxes["Kept"] || len(after) != len(boxes) {
		o.t.Errorf("mailboxes %v, were %v", after, boxes)
	}
}

// emptied restores a mailbox as it was the moment before somebody emptied it, between
// two pulls.
func (o *outside) emptied(d *demo.Cluster, cred string) {
	o.t.Helper()
	acc := d.Info.Account
	o.pull(cred)
	before, _ := o.mail(d.Info.Nodes[0], acc)
	at := time.Now().Format(time.RFC3339Nano)
	c := o.imap(d.Info.Nodes[1], acc)
	defer c.Close()
	_, err := c.Select("Kept", nil).Wait()
	testkit.NoError(o.t, err)
	var all imap.UIDSet
	all.AddRange(1, 0)
	testkit.NoError(o.t, c.Store(all, &imap.StoreFlags{Op: imap.StoreFlagsAdd, Flags: []imap.Flag{imap.FlagDeleted}}, nil).Close())
	testkit.NoError(o.t, c.Expunge().Close())
	o.ok("backup", "pull", "--quiet", "--logs", "--credential", cred, "--repo", o.repo)
	o.t.Log(o.ok("backup", "restore", "--config", d.Info.Nodes[1].Config, "--repo", o.repo, "--identity", o.id,
		"--account", acc.Address, "--mailbox", "Kept", "--into", "Then", "--at", at))
	now, _ := o.mail(d.Info.Nodes[2], acc)
	had, got := 0, 0
	for k := range before {
		if strings.HasPrefix(k, "Kept/") {
			had++
		}
	}
	for k := range now {
		switch {
		case strings.HasPrefix(k, "Kept/"):
			o.t.Errorf("%s is still there", k)
		case strings.HasPrefix(k, "Then/Kept/"):
			got++
		}
	}
	if had == 0 || got != had {
		o.t.Errorf("%d messages came back of %d", got, had)
	}
	if _, code := o.run("backup", "restore", "--config", d.Info.Nodes[1].Config, "--repo", o.repo, "--identity", o.id,
		"--account", acc.Address, "--at", "2100-01-01T00:00"); code != exit.Data {
		o.t.Errorf("as of a time to come: exit code %d", code)
	}
}

// pruned removes old snapshots. A snapshot that is being restored is removed only
// afterwards, and one whose restore was killed stays.
func (o *outside) pruned() {
	o.t.Helper()
	ctx := o.t.Context()
	r, err := repo.Open(ctx, repo.NewDir(vfs.Default, o.repo))
	testkit.NoError(o.t, err)
	snapshots := func() (names []string) {
		all, _, err := r.Snapshots(ctx)
		testkit.NoError(o.t, err)
		for _, s := range all {
			names = append(names, s.Name)
		}
		return names
	}
	before := snapshots()
	done, err := r.Reading(ctx, time.Now(), &repo.Snapshot{Name: before[0]})
	testkit.NoError(o.t, err)
	o.ok("backup", "prune", "--keep-daily", "1", "--repo", o.repo)
	if now := snapshots(); len(now) >= len(before) || !slices.Contains(now, before[0]) {
		o.t.Errorf("while the first one of %q is restored there are %q", before, now)
	}
	testkit.NoError(o.t, done())
	o.ok("backup", "prune", "--keep-daily", "1", "--repo", o.repo)
	if now := snapshots(); slices.Contains(now, before[0]) || !slices.Contains(now, before[len(before)-1]) {
		o.t.Errorf("after that there are %q", now)
	}
}

// killPulls kills pullers at random points; the repository is valid each time.
func (o *outside) killPulls(cred string, n int) {
	o.t.Helper()
	for range n {
		cmd := exec.Command(o.exe, "backup", "pull", "--quiet", "--credential", cred, "--repo", o.repo)
		testkit.NoError(o.t, cmd.Start())
		after := time.NewTimer(time.Duration(5+o.rng.IntN(150)) * time.Millisecond)
		<-after.C
		testkit.NoError(o.t, cmd.Process.Kill())
		// Killed, or done just before.
		if err := cmd.Wait(); err != nil && cmd.ProcessState.ExitCode() != -1 {
			o.t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(o.repo, "repo")); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		o.ok("backup", "verify", "--read-data", "--repo", o.repo)
	}
}

// mbsync syncs into a Maildir and returns the files in it with their times, nil
// where mbsync is not installed.
func (o *outside) mbsync(step string, n *demo.Node, a demo.Account) map[string]string {
	o.t.Helper()
	path, err := exec.LookPath("mbsync")
	if err != nil {
		o.t.Log("mbsync is not installed")
		return nil
	}
	host, port, err := net.SplitHostPort(n.IMAPS)
	testkit.NoError(o.t, err)
	home := filepath.Join(o.dir, "mbsync")
	testkit.NoError(o.t, os.MkdirAll(filepath.Join(home, "mail"), 0o700))
	cert := filepath.Join(home, step+".pem")
	testkit.NoError(o.t, os.WriteFile(cert, serverCertificate(o.t, n.IMAPS), 0o600))
	rc := fmt.Sprintf("IMAPAccount a\nHost %s\nPort %s\nUser %s\nPass %s\nSSLType IMAPS\nCertificateFile %s\nAuthMechs LOGIN\n\n"+
		"IMAPStore far\nAccount a\n\nMaildirStore near\nPath %s/mail/\nInbox %s/mail/INBOX\nSubFolders Verbatim\n\n"+
		"Channel all\nFar :far:\nNear :near:\nPatterns *\nCreate Near\nExpunge Both\nSyncState *\n", host, port, a.Address, a.Password, cert, home, home)
	testkit.NoError(o.t, os.WriteFile(filepath.Join(home, "rc"), []byte(rc), 0o600))
	ctx, cancel := context.WithTimeout(o.t.Context(), 2*time.Minute+o.slow)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, "-c", filepath.Join(home, "rc"), "-a", "-V")
	cmd.Env = append(os.Environ(), "HOME="+home)
	out, err := cmd.CombinedOutput()
	if err != nil || step != "first" && bytes.Contains(out, []byte("UIDVALIDITY")) {
		o.t.Fatalf("mbsync, %s: %v: %s", step, err, out)
	}
	files := map[string]string{}
	testkit.NoError(o.t, filepath.WalkDir(filepath.Join(home, "mail"), func(p string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || strings.HasPrefix(e.Name(), ".") {
			return err
		}
		st, err := e.Info()
		if err == nil {
			files[p] = st.ModTime().String()
		}
		return err
	}))
	return files
}

// serverCertificate returns what a listener shows, as PEM.
func serverCertificate(t *testing.T, addr string) []byte {
	t.Helper()
	c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true})
	testkit.NoError(t, err)
	defer c.Close()
	return pemCertificate(c.ConnectionState().PeerCertificates[0].Raw)
}

func pemCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}
