package lab

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/bench/faults/disk"
	"altmail.se/altmail/bench/faults/lan"
	"altmail.se/altmail/cluster/ports"
)

// Launch describes a cluster to create.
type Launch struct {
	Bin   string
	Dir   string // base directory; must not hold a cluster yet
	Nodes int
	Seed  uint64
	// Accounts is how many mail accounts are made.
	Accounts int
	// MailGroups is the number of mail groups. 0 means three, unlike altmail's default,
	// so that tests cover handoffs and several leaders.
	MailGroups int
	// Plain selects loopback ports instead of network namespaces, which rules out
	// network faults.
	Plain bool
	// Network, if set, is used instead of a new simulated network. Stop closes it.
	Network *lan.Network
	// Wires are the undisturbed wires of the network; nil adds no delay.
	Wires lan.Profile
	// LogEntries and EraseWithin are small so that logs are cut and states
	// installed within a run; 0 leaves the defaults.
	LogEntries  int
	EraseWithin time.Duration
	// Disks mounts a fault-injecting disk at every data directory.
	Disks     bool
	DiskRules disk.Rules
	// CertFile and KeyFile are the certificate that mail clients are shown by
	// every node; empty: each makes one of its own.
	CertFile, KeyFile string
	// Settings, if set, returns further tables for a node's configuration file.
	Settings func(node string) string
	Log      *slog.Logger
}

// Start creates and starts the cluster and waits until it is healthy. Stop does all
// cleanup.
func (l Launch) Start(ctx context.Context) (*Cluster, error) {
	c := &Cluster{Bin: l.Bin, Dir: l.Dir, Launch: &l, Net: l.Network}
	if l.Log == nil {
		l.Log = slog.New(slog.DiscardHandler)
	}
	if !l.Plain && c.Net == nil {
		n, err := lan.Open(l.Seed, l.Log)
		if err != nil {
			return nil, err
		}
		c.Net = n
	}
	if err := c.begin(ctx, l); err != nil {
		return nil, errors.Join(err, c.Stop())
	}
	return c, nil
}

func (c *Cluster) begin(ctx context.Context, l Launch) error {
	for i := range l.Nodes {
		n, err := c.Make(ctx, fmt.Sprintf("node%d", i+1), nil)
		if err != nil {
			return err
		}
		c.Nodes = append(c.Nodes, n)
		if i == 0 {
			if out, _, err := c.CLI(ctx, n, "cluster", "init", "--mail-groups", fmt.Sprint(cmp.Or(l.MailGroups, 3))); err != nil {
				return fmt.Errorf("%w\n%s", err, out)
			}
			if err := c.Serve(ctx, n); err != nil {
				return fmt.Errorf("%w\n%s", err, n.Log(20))
			}
		} else if err := c.Join(ctx, n, c.Nodes[0]); err != nil {
			return fmt.Errorf("%w\n%s", err, n.Log(20))
		}
		if err := c.WaitHealthy(ctx, c.Nodes[0], i+1); err != nil {
			return err
		}
	}
	for i := range max(l.Accounts, 1) {
		a := Account{Address: fmt.Sprintf("user%d@altmail.example", i+1), Password: fmt.Sprintf("passwort-%d-%x", i+1, l.Seed)}
		if err := c.AddAccount(ctx, c.Nodes[i%len(c.Nodes)], a); err != nil {
			return err
		}
		c.Accounts = append(c.Accounts, a)
	}
	c.Account = c.Accounts[0]
	return nil
}

// AddAccount makes a mail account.
func (c *Cluster) AddAccount(ctx context.Context, at *Node, a Account) error {
	_, err := c.Pipe(ctx, at, a.Password+"\n", "account", "add", a.Address, "--password-file", "-")
	return err
}

// ClusterPort is the cluster port of every node in a simulated network.
const ClusterPort = 7190

