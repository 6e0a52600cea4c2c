//go:build e2e && linux

package guides

import (
	"bufio"
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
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
	{regexp.MustCompile(`\b([0-9a-f]{12})-1 .* you@`), regexp.MustCompile(`\b53f531001bc0\b`)},
}

// lab is the hosts of the guides and their network. It needs a process that is alone in
// its mount, network and PID namespaces; everything ends with that process.
type lab struct {
	t      *testing.T
	hosts  map[string]*exec.Cmd // systemd of each running host
	values map[int]string       // the real value of each of the examples
	joins  []string             // the commands that setup has printed, and nobody has typed yet
	*internet
}

// enterLab runs the calling test again in new namespaces, where it returns a lab with the
// named hosts and the packages in the working directory. In the first process it returns nil.
func enterLab(t *testing.T, hosts ...string) *lab {
	return enterLabFor(t, 15*time.Minute, hosts...)
}

// enterLabFor is enterLab with another limit for the test's time.
func enterLabFor(t *testing.T, limit time.Duration, hosts ...string) *lab {
	if os.Getenv("CGROUP") != "" && os.Getpid() == 1 {
		return newLab(t, hosts)
	}
	const probe = "ip link add type bridge; ip link add type veth; mount -t overlay -o lowerdir=/etc:/usr overlay /mnt; mount -t cgroup2 cgroup2 /mnt; test -w /mnt"
	if out, err := exec.Command("unshare", "--net", "--pid", "--fork", "--mount-proc", "sh", "-ec", probe).CombinedOutput(); err != nil {
		t.Skipf("needs root, namespaces, cgroups, veth and overlayfs: %v: %s", err, out)
	}
	t.Parallel()
	cgroup := "altmail-guides-" + rand.Text()
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout="+limit.String())
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "ALTMAIL_DIST=" + buildRelease(t), "CGROUP=/run/lab/cgroup/" + cgroup, "PEBBLE_VA_NOSLEEP=1"}
	cmd.Env = append(cmd.Env, "RSPAMD_CACHE="+buildRspamdCache(t))
	for _, name := range []string{"ALTMAIL_CORPUS", "ALTMAIL_CORPUS_SEED", oldDistVariable} {
		cmd.Env = append(cmd.Env, name+"="+os.Getenv(name))
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWPID}
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	err := cmd.Run()
	shell(t, "/", "unshare --mount sh -ec 'mount -t cgroup2 cgroup2 /mnt; find /mnt/"+cgroup+" -type d -delete'")
	testkit.NoError(t, err)
	return nil
}

func newLab(t *testing.T, hosts []string) *lab {
	syscall.Umask(0o022)
	shell(t, ".", fmt.Sprintf(`
		mount --make-rprivate /
		mount -t proc proc /proc
		mount -t tmpfs tmpfs /run
		mkdir -p %[1]s /run/lab/cgroup
		mount -t cgroup2 cgroup2 /run/lab/cgroup
		mkdir "$CGROUP"
		cp "$ALTMAIL_DIST"/*_{amd64,all}.deb %[1]s
		cp -r "$RSPAMD_CACHE" /run/lab/rspamd-cache
		cp testdata/* /run/lab
		for d in /srv /mnt /var/tmp; do mount -t tmpfs tmpfs $d; done
		ip link set lo up
		ip link add name switch address 02:00:00:00:00:01 up type bridge`, workDir))
	l := &lab{t: t, hosts: map[string]*exec.Cmd{}, values: map[int]string{}, internet: startInternet(t)}
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		for name := range l.hosts {
			args := l.on(name, "journalctl -q -n 40 -o cat; test ! -e /var/log/postfix.log || tail -n 40 /var/log/postfix.log")
			out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
			t.Logf("log of %s (%v):\n%s", name, err, out)
		}
	})
	l.boot(hosts...)
	return l
}

