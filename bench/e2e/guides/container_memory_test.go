//go:build e2e && linux

package guides

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cluster/testkit"
)

// memoryLimit is the least that the guide allows, in bytes.
const memoryLimit = 512 << 20

// limitedNode is a node in a container of this machine. The lab's hosts cannot limit memory, because
// their cgroups have no controllers.
type limitedNode struct {
	name                     string
	smtp, submissions, imaps string // host:port
	pid                      int    // of its process on this machine
}

// limitedCluster is three such nodes on loopback, with a storage for podman of their own.
type limitedCluster struct {
	t     *testing.T
	dir   string
	nodes []*limitedNode
}

// run runs a command line in which podman is that of the test.
func (c *limitedCluster) run(line string) string {
	c.t.Helper()
	return repeat(c.t, func(int) bool { return false }, "", c.wrap(line)...)
}

// await repeats such a line until it succeeds.
func (c *limitedCluster) await(line string) string {
	c.t.Helper()
	return repeat(c.t, always, "", c.wrap(line)...)
}

func (c *limitedCluster) wrap(line string) []string {
	return []string{"env", "-C", c.dir, "PATH=" + c.dir + "/bin:" + os.Getenv("PATH"), "bash", "-eo", "pipefail", "-c", line}
}

// preparePodman writes the test's command podman, and loads the image. That podman needs no systemd.
func (c *limitedCluster) preparePodman() {
	t := c.t
	podman, err := exec.LookPath("podman")
	testkit.NoError(t, err)
	adapter, err := filepath.Abs("testdata/podman")
	testkit.NoError(t, err)
	writeFile(t, c.dir+"/storage.conf", fmt.Sprintf("[storage]\ndriver = 'vfs'\ngraphroot = '%s/graph'\nrunroot = '%[1]s/run'\n", c.dir))
	writeFile(t, c.dir+"/containers.conf", fmt.Sprintf("[containers]\nlog_driver = 'k8s-file'\n[engine]\nruntime = 'runc'\n"+
		"cgroup_manager = 'cgroupfs'\nevents_logger = 'none'\ntmp_dir = '%s/tmp'\n", c.dir))
	testkit.NoError(t, os.Mkdir(c.dir+"/bin", 0o755))
	// In one cgroup, all nodes together would get the CPU time of a single thread of a busy machine.
	const flags = "--no-healthcheck --cgroups no-conmon --cgroup-parent / --cpu-shares 2048"
	testkit.NoError(t, os.WriteFile(c.dir+"/bin/podman", fmt.Appendf(nil, "#!/bin/sh\nexport PODMAN=%s CONTAINERS_CONF=%s/containers.conf "+
		"CONTAINERS_STORAGE_CONF=%[2]s/storage.conf\nexec %s %s -- \"$@\"\n", podman, c.dir, adapter, flags), 0o755))
	c.run(fmt.Sprintf("podman load -i %q/%s", buildRelease(t), imageFiles))
}

// configureNode writes the file of a node with free ports, into directories that the image's user owns.
func (c *limitedCluster) configureNode(name string) *limitedNode {
	t := c.t
	free, err := ports.Free(4)
	testkit.NoError(t, err)
	n := &limitedNode{name: name, smtp: free[0], submissions: free[1], imaps: free[2]}
	c.run(fmt.Sprintf("mkdir %[1]s %[1]s.data; chown 65532:65532 %[1]s %[1]s.data", name))
	writeFile(t, c.dir+"/"+name+"/altmail.toml", fmt.Sprintf(`
		name = %q
		hostname = "%[1]s.altmail.example"
		data_dir = "/var/lib/altmail"
		smtp.listen = [%q]
		submissions.listen = [%q]
		imaps.listen = [%q]
		cluster.listen = %q
		submission.listen = []
		imap.listen = []
		inbound.trusted = ["127.0.0.1"]
		inbound.exempt = ["127.0.0.1"]
		outbound.loopback_only = true
	`, name, n.smtp, n.submissions, n.imaps, free[3]))
	return n
}

// startLimitedCluster starts the nodes by the guide's command, with memoryLimit.
func startLimitedCluster(t *testing.T) *limitedCluster {
	const probe = "cd /sys/fs/cgroup; test -w memory || { test -w . && grep -qw memory cgroup.subtree_control; }"
	if os.Geteuid() != 0 || exec.Command("sh", "-ec", probe).Run() != nil {
		t.Skip("needs root, and cgroups with the memory controller")
	}
	dir, err := os.MkdirTemp("", "podman") // the name of t.TempDir is too long for its sockets
	testkit.NoError(t, err)
	c := &limitedCluster{t: t, dir: dir}
	t.Cleanup(c.remove)
	c.preparePodman()
	printed := readGuide(t, containerGuide).section(t, "Without the unit")[0].text
	for i, name := range nodes {
		n := c.configureNode(name)
		start := strings.NewReplacer(" 2g", " "+strconv.Itoa(memoryLimit), "--name altmail", "--name "+name,
			"-v /var/lib/altmail", "-v "+dir+"/"+name+".data", "-v /etc/altmail", "-v "+dir+"/"+name).Replace(printed)
		once := strings.Replace(start, "run -d --name "+name, "run --rm -i", 1)
		if i == 0 {
			c.run(once + " cluster init")
		} else {
			c.await("podman exec node1 altmail cluster invite >token")
			c.await(once + " cluster join --token-file - <token")
		}
		c.run(start)
		c.run("podman inspect --format '{{.State.Pid}}' " + name + " >pid")
		n.pid, err = strconv.Atoi(strings.TrimSpace(c.run("cat pid")))
		testkit.NoError(t, err)
		c.nodes = append(c.nodes, n)
	}
	c.awaitHealth()
	return c
}

