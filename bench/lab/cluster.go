package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/bench/lab/delay"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/lab/sabotage"
)

// Account is one mail account of a Cluster.
type Account struct {
	Address  string `json:"address"`
	Password string `json:"password"`
}

// Cluster is a set of altmail processes. Its JSON form is what altmail demo --json prints.
type Cluster struct {
	Nodes   []*Node `json:"nodes"`
	Account Account `json:"account"`
	// StripeSecret signs the events for the webhook of a demo with --signup.
	StripeSecret string `json:"stripe_secret"`

	Bin      string
	Dir      string
	Accounts []Account    // made by Launch.Start; the first is Account
	Launch   Launch       // how it was made
	Net      *lan.Network // nil on loopback

	demo      *process.Process // nil unless altmail demo formed the cluster
	placed    int              // nodes that got a site
	benchmark bool             // made by Launch.StartBenchmark
	relays    []*delay.Relay   // in front of the cluster ports, for Launch.RTT
}

// Build builds the altmail command into dir, and returns its path. Without tags, it returns the program
// that the environment variable ALTMAIL_BIN names, if that is set.
func Build(ctx context.Context, dir string, tags ...string) (string, error) {
	if bin := os.Getenv("ALTMAIL_BIN"); bin != "" && len(tags) == 0 {
		return bin, nil
	}
	return build(ctx, filepath.Join(dir, "altmail"+strings.Join(tags, "-")), "-tags", strings.Join(tags, ","))
}

// BuildWithBug builds the altmail command with a seeded bug of package sabotage.
func BuildWithBug(ctx context.Context, dir, bug string, tags ...string) (string, error) {
	overlay, err := sabotage.Overlay(ctx, dir, bug)
	if err != nil {
		return "", err
	}
	return build(ctx, filepath.Join(dir, "altmail-"+bug), "-overlay", overlay, "-tags", strings.Join(tags, ","))
}

func build(ctx context.Context, bin string, flags ...string) (string, error) {
	args := append([]string{"build", "-o", bin}, flags...)
	cmd := exec.CommandContext(ctx, "go", append(args, "altmail.se/altmail/cmd/altmail")...)
	cmd.Env = append(os.Environ(), "GOGC=400") // the compiler trades memory for time
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build: %w\n%s", err, out)
	}
	return bin, nil
}

// StartDemo runs altmail demo in dir, where an earlier one may have left its cluster, and
// waits until every node serves. flags are passed to the command.
func StartDemo(ctx context.Context, bin, dir string, nodes int, flags ...string) (*Cluster, error) {
	c := &Cluster{Bin: bin, Dir: dir}
	return c, c.runDemo(ctx, nodes, flags...)
}

// runDemo starts altmail demo and reads its nodes. After an error nothing of it runs.
func (c *Cluster) runDemo(ctx context.Context, nodes int, flags ...string) error {
	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return err
	}
	out, in, err := os.Pipe()
	if err != nil {
		return err
	}
	defer out.Close()
	cmd := exec.Command(c.Bin, append([]string{"demo", "--json", "--dir", c.Dir, "--nodes", fmt.Sprint(nodes)}, flags...)...)
	cmd.Stdout = in
	c.demo, err = c.startProcess(ctx, c.Dir, cmd, nil)
	in.Close() // the child has its own
	if err != nil {
		return err
	}
	// The read ends when the demo prints its nodes or exits, or when ctx ends.
	defer context.AfterFunc(ctx, func() { out.Close() })()
	if err := json.NewDecoder(out).Decode(c); err != nil {
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		err = errors.Join(err, c.Stop())
		return fmt.Errorf("altmail demo: %w\n%s", err, process.LastLines(c.demo.Log, 40))
	}
	for _, n := range c.Nodes {
		n.handle, err = os.FindProcess(n.PID)
		if err != nil {
			return errors.Join(err, c.Stop())
		}
	}
	return nil
}

// startProcess starts cmd with its log and pid file in dir, on host unless that is nil.
func (c *Cluster) startProcess(ctx context.Context, dir string, cmd *exec.Cmd, host *lan.Host) (*process.Process, error) {
	start := (*exec.Cmd).Start
	if host != nil {
		start = host.Start
	} else if c.benchmark {
		start = process.UnitSlack
	}
	return process.StartWith(ctx, filepath.Join(dir, "pid"), filepath.Join(dir, "log"), cmd, start)
}