// Make writes the configuration of a node that has not joined yet. In a simulated
// network the node runs on host, or on a new host if host is nil.
func (c *Cluster) Make(ctx context.Context, name string, host *lan.Host) (*Node, error) {
	dir := filepath.Join(c.Dir, name)
	n := &Node{Name: name, DataDir: filepath.Join(dir, "data"), Config: filepath.Join(dir, "altmail.toml")}
	if err := os.MkdirAll(n.DataDir, 0o700); err != nil {
		return nil, err
	}
	var peers string
	addrs := []*string{&peers, &n.SMTP, &n.Submission, &n.Submissions, &n.LMTP, &n.IMAP, &n.IMAPS}
	if c.Net != nil {
		h := host
		if h == nil {
			var err error
			if h, err = c.Net.AddHost(name); err != nil {
				return nil, err
			}
		}
		n.Host = h
		for i, port := range []int{ClusterPort, 25, 587, 465, 24, 143, 993} {
			*addrs[i] = fmt.Sprintf("%s:%d", h.Addr, port)
		}
	} else {
		free, err := ports.Free(len(addrs))
		if err != nil {
			return nil, err
		}
		for i, a := range addrs {
			*a = free[i]
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "name = %q\ndata_dir = %q\nhostname = \"%s.altmail.example\"\n", name, n.DataDir, name)
	fmt.Fprintf(&b, "[key]\nsource = \"file\"\nfile = %q\n[cluster]\nlisten = %q\n", filepath.Join(dir, "unlock.key"), peers)
	for i, s := range []string{"smtp", "submission", "submissions", "lmtp", "imap", "imaps"} {
		fmt.Fprintf(&b, "[%s]\nlisten = [%q]\n", s, *addrs[i+1])
	}
	// The socket is outside the data directory, because a simulated disk may hang.
	// Clients log in without TLS, which would only add cost here.
	fmt.Fprintf(&b, "[admin]\nsocket = %q\n[limits]\nconnections_per_ip = 20000\nsessions_per_account = 1000\nallow_plaintext_login = true\n[store]\ncache = \"16MiB\"\n", filepath.Join(dir, "admin.sock"))
	if c.Launch.LogEntries > 0 {
		fmt.Fprintf(&b, "log_entries = %d\n", c.Launch.LogEntries)
	}
	if c.Launch.EraseWithin > 0 {
		fmt.Fprintf(&b, "erase_within = %q\n", c.Launch.EraseWithin)
	}
	if c.Launch.CertFile != "" {
		fmt.Fprintf(&b, "[tls]\ncert_file = %q\nkey_file = %q\n", c.Launch.CertFile, c.Launch.KeyFile)
	}
	if c.Net != nil {
		// The simulated network has no DNS, and one host sends most of the mail.
		hosts, err := json.Marshal(c.Net.ListAddrs())
		if err != nil {
			return nil, err
		}
		fmt.Fprintf(&b, "[inbound]\ntrusted = %s\nexempt = %[1]s\n", hosts)
	}
	if c.Launch.Settings != nil {
		b.WriteString(c.Launch.Settings(name))
	}
	if err := os.WriteFile(n.Config, []byte(b.String()), 0o600); err != nil {
		return nil, err
	}
	if c.Launch.Disks {
		return n, c.giveDisk(ctx, n)
	}
	return n, nil
}

// giveDisk mounts a fault-injecting disk at a node's data directory.
func (c *Cluster) giveDisk(ctx context.Context, n *Node) error {
	f, err := disk.Mount(ctx, filepath.Join(filepath.Dir(n.Config), "disk"), n.DataDir, disk.Options{
		Rules: c.Launch.DiskRules, Seed: c.Launch.Seed, Log: c.Launch.Log,
	})
	if err == nil {
		n.Disk = f
	}
	return err
}

// Unmount unmounts a node's disk.
func (n *Node) Unmount() error {
	if n.Disk == nil {
		return nil
	}
	return n.Disk.Unmount()
}

// Join makes a node a member with a token from another and serves it.
func (c *Cluster) Join(ctx context.Context, n, from *Node) error {
	tok, _, err := c.CLI(ctx, from, "cluster", "token")
	if err != nil {
		return err
	}
	if _, err := c.Pipe(ctx, n, tok, "cluster", "join", "--token-file", "-"); err != nil {
		return err
	}
	return c.Serve(ctx, n)
}

// Pipe runs a command in a node's namespace with the given standard input.
func (c *Cluster) Pipe(ctx context.Context, n *Node, stdin string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, c.Bin, append(args, "--config", n.Config)...)
	cmd.Stdin = strings.NewReader(stdin)
	var out, errb bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errb
	begin := cmd.Start
	if n.Host != nil {
		begin = func() error { return n.Host.Start(cmd) }
	}
	err := begin()
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return out.String(), fmt.Errorf("altmail %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(errb.String()))
	}
	return out.String(), nil
}

// StopTime is how long a node may take to stop cleanly.
const StopTime = 30 * time.Second

// stopOwn stops the nodes of a launched cluster, by force if necessary, and closes its
// network.
func (c *Cluster) stopOwn() error {
	errs := make([]error, len(c.Nodes))
	var wg sync.WaitGroup
	for i, n := range c.Nodes {
		wg.Go(func() { errs[i] = errors.Join(n.Terminate(StopTime), n.Unmount()) })
	}
	wg.Wait()
	if c.Net != nil {
		errs = append(errs, c.Net.Close())
	}
	return errors.Join(errs...)
}

// Terminate asks the node to end, waits, and kills it if it does not.
func (n *Node) Terminate(within time.Duration) error {
	n.mu.Lock()
	p := n.proc
	n.up = false
	n.mu.Unlock()
	if p == nil {
		return nil
	}
	for _, s := range []syscall.Signal{syscall.SIGCONT, syscall.SIGTERM} {
		if err := p.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
			return err
		}
	}
	select {
	case <-p.done:
		n.mu.Lock()
		n.proc = nil
		n.mu.Unlock()
		return nil
	case <-time.After(within):
	}
	return errors.Join(fmt.Errorf("%s does not end within %s of SIGTERM", n.Name, within), n.Kill())
}

// Ended reports whether a node that should run has ended by itself, and how.
func (n *Node) Ended() (bool, error) {
	n.mu.Lock()
	p, up := n.proc, n.up
	n.mu.Unlock()
	if p == nil || !up {
		return false, nil
	}
	select {
	case <-p.done:
		return true, p.err
	default:
		return false, nil
	}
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
