package lab

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/disk"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/cluster/host/ports"
)

// Launch describes a cluster to create.
type Launch struct {
	Bin   string
	Dir   string // base directory; for Start it must not hold a cluster yet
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
	// Capacity, unless zero, limits the link of each host in the network, and makes it use CUBIC.
	Capacity lan.Capacity
	// Sites, if set, are given to new nodes in turn.
	Sites []string
	// RTT puts nodes on loopback apart. Only StartBenchmark supports unequal times.
	RTT RTT
	// LogEntries and EraseWithin are small so that logs are cut and states
	// installed within a run; 0 leaves the defaults.
	LogEntries  int
	EraseWithin time.Duration
	// DefaultCache gives the nodes altmail's default block cache instead of a small one.
	DefaultCache bool
	// Disks mounts a fault-injecting disk at every data directory.
	Disks     bool
	DiskRules disk.Rules
	// CertFile and KeyFile are the certificate that mail clients are shown by
	// every node; empty: each makes one of its own.
	CertFile, KeyFile string
	// POP3AndWeb gives each node a POP3 and an HTTPS listener.
	POP3AndWeb bool
	// Addresses, if set, returns the public addresses of a node.
	Addresses func(*Node) []string
	// Settings, if set, returns further tables for a node's configuration file.
	Settings func(node string) string
	// DemoFlags are passed to altmail demo by StartBenchmark.
	DemoFlags []string
	// Patience, unless zero, limits each call of Cluster.WaitFor.
	Patience time.Duration
	Log      *slog.Logger
}

// Start creates and starts the cluster and waits until it is healthy. Stop does all
// cleanup.
func (l Launch) Start(ctx context.Context) (*Cluster, error) {
	if l.Log == nil {
		l.Log = slog.New(slog.DiscardHandler)
	}
	c := &Cluster{Bin: l.Bin, Dir: l.Dir, Launch: l, Net: l.Network}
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
		n, err := c.AddNode(ctx, nodeName(i))
		if err != nil {
			return err
		}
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
		a := Account{
			Address:  fmt.Sprintf("user%d@altmail.example", i+1),
			Password: fmt.Sprintf("passwort-%d-%x", i+1, l.Seed),
		}
		if err := c.AddAccount(ctx, c.Nodes[i%len(c.Nodes)], a); err != nil {
			return err
		}
		c.Accounts = append(c.Accounts, a)
	}
	c.Account = c.Accounts[0]
	return nil
}

// StartBenchmark starts a cluster on loopback to be measured, or the one that an earlier
// call left in Dir, and waits until it is healthy. The nodes have the default settings
// but for limits, and the timer slack of the systemd unit. Of l it uses only Bin, Dir,
// Nodes, RTT, Settings, Patience and DemoFlags.
func (l Launch) StartBenchmark(ctx context.Context) (_ *Cluster, err error) {
	if err := l.RTT.Check(l.Nodes); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(l.Dir, 0o700); err != nil {
		return nil, err
	}
	l.CertFile, l.KeyFile, err = WriteSelfSigned(l.Dir)
	if err != nil {
		return nil, err
	}
	c := &Cluster{Bin: l.Bin, Dir: l.Dir, Launch: l, benchmark: true}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.closeRelays())
		}
	}()
	// Allocate all ports together, or two nodes might get the same port.
	each := len(listeners) + 1
	free, err := ports.Free(each * l.Nodes)
	if err != nil {
		return nil, err
	}
	for i := range l.Nodes {
		n := c.newNode(nodeName(i))
		addrs := free[each*i:]
		if _, err := os.Stat(n.Config); err == nil {
			if _, err := c.startRelay(n, i, ""); err != nil {
				return nil, err
			}
			continue
		}
		n.advertise, err = c.startRelay(n, i, addrs[1])
		if err != nil {
			return nil, err
		}
		if err := c.writeConfig(n, addrs[1:], fmt.Sprintf("[admin]\nhttp = %q\n", addrs[0])); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	return c, c.runDemo(ctx, l.Nodes, l.DemoFlags...)
}

// AddAccount makes a mail account, and its domain if that is not the first account's.
func (c *Cluster) AddAccount(ctx context.Context, at *Node, a Account) error {
	_, domain, _ := strings.Cut(a.Address, "@")
	if c.Account.Address != "" && !strings.HasSuffix(c.Account.Address, "@"+domain) {
		if _, _, err := c.CLI(ctx, at, "domain", "add", domain); err != nil {
			return err
		}
	}
	_, err := c.Pipe(ctx, at, a.Password+"\n", "account", "add", a.Address, "--password-file", "-")
	return err
}

// ClusterPort is the cluster port of every node in a simulated network.
const ClusterPort = 7190

// listeners are a node's listeners, with their ports in a simulated network.
var listeners = []struct {
	table string
	port  int
}{{"cluster", ClusterPort}, {"smtp", 25}, {"submission", 587}, {"submissions", 465}, {"lmtp", 24}, {"imap", 143}, {"imaps", 993}}

func (c *Cluster) newNode(name string) *Node {
	dir := filepath.Join(c.Dir, name)
	return &Node{Name: name, DataDir: filepath.Join(dir, "data"), Config: filepath.Join(dir, "altmail.toml")}
}

