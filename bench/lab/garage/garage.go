// Package garage starts a real Garage cluster, an S3 store, on loopback for tests and
// benchmarks.
package garage

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/lab/s3"
	"altmail.se/altmail/cluster/host/ports"
)

const (
	region           = "garage"
	installedProgram = "/opt/altmail-peers/garage/bin/garage" // by .ci/run
	startTime        = time.Minute
)

// ErrNotInstalled says that Find found no program.
var ErrNotInstalled = errors.New("garage is neither in PATH nor at " + installedProgram + "; .ci/run installs it")

// Find returns the path of the garage program, or ErrNotInstalled.
func Find() (string, error) {
	for _, name := range []string{"garage", installedProgram} {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", ErrNotInstalled
}

// Options describe a cluster to create.
type Options struct {
	// Dir gets the configuration, logs, metadata and key file. It must not hold a cluster yet.
	Dir string
	// Nodes is 1 or 3; 0 means 3. Each node holds a copy of every object. Of three
	// nodes, one may be down.
	Nodes int
	// DataDirs, if set, has one directory for each node's data blocks, such as a small
	// tmpfs. Garage keeps objects under 3 KiB with the metadata instead.
	DataDirs []string
	// NoSync lets Garage answer before it has synced, which makes uploads several times
	// faster. Objects still survive a killed process.
	NoSync bool
	// Endpoint, if set, is the IP:port of the first node's S3 API, for clients in other network
	// namespaces. Default: a free port on loopback.
	Endpoint string
}

// Cluster is a running Garage cluster with one bucket. By default it syncs data and
// metadata before it answers. Its processes end when this program dies.
type Cluster struct {
	// Access names the first node, so clients lose the store with that node.
	*s3.Access
	Nodes []*Node
}

// Node is one Garage process. Its methods may be called concurrently.
type Node struct {
	*s3.Access
	DataDir string

	program, dir, config string

	mu      sync.Mutex
	process *process.Process // nil while the node is down
}

// Start creates a cluster and waits until every node serves the bucket. After an error
// nothing of it runs.
func Start(ctx context.Context, o Options) (*Cluster, error) {
	o.Nodes = cmp.Or(o.Nodes, 3)
	if (o.Nodes != 1 && o.Nodes != 3) || (o.DataDirs != nil && len(o.DataDirs) != o.Nodes) {
		return nil, errors.New("a Garage cluster needs 1 or 3 nodes, and a data directory for all or for none")
	}
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	c := &Cluster{}
	if err := c.configureNodes(o); err != nil {
		return nil, err
	}
	if err := c.formCluster(ctx); err != nil {
		return nil, errors.Join(err, c.Stop())
	}
	return c, nil
}

func randomHex(n int) string {
	b := make([]byte, n)
	rand.Read(b) // never fails (crypto/rand)
	return hex.EncodeToString(b)
}

const nodeConfig = `metadata_dir = %q
data_dir = %q
replication_factor = %d
rpc_bind_addr = %[4]q
rpc_public_addr = %[4]q
rpc_secret = %q
data_fsync = %[6]t
metadata_fsync = %[6]t
[s3_api]
s3_region = %q
api_bind_addr = %q
`

// configureNodes writes each node's configuration and the key file.
func (c *Cluster) configureNodes(o Options) error {
	program, err := Find()
	if err != nil {
		return err
	}
	addrs, err := ports.Free(2 * o.Nodes)
	if err != nil {
		return err
	}
	addrs[0] = cmp.Or(o.Endpoint, addrs[0])
	rpcSecret := randomHex(32)
	accessKey := "GK" + randomHex(12)
	secretKey := randomHex(32)
	for i := range o.Nodes {
		n := &Node{program: program, dir: filepath.Join(o.Dir, fmt.Sprintf("garage%d", i+1))}
		n.DataDir = n.path("data")
		if o.DataDirs != nil {
			n.DataDir = o.DataDirs[i]
		}
		if err := os.MkdirAll(n.dir, 0o700); err != nil {
			return err
		}
		n.Access, err = s3.NewAccess(o.Dir, addrs[2*i], region, accessKey, secretKey)
		if err != nil {
			return err
		}
		n.config = fmt.Sprintf(nodeConfig, n.path("meta"), n.DataDir, o.Nodes, addrs[2*i+1], rpcSecret, !o.NoSync, region, n.Endpoint)
		if err := os.WriteFile(n.path("garage.toml"), []byte(n.config), 0o600); err != nil {
			return err
		}
		c.Nodes = append(c.Nodes, n)
	}
	c.Access = c.Nodes[0].Access
	return nil
}

// formCluster starts and connects the nodes, and creates the key and the bucket.
func (c *Cluster) formCluster(ctx context.Context) error {
	if err := c.eachNode(func(n *Node) error { return n.startAndWait(ctx) }); err != nil {
		return err
	}
	var steps [][]string
	var peers []string
	for i, n := range c.Nodes {
		peer, err := n.Run(ctx, "node", "id", "-q")
		if err != nil {
			return err
		}
		// Connect every pair, because nodes take seconds to learn of each other.
		for _, earlier := range c.Nodes[:i] {
			if _, err := earlier.Run(ctx, "node", "connect", peer); err != nil {
				return err
			}
		}
		peers = append(peers, strconv.Quote(peer))
		id, _, _ := strings.Cut(peer, "@")
		steps = append(steps, []string{"layout", "assign", "-z", fmt.Sprint("zone", i+1), "-c", "100G", id})
	}
	// A node saves its peers only once a minute, and may be restarted sooner.
	for _, n := range c.Nodes {
		config := fmt.Appendf(nil, "bootstrap_peers = [%s]\n%s", strings.Join(peers, ", "), n.config)
		if err := os.WriteFile(n.path("garage.toml"), config, 0o600); err != nil {
			return err
		}
	}
	steps = append(steps, []string{"layout", "apply", "--version", "1"})
	if err := c.Nodes[0].runSteps(ctx, steps); err != nil {
		return err
	}
	// A node that lacks the layout refuses to store the key.
	for _, n := range c.Nodes {
		if err := n.retry(ctx, func() error { _, err := n.Run(ctx, "key", "list"); return err }); err != nil {
			return err
		}
	}
	// Garage takes the key only as an argument. It is random and opens only this store.
	if err := c.Nodes[0].runSteps(ctx, [][]string{
		{"key", "import", "--yes", c.AccessKey, c.SecretKey},
		{"bucket", "create", s3.Bucket},
		{"bucket", "allow", "--read", "--write", s3.Bucket, "--key", c.AccessKey},
	}); err != nil {
		return err
	}
	return c.eachNode(func(n *Node) error { return n.waitForBucket(ctx) })
}

// Pause freezes every node.
func (c *Cluster) Pause() error { return c.eachNode((*Node).Pause) }

// Resume continues the paused nodes.
func (c *Cluster) Resume() error { return c.eachNode((*Node).Resume) }

// Stop kills every node. The directories stay, and Restart continues with them.
func (c *Cluster) Stop() error { return c.eachNode((*Node).Kill) }

// Restart starts the nodes that are down and waits until they serve the bucket.
func (c *Cluster) Restart(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	// Start them in turn: two nodes that miss each other try again only after 30 seconds.
	for _, n := range c.Nodes {
		if err := n.startAndWait(ctx); err != nil {
			return err
		}
	}
	return c.eachNode(func(n *Node) error { return n.waitForBucket(ctx) })
}

// eachNode calls f for all nodes concurrently.
func (c *Cluster) eachNode(f func(*Node) error) error {
	errs := make([]error, len(c.Nodes))
	var wg sync.WaitGroup
	for i, n := range c.Nodes {
		wg.Go(func() { errs[i] = f(n) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// Kill ends the node immediately, also if it is paused, and waits until it has exited.
// It does nothing if the node is down.
func (n *Node) Kill() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.process == nil {
		return nil
	}
	if err := n.process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-n.process.Done
	n.process = nil
	return nil
}

// Pause freezes the node: connections are accepted but get no answer.
func (n *Node) Pause() error { return n.sendSignal(syscall.SIGSTOP) }

// Resume continues a paused node.
func (n *Node) Resume() error { return n.sendSignal(syscall.SIGCONT) }

// Restart starts the node on its old ports if it is down, and waits until it serves the
// bucket. That needs a majority of the nodes; Cluster.Restart starts several.
func (n *Node) Restart(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	if err := n.startProcess(ctx); err != nil {
		return err
	}
	return n.waitForBucket(ctx)
}

// Run runs a garage command, such as "bucket info mail", on the node and returns its output.
func (n *Node) Run(ctx context.Context, args ...string) (string, error) {
	cmd := n.newCommand(ctx, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("garage %s: %w: %s", strings.Join(args[:min(2, len(args))], " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(bytes.TrimSpace(out)), nil
}

func (n *Node) runSteps(ctx context.Context, steps [][]string) error {
	for _, args := range steps {
		if _, err := n.Run(ctx, args...); err != nil {
			return err
		}
	}
	return nil
}

func (n *Node) path(name string) string { return filepath.Join(n.dir, name) }

func (n *Node) newCommand(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, n.program, append([]string{"-c", n.path("garage.toml")}, args...)...)
	cmd.Env = append(os.Environ(), "RUST_LOG=warn") // the default logs every request
	return cmd
}

// startAndWait starts the node if it is down, and waits until it answers commands.
func (n *Node) startAndWait(ctx context.Context) error {
	if err := n.startProcess(ctx); err != nil {
		return err
	}
	return n.retry(ctx, func() error {
		_, err := n.Run(ctx, "layout", "show")
		return err
	})
}

func (n *Node) startProcess(ctx context.Context) (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.process == nil || n.process.Ended() != nil {
		n.process, err = process.Start(ctx, n.path("pid"), n.path("log"), n.newCommand(context.WithoutCancel(ctx), "server"))
	}
	return err
}

// sendSignal returns os.ErrProcessDone if the node is down.
func (n *Node) sendSignal(s syscall.Signal) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.process == nil {
		return os.ErrProcessDone
	}
	return n.process.Signal(s)
}

// waitForBucket waits for a listing, which needs the key, the bucket and a majority.
func (n *Node) waitForBucket(ctx context.Context) error {
	return n.retry(ctx, func() error { return n.CheckBucket(ctx) })
}

// retry calls try until it succeeds, the node exits or ctx ends.
func (n *Node) retry(ctx context.Context, try func() error) error {
	var last error
	err := process.Poll(ctx, 50*time.Millisecond, func() (bool, error) {
		last = try()
		return last == nil, n.sendSignal(0)
	})
	if err != nil {
		return fmt.Errorf("%s does not serve: %w\n%s", filepath.Base(n.dir), errors.Join(err, last), process.LastLines(n.path("log"), 3))
	}
	return nil
}