func (c *limitedCluster) awaitHealth() {
	c.t.Helper()
	c.await(`grep '"healthy": true' <(podman exec node1 altmail cluster status --json)`)
}

// remove removes the containers and their files. After a failure, it shows the end of their logs.
func (c *limitedCluster) remove() {
	line := "podman rm --all --force --time 0"
	if c.t.Failed() {
		line = `for name in $(podman ps --all --format '{{.Names}}'); do
			podman inspect --format '{{.Name}}: {{.State.Status}}, exit code {{.State.ExitCode}}' $name
			podman logs --tail 20 $name
		done; ` + line
	}
	args := c.wrap(line)
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if c.t.Failed() {
		c.t.Logf("%s", out)
	}
	testkit.NoError(c.t, err)
	testkit.NoError(c.t, c.awaitMonitors())
	testkit.NoError(c.t, os.RemoveAll(c.dir))
}

// awaitMonitors waits until no process names the storage. When a container has ended, its monitor
// conmon runs podman container cleanup, which writes into the storage. podman rm does not wait for
// that (podman 4.3.1).
func (c *limitedCluster) awaitMonitors() error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	namesStorage := func(file string) bool {
		arguments, err := os.ReadFile(file) // it fails if the process has ended
		return err == nil && bytes.Contains(arguments, []byte(c.dir+"/"))
	}
	return process.Poll(ctx, 50*time.Millisecond, func() (bool, error) {
		files, err := filepath.Glob("/proc/[0-9]*/cmdline")
		return !slices.ContainsFunc(files, namesStorage), err
	})
}

// findNumber returns the number that follows a name at the beginning of a line.
func findNumber(text []byte, name string) (int64, error) {
	m := regexp.MustCompile(`(?m)^` + name + `\s*(\d+)`).FindSubmatch(text)
	if m == nil {
		return 0, fmt.Errorf("no line has %q and a number", name)
	}
	return strconv.ParseInt(string(m[1]), 10, 64)
}

// readHeldMemory returns the bytes of the node's process that the kernel cannot drop. It fails if that
// process has ended.
func (n *limitedNode) readHeldMemory() (int64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.pid))
	if err != nil {
		return 0, err
	}
	kib, err := findNumber(status, "RssAnon:")
	return kib << 10, err
}

// watchMemory logs the most memory that a node holds until ctx ends. It fails if the node ends first.
func (n *limitedNode) watchMemory(ctx context.Context, t *testing.T) error {
	var peak int64
	defer func() { t.Logf("%s has held up to %d of its %d MiB", n.name, peak>>20, memoryLimit>>20) }()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		held, err := n.readHeldMemory()
		if err != nil {
			return fmt.Errorf("%s has ended: %w", n.name, err)
		}
		peak = max(peak, held)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// checkCgroup checks that the kernel limits a node to memoryLimit, and has killed nothing for that.
func (n *limitedNode) checkCgroup(t *testing.T) {
	t.Helper()
	groups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", n.pid))
	testkit.NoError(t, err)
	dir, limitFile, eventsFile := "", "memory.max", "memory.events"
	if m := regexp.MustCompile(`(?m)^\d+:memory:(.*)`).FindSubmatch(groups); m != nil { // cgroup v1
		dir, limitFile, eventsFile = "/memory"+string(m[1]), "memory.limit_in_bytes", "memory.oom_control"
	} else {
		dir = string(bytes.TrimSpace(bytes.TrimPrefix(groups, []byte("0::"))))
	}
	checkMatches(t, shell(t, "/sys/fs/cgroup"+dir, "cat "+limitFile+" "+eventsFile), fmt.Sprintf(`\A%d$`, memoryLimit), "^oom_kill 0$")
}

// TestContainerMemory checks that no node with the least memory is killed by parallel uploads, searches
// and downloads of the largest messages.
func TestContainerMemory(t *testing.T) {
	c := startLimitedCluster(t)
	load := newLargeLoad(t, c.nodes)
	for _, address := range load.accounts {
		c.await("echo " + password + " | podman exec -i node1 altmail account add --password-file - " + address)
	}

	loading, endLoad := context.WithCancelCause(t.Context())
	defer endLoad(nil)
	watched := make(chan error, len(c.nodes))
	for _, n := range c.nodes {
		go func() {
			err := n.watchMemory(loading, t)
			endLoad(err)
			watched <- err
		}()
	}
	endLoad(load.run(loading))
	for range c.nodes {
		if err := <-watched; err != nil {
			t.Error(err)
		}
	}
	t.Log(load.describe())
	if err := context.Cause(loading); err != context.Canceled {
		t.Fatal(err)
	}
	c.awaitHealth()
	for _, n := range c.nodes {
		n.checkCgroup(t)
		checkMatches(t, c.run("podman exec "+n.name+" altmail stats"), fmt.Sprintf("^altmail_memory_limit_bytes=%d$", memoryLimit))
	}
}