// Stop ends every node, by force if necessary, and releases its disks and network.
func (c *Cluster) Stop() error {
	if c.demo != nil {
		// The demo also stops the nodes that Serve started.
		err := c.demo.Stop(context.Background())
		return errors.Join(err, c.demo.Err, c.closeRelays())
	}
	// Stop all nodes together, or the last ones would shut down without a majority.
	errs := make([]error, len(c.Nodes))
	var wg sync.WaitGroup
	for i, n := range c.Nodes {
		wg.Go(func() { errs[i] = errors.Join(n.Terminate(), n.Unmount()) })
	}
	wg.Wait()
	if c.Net != nil {
		errs = append(errs, c.Net.Close())
	}
	errs = append(errs, c.closeRelays())
	return errors.Join(errs...)
}

// PIDs returns the id of each node's latest process.
func (c *Cluster) PIDs() (pids []int) {
	for _, n := range c.Nodes {
		n.mu.Lock()
		pids = append(pids, n.PID)
		n.mu.Unlock()
	}
	return pids
}

// StartNode starts a stopped node. It does not wait until the node serves.
func (c *Cluster) StartNode(ctx context.Context, n *Node) error {
	p, err := c.startProcess(ctx, filepath.Dir(n.Config), exec.Command(c.Bin, "serve", "--config", n.Config), n.Host)
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.handle = p.Process
	n.child = p
	n.PID = p.Pid
	return nil
}

// Serve starts a stopped node and waits until it answers admin commands.
func (c *Cluster) Serve(ctx context.Context, n *Node) error {
	if err := c.StartNode(ctx, n); err != nil {
		return err
	}
	return c.Wait(ctx, func() (bool, error) {
		if ended, err := n.Ended(); ended || !n.Up() {
			return false, fmt.Errorf("%s has ended: %w", n.Name, errors.Join(err, ErrEnded))
		}
		_, _, err := c.CLI(ctx, n, "cluster", "status", "--json")
		return err == nil, nil
	})
}

// CLI runs an altmail command on a node and returns its output and exit code.
// The error is set when it could not be run or ended with a code other than 0
// and 3.
func (c *Cluster) CLI(ctx context.Context, n *Node, args ...string) (stdout string, code int, err error) {
	stdout, code, err = c.runCommand(ctx, n, nil, "", args)
	if code == 3 {
		err = nil
	}
	return stdout, code, err
}

// Pipe runs a command in a node's network namespace with the given standard input. Any
// exit code but 0 is an error.
func (c *Cluster) Pipe(ctx context.Context, n *Node, stdin string, args ...string) (string, error) {
	stdout, _, err := c.runCommand(ctx, n, n.Host, stdin, args)
	return stdout, err
}

func (c *Cluster) runCommand(ctx context.Context, n *Node, host *lan.Host, stdin string, args []string) (stdout string, code int, err error) {
	cmd := exec.CommandContext(ctx, c.Bin, append(args, "--config", n.Config)...)
	var out, errb bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errb
	if stdin != "" {
		cmd.Stdin = strings.NewReader(stdin)
	}
	if host == nil {
		err = cmd.Run()
	} else if err = host.Start(cmd); err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		err = fmt.Errorf("altmail %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(errb.String()))
	}
	return out.String(), cmd.ProcessState.ExitCode(), err
}

// Result is the outcome of a command.
type Result struct {
	Args           []string
	Stdout, Stderr string
	Code           int
}

// Run runs an altmail command with exactly these arguments, outside any network namespace. The
// error is set only if it could not be run.
func (c *Cluster) Run(ctx context.Context, stdin string, args ...string) (Result, error) {
	cmd := exec.CommandContext(ctx, c.Bin, args...)
	var stdout, stderr strings.Builder
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	err := cmd.Run()
	_, exited := errors.AsType[*exec.ExitError](err)
	if err != nil && !exited {
		return Result{}, err
	}
	return Result{Args: args, Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}, nil
}

// Wait polls a condition ten times a second until it holds, fails, or ctx ends.
func (c *Cluster) Wait(ctx context.Context, cond func() (bool, error)) error {
	var next time.Time
	return process.Poll(ctx, 100*time.Millisecond, func() (bool, error) {
		began := time.Now()
		if began.Before(next) {
			return false, nil
		}
		isMet, err := cond()
		// Many conditions start a program. Asking those at each tick would take half a core.
		next = began.Add(min(5*time.Since(began), 500*time.Millisecond))
		return isMet, err
	})
}

