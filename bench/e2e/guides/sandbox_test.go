//go:build e2e && linux

package guides

import (
	"bufio"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

const (
	workDir  = "/run/lab/work"
	password = "correct-horse-battery"
)

var nodes = []string{"node1", "node2", "node3"}

// examples are values that a reader copies from the output of one command into
// another. The first group of printed replaces the match of typed.
var examples = []struct{ printed, typed *regexp.Regexp }{
	{regexp.MustCompile(`(age1\w{58})`), regexp.MustCompile(`age1\w{58}`)},
	{regexp.MustCompile(`CA (\w{64})`), regexp.MustCompile(`\b[0-9a-f]{64}\b`)},
	{regexp.MustCompile(`head (\d+:\w+)`), regexp.MustCompile(`\d+:\w+…`)},
	{regexp.MustCompile(`\b([0-9a-f]{12})-1 `), regexp.MustCompile(`\b53f531001bc0\b`)},
}

// lab is the hosts of the guides. It needs a process that is alone in its mount,
// network and PID namespaces; everything ends with that process.
type lab struct {
	t      *testing.T
	pids   map[string]string // a process on each host
	values map[int]string    // the real value of each of the examples
}

const hostSetup = `
for d in etc usr; do
	mkdir -p /run/lab/$1/$d/{upper,work}
	mount -t overlay -o lowerdir=/$d,upperdir=/run/lab/$1/$d/upper,workdir=/run/lab/$1/$d/work overlay /$d
done
mount -t tmpfs -o mode=755 tmpfs /var/lib
rm -rf /etc/altmail /etc/hosts
{ echo 127.0.0.1 localhost; for i in 1 2 3; do echo 10.0.0.$i node$i.example.net node$i; done; } >/etc/hosts
install /run/lab/systemctl /usr/bin/systemctl
hostname $1
echo ready
exec sleep infinity`

func newLab(t *testing.T, release string) *lab {
	if os.Getpid() != 1 {
		t.Fatal("not in a namespace of its own")
	}
	syscall.Umask(0o022)
	shell(t, ".", fmt.Sprintf(`
		mount --make-rprivate /
		mount -t proc proc /proc
		mount -t tmpfs tmpfs /run
		mkdir -p %[1]s
		cp -r %[2]q/{altmail,SHA256SUMS} %[3]sdeploy %[1]s
		cp testdata/systemctl /run/lab
		for d in /srv /mnt /var/tmp; do mount -t tmpfs tmpfs $d; done
		ip link add name switch up type bridge`, workDir, release, root))
	l := &lab{t: t, pids: map[string]string{}, values: map[int]string{}}
	for i, name := range []string{"node1", "node2", "node3", "backup"} {
		host := exec.Command("bash", "-ec", hostSetup, "bash", name)
		host.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS}
		host.Stderr = os.Stderr
		ready, err := host.StdoutPipe()
		must(t, err)
		must(t, host.Start())
		if !bufio.NewScanner(ready).Scan() {
			t.Fatalf("could not set up %s: %v", name, host.Wait())
		}
		l.pids[name] = strconv.Itoa(host.Process.Pid)
		shell(t, "/", fmt.Sprintf("ip link add name %s up master switch type veth peer name eth0 netns %s", name, l.pids[name]))
		l.await(name, fmt.Sprintf("ip link set lo up; ip link set eth0 up; ip address add 10.0.0.%d/24 dev eth0", i+1))
	}
	l.await("backup", "install altmail /usr/bin")
	return l
}

func (l *lab) on(host, line string) []string {
	return []string{"nsenter", "--target", l.pids[host], "--mount", "--net", "--uts", "env", "-C", workDir, "bash", "-eo", "pipefail", "-c", line}
}

// await repeats a command of the test's own until it succeeds.
func (l *lab) await(host, line string) {
	l.t.Helper()
	repeat(l.t, always, "", l.on(host, line)...)
}

// play runs commands of a guide, each on the host in its prompt.
func (l *lab) play(g guide) {
	l.t.Helper()
	for _, c := range g {
		hosts := []string{cmp.Or(c.host, "backup")}
		if c.host == "all" {
			hosts = nodes
		}
		for _, host := range hosts {
			l.run(host, c.text)
		}
	}
}

func (l *lab) run(host, line string) {
	l.t.Helper()
	for i, e := range examples {
		line = e.typed.ReplaceAllLiteralString(line, l.values[i])
	}
	// The guides say to repeat a command that exits 69 or 75, and a status until it
	// is good. A node that answers late causes exit 3.
	retry := func(code int) bool {
		return code == 3 || code == 69 || code == 75 || strings.Contains(line, "curl ")
	}
	args, input := l.on(host, line), ""
	switch {
	case strings.Contains(line, "account add"), strings.Contains(line, "account lock"), strings.Contains(line, "--user "):
		args, input = l.on(host, fmt.Sprintf("script -qec %q /dev/null", line)), strings.Repeat(password+"\n", 2)
	case strings.Contains(line, "cluster recover"):
		input = "node1 node2\n"
	}
	out := repeat(l.t, retry, input, args...)
	l.t.Logf("%s# %s\n%.1000s", host, line, out)
	for i, e := range examples {
		if m := e.printed.FindStringSubmatch(out); m != nil {
			l.values[i] = m[1]
		}
	}
}

// destroy kills nodes and gives them new disks.
func (l *lab) destroy(hosts ...string) {
	l.t.Helper()
	for _, h := range hosts {
		l.await(h, "systemctl kill -s KILL altmail; find /var/lib/altmail -mindepth 1 -delete; rm -f /etc/altmail/unlock.key")
	}
}