// writeConfig writes a node's configuration, with one address for each of listeners and
// further tables. It allows logins without TLS, which would only add cost here, and
// raises the limits because all clients share one address.
func (c *Cluster) writeConfig(n *Node, addrs []string, tables string) error {
	var b strings.Builder
	fmt.Fprintf(&b, "name = %q\ndata_dir = %q\nhostname = \"%[1]s.altmail.example\"\n", n.Name, n.DataDir)
	if c.Launch.Addresses != nil {
		fmt.Fprintf(&b, "addresses = ['%s']\n", strings.Join(c.Launch.Addresses(n), "', '"))
	}
	fmt.Fprintf(&b, "[key]\nsource = \"file\"\nfile = %q\n[cluster]\nlisten = %q\n", n.path("unlock.key"), addrs[0])
	if n.Site != "" {
		fmt.Fprintf(&b, "site = %q\n", n.Site)
	}
	if n.advertise != "" {
		fmt.Fprintf(&b, "advertise = %q\n", n.advertise)
	}
	for i, field := range []*string{&n.SMTP, &n.Submission, &n.Submissions, &n.LMTP, &n.IMAP, &n.IMAPS} {
		*field = addrs[i+1]
		fmt.Fprintf(&b, "[%s]\nlisten = [%q]\n", listeners[i+1].table, *field)
	}
	b.WriteString("[limits]\nconnections_per_ip = 20000\nsessions_per_account = 20000\nallow_plaintext_login = true\n")
	if c.Launch.CertFile != "" {
		fmt.Fprintf(&b, "[tls]\ncert_file = %q\nkey_file = %q\n", c.Launch.CertFile, c.Launch.KeyFile)
	}
	b.WriteString(tables)
	if c.Launch.Settings != nil {
		b.WriteString(c.Launch.Settings(n.Name))
	}
	if !strings.Contains(b.String(), "[inbound]") { // with the default, a node asks DNS about some mail
		b.WriteString("\n[inbound]\ntrusted = [\"127.0.0.1\", \"::1\"]\n")
	}
	if err := os.MkdirAll(n.DataDir, 0o700); err != nil {
		return err
	}
	return os.WriteFile(n.Config, []byte(b.String()), 0o600)
}

// Make writes the configuration of a node that has not joined yet, and mounts its
// simulated disk. In a simulated network the node runs on host, or on a new host if host
// is nil.
func (c *Cluster) Make(ctx context.Context, name string, host *lan.Host) (n *Node, err error) {
	n, l := c.newNode(name), c.Launch
	if len(l.Sites) > 0 {
		n.Site = l.Sites[c.placed%len(l.Sites)]
		c.placed++
	}
	// The socket is outside the data directory, because a simulated disk may hang.
	n.Socket = n.path("admin.sock")
	tables := fmt.Sprintf("[admin]\nsocket = %q\n[store]\n", n.Socket)
	if !l.DefaultCache {
		tables += "cache = \"16MiB\"\n"
	}
	if l.LogEntries > 0 {
		tables += fmt.Sprintf("log_entries = %d\n", l.LogEntries)
	}
	if l.EraseWithin > 0 {
		tables += fmt.Sprintf("erase_within = %q\n", l.EraseWithin)
	}
	var addrs []string
	if c.Net != nil {
		n.Host = host
		if host == nil {
			n.Host, err = c.AddHost(name)
			if err != nil {
				return nil, err
			}
		}
		for _, listener := range listeners {
			addrs = append(addrs, fmt.Sprintf("%s:%d", n.Host.Addr, listener.port))
		}
		addrs = append(addrs, n.Host.Addr.String()+":110", n.Host.Addr.String()+":443")
		// The simulated network has no DNS, and one host sends most of the mail.
		hosts, err := json.Marshal(c.Net.ListAddrs())
		if err != nil {
			return nil, err
		}
		tables += fmt.Sprintf("[inbound]\ntrusted = %s\nexempt = %[1]s\n", hosts)
	} else if addrs, err = ports.Free(len(listeners) + 2); err != nil {
		return nil, err
	}
	if l.POP3AndWeb {
		n.POP3 = addrs[len(listeners)]
		n.Web = addrs[len(listeners)+1]
		tables += fmt.Sprintf("[pop3]\nlisten = [%q]\n[web]\nlisten = [%q]\n", n.POP3, n.Web)
	}
	if !c.benchmark {
		n.advertise, err = c.startRelay(n, len(c.Nodes), addrs[0])
		if err != nil {
			return nil, err
		}
	}
	err = c.writeConfig(n, addrs, tables)
	if err != nil {
		return n, err
	}
	if l.Disks {
		n.Disk, err = disk.Mount(ctx, n.path("disk"), n.DataDir, disk.Options{Rules: l.DiskRules, Seed: l.Seed, Log: l.Log})
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// AddHost adds a host with the Capacity of the launch to the simulated network.
func (c *Cluster) AddHost(name string) (*lan.Host, error) {
	h, err := c.Net.AddHost(name)
	if err != nil || c.Launch.Capacity.Rate == 0 {
		return h, err
	}
	h.SetCapacity(c.Launch.Capacity)
	return h, h.UseCubic()
}

// Join makes a node a member with a token from another and serves it.
func (c *Cluster) Join(ctx context.Context, n, from *Node) error {
	tok, _, err := c.CLI(ctx, from, "cluster", "invite")
	if err != nil {
		return err
	}
	if _, err := c.Pipe(ctx, n, tok, "cluster", "join", "--token-file", "-"); err != nil {
		return err
	}
	return c.Serve(ctx, n)
}