// Status is the output of altmail cluster status --json.
type Status struct {
	Self    string `json:"self"`
	Healthy bool   `json:"healthy"`
	Service struct {
		SiteMayFail bool `json:"site_may_fail"`
	} `json:"service"`
	Nodes []struct {
		ID        string `json:"id"`
		Name      string `json:"name"`
		Reachable bool   `json:"reachable"`
		Complete  bool   `json:"complete"`
	} `json:"nodes"`
	Groups []struct {
		Group    uint32 `json:"group"`
		Leader   string `json:"leader"`
		Replicas []struct {
			Node  string `json:"node"`
			Voter bool   `json:"voter"`
		} `json:"replicas"`
	} `json:"groups"`
	Problems   []string    `json:"problems"`
	Warnings   []string    `json:"warnings"`
	Conditions []Condition `json:"conditions"`
}

// Condition is a problem, warning or note of the status.
type Condition struct {
	Code    string `json:"code"`
	Node    string `json:"node"`
	Subject string `json:"subject"`
}

// HasCondition reports whether the status has a code. If of is not nil, it must be about that node.
func (s *Status) HasCondition(code string, of *Node) bool {
	return slices.ContainsFunc(s.Conditions, func(c Condition) bool {
		return c.Code == code && (of == nil || c.Node == of.Name)
	})
}

// Status asks a node for the cluster's status.
func (c *Cluster) Status(ctx context.Context, n *Node) (*Status, error) {
	out, _, err := c.CLI(ctx, n, "cluster", "status", "--json")
	if err != nil {
		return nil, err
	}
	var s Status
	return &s, json.Unmarshal([]byte(out), &s)
}

// WaitHealthy waits until a node reports a healthy cluster of n members.
func (c *Cluster) WaitHealthy(ctx context.Context, at *Node, n int) error {
	var last []string
	err := c.Wait(ctx, func() (bool, error) {
		s, err := c.Status(ctx, at)
		if err != nil {
			return false, nil
		}
		last = s.Problems
		return s.Healthy && len(s.Nodes) == n, nil
	})
	if err != nil {
		return fmt.Errorf("not healthy: %w: %s", err, strings.Join(last, "; "))
	}
	return nil
}

// Groups returns the leader of each group known to a node, or nil for a leaderless
// group.
func (c *Cluster) Groups(ctx context.Context, at *Node) (map[uint32]*Node, error) {
	s, err := c.Status(ctx, at)
	if err != nil {
		return nil, err
	}
	names := map[string]*Node{}
	for _, sn := range s.Nodes {
		for _, n := range c.Nodes {
			if n.Name == sn.Name {
				names[sn.ID] = n
			}
		}
	}
	out := map[uint32]*Node{}
	for _, g := range s.Groups {
		out[g.Group] = names[g.Leader]
	}
	return out, nil
}

// Leader returns the node that leads a group, as a node sees it.
func (c *Cluster) Leader(ctx context.Context, at *Node, group uint32) (*Node, error) {
	leaders, err := c.Groups(ctx, at)
	if err != nil {
		return leaders[group], err
	}
	if leaders[group] == nil {
		return leaders[group], fmt.Errorf("group %d has no leader", group)
	}
	return leaders[group], nil
}

// AccountGroup returns the mail group an account lives in.
func (c *Cluster) AccountGroup(ctx context.Context, at *Node, address string) (uint32, error) {
	out, _, err := c.CLI(ctx, at, "account", "show", "--json", address)
	if err != nil {
		return 0, err
	}
	var a struct {
		Group uint32 `json:"group"`
	}
	return a.Group, json.Unmarshal([]byte(out), &a)
}

// Compare checks that all replicas of all groups are equal at one index. It asks again
// for half a minute while a group has no leader: on a busy machine one may have lost
// its lease a moment ago.
func (c *Cluster) Compare(ctx context.Context, at *Node) error {
	within, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	var out string
	var code int
	var err error
	werr := c.Wait(within, func() (bool, error) {
		out, code, err = c.CLI(ctx, at, "cluster", "compare", "--json")
		return code != 69, nil // EX_UNAVAILABLE: no quorum or leader
	})
	if werr != nil || err != nil {
		return errors.Join(err, werr)
	}
	if code != 0 {
		return fmt.Errorf("the replicas differ: %s", out)
	}
	return nil
}

// Check checks that every running node's stores are consistent.
func (c *Cluster) Check(ctx context.Context) error {
	for _, n := range c.Nodes {
		if !n.Up() {
			continue
		}
		if out, _, err := c.CLI(ctx, n, "check", "--bodies"); err != nil {
			return fmt.Errorf("%s: %w\n%s", n.Name, err, out)
		}
	}
	return nil
}
