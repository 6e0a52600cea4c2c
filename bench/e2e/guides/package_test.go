//go:build e2e && linux

package guides

import (
	"debug/buildinfo"
	"debug/elf"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

const installPackage = "apt install -y ./altmail_*.deb"

// release is the one build that all tests share.
var release struct {
	sync.Mutex
	dir   string
	built bool
}

func TestMain(m *testing.M) {
	// lintian checks the contact, so the tests must not depend on who made the last commit.
	if err := os.Setenv("MAINTAINER", "A Tester <tester@example.org>"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	m.Run()
	for _, dir := range []string{release.dir, rspamdCache.dir} {
		if err := os.RemoveAll(dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
}

// buildRelease follows "Build the packages", and returns the directory with the packages.
func buildRelease(t *testing.T) string {
	if dir := os.Getenv("ALTMAIL_DIST"); dir != "" {
		return dir
	}
	release.Lock()
	defer release.Unlock()
	if release.dir == "" {
		var err error
		release.dir, err = os.MkdirTemp("", "dist")
		testkit.NoError(t, err)
		shell(t, root, fmt.Sprintf("DIST=%q %s", release.dir, readGuide(t, "docs/release.md").section(t, "Build the packages")[0].text))
		release.built = true
	}
	if !release.built {
		t.Fatal("the release could not be built")
	}
	return release.dir
}

// TestReproducible builds again in another place, with other file modes and times, and beside a file
// that has the name of a link's target.
func TestReproducible(t *testing.T) {
	t.Parallel()
	first, dir := buildRelease(t), t.TempDir()
	shell(t, root, fmt.Sprintf("umask 077; cp -r . %q", dir))
	shell(t, dir, "head -c 100000 /dev/zero >altmail")
	shell(t, dir, fmt.Sprintf("umask 077; TZ=Asia/Tokyo deploy/release amd64; cd dist; sha256sum -c %q/SHA256SUMS", first))
}

func TestPackageContents(t *testing.T) {
	t.Parallel()
	dist, dir := buildRelease(t), t.TempDir()
	t.Log(shell(t, dist, "sha256sum -c SHA256SUMS; lintian --fail-on error *.deb"))
	shell(t, dir, fmt.Sprintf("dpkg -x %q/altmail_*_amd64.deb .", dist))
	version := strings.TrimSuffix(shell(t, dist, "dpkg-deb -f altmail_*_amd64.deb Version"), "-1\n")
	if got := shell(t, dir, "usr/bin/altmail --version"); !strings.HasPrefix(got, "altmail "+version+",") {
		t.Errorf("the package has the version %s, and the program says: %s", version, got)
	}
	f, err := elf.Open(filepath.Join(dir, "usr/bin/altmail"))
	testkit.NoError(t, err)
	defer f.Close()
	if f.Section(".interp") != nil {
		t.Error("the program is not static")
	}
	checkMatches(t, shell(t, dir, "cat usr/share/doc/altmail/copyright"), "The altmail authors", "^==== Go: ", "^==== github.com/hashicorp/raft@")
	if warnings := shell(t, dir, `for page in usr/share/man/*/*; do zcat "$page" | groff -k -man -Tutf8 -ww -z; done`); warnings != "" {
		t.Errorf("the man pages have warnings:\n%s", warnings)
	}
}

// TestArchiveContents checks the files of a release that are not Debian packages.
func TestArchiveContents(t *testing.T) {
	t.Parallel()
	dist, dir := buildRelease(t), t.TempDir()
	shell(t, dir, fmt.Sprintf("dpkg -x %q/altmail_*_amd64.deb .; tar -xf %[1]q/altmail_*_linux_amd64.tar.gz", dist))
	shell(t, dir, "cmp usr/bin/altmail altmail_*/bin/altmail; altmail_*/bin/altmail version")
	shell(t, dir, "grep -q 'END OF TERMS AND CONDITIONS' altmail_*/share/doc/altmail/copyright")
	checkMatches(t, shell(t, dist, "cat SHA256SUMS"), `_linux_amd64\.tar\.gz$`, ` DEPENDENCIES\.txt$`)

	listed := shell(t, dist, "cat DEPENDENCIES.txt")
	checkMatches(t, listed, `^Go +BSD-3-Clause$`, `^github.com/hashicorp/raft@\S+ +MPL-2.0$`, `^github.com/emersion/go-smtp@\S+ +MIT$`)
	info, err := buildinfo.ReadFile(filepath.Join(dir, "usr/bin/altmail"))
	testkit.NoError(t, err)
	for _, module := range info.Deps {
		if !strings.Contains(listed, module.Path+"@"+module.Version+" ") {
			t.Errorf("DEPENDENCIES.txt lacks %s", module.Path)
		}
	}
}

func TestWorkflows(t *testing.T) {
	t.Parallel()
	shell(t, root+"deploy/tools", "go run -modfile actionlint.mod github.com/rhysd/actionlint/cmd/actionlint ../../.github/workflows/*.yml")
}

// TestPackageLife installs, upgrades, removes and purges the package around a node with mail.
func TestPackageLife(t *testing.T) {
	l := enterLab(t, "node1")
	if l == nil {
		return
	}
	check := func(line string, patterns ...string) string {
		t.Helper()
		out := l.check("node1", line)
		checkMatches(t, out, patterns...)
		return out
	}
	const (
		pid     = "systemctl show -P MainPID altmail"
		stopped = pid + " | grep -x 0"
		hasMail = "curl -sSk -u anna@example.se:" + password + " 'imaps://localhost/INBOX;UID=1' | grep 'It stays'"
	)
	check(installPackage+"; dpkg -s postfix; "+stopped, "altmail setup", "^Status: install ok installed")
	check("stat -c '%n %U %a' /etc/altmail /var/lib/altmail; ls -A /etc/altmail | wc -l", "^/etc/altmail altmail 750\n/var/lib/altmail altmail 700\n0$")
	check("systemd-analyze verify altmail.service altmail-backup.{service,timer} altmail-rspamd.{service,socket} altmail-redis.service", `\A\z`)
	check("! systemctl start altmail-backup 2>&1 && test ! -e /srv/altmail-backup", "Assertion failed")
	check("man altmail; man altmail-account; man 5 altmail.toml", "EXIT STATUS", "altmail account add", `message_size = '50MiB'`)
	shell(t, "/run/lab", "cp complete "+workDir)
	for _, sh := range []string{"bash", "zsh"} {
		check("timeout 120 ./complete "+sh+" 'altmail clu' 'altmail domain dkim ro' 'altmail backup pull --cred' 'altmail completion z' 'altmail help acc' 'altmail check --config /etc/hostn'",
			"^altmail cluster$", "^altmail domain dkim rotate$", "^altmail backup pull --credential=?$", "^altmail completion zsh$", "^altmail help account$", "^altmail check --config /etc/hostname$")
	}

	check("altmail config sample | sed 's/^min_nodes = .*/min_nodes = 1/; s/node1.example.net/localhost/' >/etc/altmail/altmail.toml")
	check("runuser -u altmail -- altmail cluster init; systemctl enable --now altmail")
	l.run("node1", "altmail account add anna@example.se")
	check("ln -s /usr/bin/altmail /tmp/sendmail; echo It stays. | runuser -u nobody -- /tmp/sendmail root")
	l.await("node1", hasMail)

	// dpkg runs the same scripts for the same version as for a newer one.
	const upgrade = "dpkg -i altmail_*.deb"
	before := check(pid)
	check("echo 'unknown = 1' >>/etc/altmail/altmail.toml; "+upgrade+"; sed -i '$d' /etc/altmail/altmail.toml", "the old version keeps running")
	if check(pid) != before {
		t.Error("an upgrade restarted a node with a bad configuration")
	}
	if check(upgrade); check(pid) == before {
		t.Error("an upgrade did not restart the node")
	}
	l.await("node1", hasMail)
	check("systemctl stop altmail; " + upgrade + "; " + stopped)
	check("echo | runuser -u nobody -- /tmp/sendmail root", "the message waits in /var/spool/altmail-sendmail")

	check("systemctl start altmail; dpkg --remove altmail; test ! -e /usr/bin/altmail; " + stopped)
	check("dpkg --purge altmail; id altmail; find /etc/systemd -name 'altmail*' | wc -l", "/var/lib/altmail is kept", "^0$")
	check(upgrade + "; " + stopped + "; systemctl start altmail")
	l.await("node1", hasMail)
}

// TestOtherDataDir sets a node up outside the directory that the unit may write to.
func TestOtherDataDir(t *testing.T) {
	l := enterLab(t, "node1")
	if l == nil {
		return
	}
	const setup = "altmail setup --domain example.se --contact postmaster@example.se --data-dir "
	checkMatches(t, l.check("node1", "dpkg -i altmail_*.deb; "+setup+"/home/mail || ls -A /etc/altmail | wc -l"), "such as /srv/altmail\n0$")
	l.check("node1", setup+"'/srv/my mail'; systemctl is-active altmail")
}
