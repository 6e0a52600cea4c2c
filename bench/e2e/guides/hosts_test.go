//go:build e2e && linux

package guides

import (
	"debug/elf"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// buildRelease follows "Build a release" in a copy of the repository, and returns
// the directory with the program. $ALTMAIL_BIN names a program to use instead.
func buildRelease(t *testing.T) string {
	dir := t.TempDir()
	if bin := os.Getenv("ALTMAIL_BIN"); bin != "" {
		shell(t, dir, fmt.Sprintf("cp %q altmail; sha256sum altmail >SHA256SUMS", bin))
		return dir
	}
	shell(t, root, fmt.Sprintf("cp -r . %q", dir))
	version := ""
	for _, c := range readGuide(t, "docs/operations.md").section(t, "Build a release") {
		version = shell(t, dir, c.text)
	}
	if want := strings.TrimSpace(shell(t, dir, "git describe --tags --always")); !strings.HasPrefix(version, "altmail "+want) {
		t.Errorf("the version is %q, want %s", version, want)
	}
	f, err := elf.Open(dir + "/altmail")
	must(t, err)
	defer f.Close()
	if f.Section(".interp") != nil {
		t.Error("the program is not static")
	}
	return dir
}

// TestThreeHosts installs a release by docs/operations.md and then works through the
// other guides. It runs itself again in new namespaces.
func TestThreeHosts(t *testing.T) {
	if release := os.Getenv("GUIDES_RELEASE"); release != "" {
		followGuides(t, release)
		return
	}
	const probe = "ip link add type bridge; ip link add type veth; mount -t overlay -o lowerdir=/etc:/usr overlay /mnt"
	if out, err := exec.Command("unshare", "--net", "--pid", "--fork", "--mount-proc", "sh", "-ec", probe).CombinedOutput(); err != nil {
		t.Skipf("needs root, namespaces, veth and overlayfs: %v: %s", err, out)
	}
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^TestThreeHosts$", "-test.v", "-test.timeout=15m")
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "GUIDES_RELEASE=" + buildRelease(t)}
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWPID}
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	must(t, err)
}

func followGuides(t *testing.T, release string) {
	install := slices.DeleteFunc(readGuide(t, "docs/operations.md"), func(c command) bool { return c.section == "Build a release" })
	var runbook guide
	for _, page := range []string{"backup", "failures", "keys", "accounts"} {
		runbook = append(runbook, readGuide(t, "docs/"+page+".md")...)
	}
	l := newLab(t, release)
	defer func() {
		if t.Failed() {
			t.Log(shell(t, "/run/lab", "find . -maxdepth 2 -name log -exec tail -n 30 {} +"))
		}
	}()
	sections := func(names ...string) {
		for _, name := range names {
			l.play(runbook.section(t, name))
		}
	}
	// until plays a section up to a command, and returns the rest.
	until := func(name, start string) guide {
		g := runbook.section(t, name)
		i := slices.IndexFunc(g, func(c command) bool { return strings.HasPrefix(c.host+"# "+c.text, start) })
		if i < 0 {
			t.Fatalf("%q has no command %q", name, start)
		}
		l.play(g[:i])
		return g[i:]
	}
	const (
		imap     = "curl -sSk -u anna@example.se:" + password + " imaps://localhost/"
		readMail = imap + "'INBOX;UID=1' | grep 'It works'"
		twoWork  = `grep '"healthy": true' <(altmail cluster status --json)`
	)

	l.play(install)
	l.await("node3", readMail)
	l.play(readGuide(t, "docs/sending.md"))
	l.await("node1", imap+" -X 'CREATE Archive/2024'")
	l.await("node1", imap+"INBOX -X 'COPY 1 Archive/2024'")

	sections("Set up backups", "Every day")
	l.await("node1", "cp -r /srv/altmail-backup /mnt; chown -R altmail /mnt/altmail-backup")
	l.await("node1", imap+" -X 'DELETE Archive/2024'")
	sections("One account, one mailbox, one message", "A deleted mailbox", "The audit log",
		"Check that deleted mail is erased", "Damaged disks", "Keys and erasure", "A new root key", "Mail that only its user can read")

	l.await("node1", "altmail cluster status")
	l.destroy("node3")
	sections("A node is lost")
	l.await("node3", "altmail cluster status; "+readMail)

	// The runbook recovers from node3, so that must be the survivor that holds most.
	rest := until("The majority is lost for good", "node3# systemctl stop")
	l.await("node3", "altmail cluster transfer node3")
	l.destroy("node2")
	l.play(rest)
	l.await("node1", readMail)

	l.destroy(nodes...)
	sections("Restore the whole cluster")
	l.await("node1", twoWork+"; altmail cluster open")
	l.await("node2", readMail)

	rest = until("Let the other nodes keep the unlock key", "node1# altmail key unlock")
	l.await("node2", "systemctl stop altmail")
	l.await("node1", `rm -f /etc/altmail/unlock.key
		sed -i "s/^source = .*/source = 'peers'/" /etc/altmail/altmail.toml; systemctl restart altmail`)
	l.play(rest)
	l.await("node2", "systemctl start altmail")
	l.await("node1", readMail)
}