// boot starts hosts, and waits for their resolvers.
func (l *lab) boot(hosts ...string) {
	t := l.t
	t.Helper()
	for _, name := range hosts {
		host := exec.Command("/run/lab/boot", machines[name].fqdn)
		host.Env, host.Stderr = append(os.Environ(), "ADDRESS="+machines[name].address, "GATEWAY="+nameServer), os.Stderr
		host.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC | syscall.CLONE_NEWPID}
		ready, err := host.StdoutPipe()
		testkit.NoError(t, err)
		connected, err := host.StdinPipe()
		testkit.NoError(t, err)
		testkit.NoError(t, host.Start())
		if !bufio.NewScanner(ready).Scan() {
			t.Fatalf("could not set up %s: %v", name, host.Wait())
		}
		l.hosts[name] = host
		shell(t, "/", fmt.Sprintf("ip link add name %s up master switch type veth peer name eth0 netns %d", name, host.Process.Pid))
		_, err = fmt.Fprintln(connected)
		testkit.NoError(t, err)
	}
	for _, name := range hosts {
		l.await(name, "systemctl is-active unbound")
	}
}

// powerOff ends a host at once. Its address no longer answers.
func (l *lab) powerOff(name string) {
	l.t.Helper()
	shell(l.t, "/", "ip link delete "+name)
	testkit.NoError(l.t, l.hosts[name].Process.Kill())
	l.t.Logf("%s: %v", name, l.hosts[name].Wait())
	delete(l.hosts, name)
}

func (l *lab) on(host, line string) []string {
	return []string{"nsenter", "--target", strconv.Itoa(l.hosts[host].Process.Pid), "--mount", "--net", "--uts", "--ipc", "--pid",
		"env", "-C", workDir, "bash", "-eo", "pipefail", "-c", line}
}

// check runs a command of the test's own once. It must succeed.
func (l *lab) check(host, line string) string {
	l.t.Helper()
	return repeat(l.t, func(int) bool { return false }, "", l.on(host, line)...)
}

// await repeats a command of the test's own until it succeeds.
func (l *lab) await(host, line string) string {
	l.t.Helper()
	return repeat(l.t, always, "", l.on(host, line)...)
}

// play runs commands of a guide, each on the host in its prompt, and returns the output of each.
func (l *lab) play(g guide) (outputs []string) {
	l.t.Helper()
	for _, c := range g {
		hosts := []string{cmp.Or(c.host, "backup")}
		if c.host == "all" {
			hosts = nodes
		}
		for _, host := range hosts {
			outputs = append(outputs, l.run(host, c.text))
		}
	}
	return outputs
}

var joinCommand = regexp.MustCompile(`(?m)^echo \S+ \| altmail setup --join.*`)

func (l *lab) run(host, line string) string {
	l.t.Helper()
	if strings.Contains(line, "TOKEN") {
		if len(l.joins) == 0 || l.joins[0] != strings.Replace(line, "TOKEN", strings.Fields(l.joins[0])[1], 1) {
			l.t.Fatalf("the guide has %q, but setup has printed %q", line, l.joins)
		}
		line, l.joins = l.joins[0], l.joins[1:]
	}
	for i, e := range examples {
		line = e.typed.ReplaceAllLiteralString(line, l.values[i])
	}
	// The guides say to repeat a command that exits 69 or 75, and a status until it
	// is good. A node that answers late causes exit 3.
	retry := func(code int) bool {
		// The install guide counts its commands, so setup gets one try.
		return (code == 3 || code == 69 || code == 75 || strings.Contains(line, "curl ")) && !strings.Contains(line, "altmail setup")
	}
	args, input := l.on(host, line), ""
	switch {
	case strings.Contains(line, "account add"), strings.Contains(line, "account lock"), strings.Contains(line, "--user "):
		args, input = l.on(host, fmt.Sprintf("script -qec %q /dev/null", line)), strings.Repeat(password+"\n", 2)
	case strings.Contains(line, "cluster recover"):
		input = "node1 node2\n"
	}
	out := repeat(l.t, retry, input, args...)
	l.t.Logf("%s# %s\n%.2000s", host, line, out)
	for i, e := range examples {
		if m := e.printed.FindStringSubmatch(out); m != nil {
			l.values[i] = m[1]
		}
	}
	l.joins = append(l.joins, joinCommand.FindAllString(out, -1)...)
	return out
}

// destroy kills nodes and gives them new disks.
func (l *lab) destroy(hosts ...string) {
	l.t.Helper()
	for _, h := range hosts {
		l.await(h, "systemctl kill -s KILL altmail || true; systemctl stop altmail; find /var/lib/altmail -mindepth 1 -delete; rm -f /etc/altmail/unlock.key")
	}
}
