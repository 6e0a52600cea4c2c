package peers

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/load"
)

// altmail runs altmail as an operator would, by the command line.
type altmail struct {
	cfg   Config
	nodes int

	cluster *lab.Cluster // nil while stopped
	tls     []string
	data    []string
}

func newAltmail(cfg Config, nodes int) *altmail { return &altmail{cfg: cfg, nodes: nodes} }

func (a *altmail) Name() string       { return fmt.Sprintf("altmail-%d", a.nodes) }
func (a *altmail) DeliveryOnly() bool { return false }
func (a *altmail) imaps() []string    { return a.tls }

func (a *altmail) Note() string {
	if a.nodes == 1 {
		return "LMTP, one node, sealed and compressed, default settings but for limits"
	}
	return fmt.Sprintf("LMTP, %d nodes on this one machine, %s apart, clients spread over them, sealed, compressed and on a majority of disks before the answer, default settings but for limits", a.nodes, a.cfg.RTT)
}

func (a *altmail) Version(ctx context.Context) (string, error) {
	if a.cfg.Altmail == "" {
		return "", ErrNotInstalled
	}
	v, err := commandOutput(ctx, a.cfg.Altmail, "version")
	if err != nil {
		return "", err
	}
	rev, err := commandOutput(ctx, "go", "version", "-m", a.cfg.Altmail)
	if err != nil {
		return v, nil // without a toolchain, report only the version
	}
	for line := range strings.Lines(rev) {
		if _, r, ok := strings.Cut(strings.TrimSpace(line), "vcs.revision="); ok && len(r) >= 12 {
			v += ", commit " + r[:12]
		}
	}
	return v, nil
}

func (a *altmail) Start(ctx context.Context, dir string) (*load.Target, error) {
	if err := makeDir(dir); err != nil {
		return nil, err
	}
	accts, err := accounts(dir, a.cfg.Accounts)
	if err != nil {
		return nil, err
	}
	var flags []string
	var settings string
	if a.cfg.Smarthost != "" {
		flags = []string{"--smarthost", a.cfg.Smarthost}
		settings = "[outbound]\nrecipients_per_day = 0\nnew_recipients_per_day = 0\nqueue_messages = 1000000\nqueue_size = \"10GiB\"\n"
	}
	launch := lab.Launch{
		Bin:       a.cfg.Altmail,
		Dir:       dir,
		Nodes:     a.nodes,
		DemoFlags: flags,
		Settings: func(node string) string {
			if node == "node1" && a.cfg.POP3S != "" {
				return settings + fmt.Sprintf("[pop3s]\nlisten = [%q]\n", a.cfg.POP3S)
			}
			return settings
		},
	}
	if a.nodes > 1 {
		launch.RTT = a.cfg.RTT
	}
	c, err := launch.StartBenchmark(ctx)
	if err != nil {
		return nil, err
	}
	a.cluster = c
	t := &load.Target{
		Name:        a.Name(),
		Accounts:    accts,
		InsecureTLS: true,
		PIDs:        c.PIDs,
		Delivery:    load.Delivery{Proto: load.LMTP},
	}
	a.tls = nil
	for _, n := range c.Nodes {
		addr := n.LMTP
		if a.cfg.Smarthost != "" {
			t.Delivery.Proto = load.SMTP
			addr = n.Submission
		}
		t.Delivery.Addrs = append(t.Delivery.Addrs, addr)
		t.IMAP.Addrs = append(t.IMAP.Addrs, n.IMAP)
		t.DataDirs = append(t.DataDirs, n.DataDir)
		a.tls = append(a.tls, n.IMAPS)
	}
	a.data = t.DataDirs
	err = a.addAccounts(ctx, accts)
	if err == nil {
		err = waitLogins(ctx, t, func() error { return nil })
	}
	if err == nil && a.cfg.Smarthost != "" {
		t.DKIM, err = a.readDKIMRecords(ctx)
	}
	return t, startedOr(ctx, a, err)
}

// addAccounts makes the accounts that are not there yet.
func (a *altmail) addAccounts(ctx context.Context, accts []load.Account) error {
	c, at := a.cluster, a.cluster.Nodes[0]
	list, _, err := c.CLI(ctx, at, "account", "list", "--json")
	if err != nil {
		return err
	}
	for _, acct := range accts {
		if !strings.Contains(list, `"`+acct.Address+`"`) {
			if err := c.AddAccount(ctx, at, lab.Account{Address: acct.Address, Password: acct.Password}); err != nil {
				return err
			}
		}
	}
	return nil
}

// Settle waits until the data directories have not changed for two seconds:
// followers have applied, segments are trimmed, the state is flushed.
func (a *altmail) Settle(ctx context.Context) error {
	const quiet = 2 * time.Second
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	var last int64 = -1
	since := time.Now()
	err := process.Poll(ctx, 200*time.Millisecond, func() (bool, error) {
		now, _, _, err := load.DiskUse(a.data)
		if err != nil {
			return false, err
		}
		if now != last {
			last, since = now, time.Now()
		}
		return time.Since(since) >= quiet, nil
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return nil // still changing slowly: use the current size
	}
	return err
}

func (a *altmail) Stop(context.Context) error {
	c := a.cluster
	if c == nil {
		return nil
	}
	a.cluster = nil
	return c.Stop()
}
