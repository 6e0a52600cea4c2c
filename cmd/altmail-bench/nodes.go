package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type mail = corpus.Source

// runWithMail runs a workload that needs mail on a target.
func (b *benchTarget) runWithMail(e *env, asJSON bool, tls load.TLSMode, m benchMail, work func(context.Context, *load.Target, mail) ([]*load.Result, error)) error {
	src, end, err := m.source()
	if err != nil {
		return err
	}
	defer end()
	return b.runWorkload(e, asJSON, tls, func(ctx context.Context, t *load.Target) ([]*load.Result, error) {
		return work(ctx, t, src)
	})
}

// fillInbox puts messages into an account's INBOX.
func fillInbox(ctx context.Context, e *env, t *load.Target, m mail, account, n int) error {
	if n == 0 {
		return nil
	}
	r, err := load.Fill(ctx, t, load.FillOptions{
		Count:       n,
		Source:      m,
		Account:     account,
		Connections: 8,
		Append:      len(t.Delivery.Addrs) == 0,
		Progress:    progressLine(e),
	})
	if err != nil {
		return err
	}
	if f := r.Failed(); f > 0 {
		return fmt.Errorf("filling the mailbox: %d of %d messages were refused", f, n)
	}
	return nil
}

// startDemo starts a demo to be measured.
func (b *benchTarget) startDemo(e *env, tls load.TLSMode) (*load.Target, func(), error) {
	if b.Nodes < 1 || b.Nodes > 9 || b.DemoAccounts < 1 || b.DemoAccounts > 100_000 {
		return nil, nil, exit.Errorf(exit.Usage, "between 1 and 9 nodes, and at least one account")
	}
	bin, err := b.program()
	if err != nil {
		return nil, nil, err
	}
	dir := b.DemoDir
	remove := func() error { return nil }
	if dir == "" {
		dir, err = os.MkdirTemp("", "altmail-bench-")
		if err != nil {
			return nil, nil, err
		}
		remove = func() error { return os.RemoveAll(dir) }
	}
	d, err := lab.Launch{Bin: bin, Dir: dir, Nodes: b.Nodes, RTT: b.RTT}.StartBenchmark(e.ctx)
	if err != nil {
		return nil, nil, errors.Join(err, remove())
	}
	stop := func() {
		if err := errors.Join(d.Stop(), remove()); err != nil {
			fmt.Fprintln(e.stderr, "altmail-bench:", err)
		}
	}
	t, err := b.demoTarget(e.ctx, &demoNodes{d}, tls)
	if err != nil {
		stop()
		return nil, nil, err
	}
	return t, stop, nil
}

func (b *benchTarget) demoTarget(ctx context.Context, d *demoNodes, tls load.TLSMode) (*load.Target, error) {
	t := &load.Target{
		Name:        b.Name,
		Delivery:    load.Delivery{Proto: load.LMTP},
		IMAP:        load.IMAP{TLS: tls},
		InsecureTLS: true,
	}
	if t.Name == "" {
		t.Name = fmt.Sprintf("altmail-%d", b.Nodes)
	}
	for _, n := range d.cluster.Nodes {
		t.Delivery.Addrs = append(t.Delivery.Addrs, n.LMTP)
		t.DataDirs = append(t.DataDirs, n.DataDir)
		if tls == load.TLSImplicit {
			t.IMAP.Addrs = append(t.IMAP.Addrs, n.IMAPS)
		} else {
			t.IMAP.Addrs = append(t.IMAP.Addrs, n.IMAP)
		}
	}
	t.PIDs, t.Nodes = d.cluster.PIDs, d
	var err error
	t.Accounts, err = d.benchAccounts(ctx, b.DemoAccounts)
	return t, err
}

// benchAccounts makes accounts, or gives those that are there a new password.
func (d *demoNodes) benchAccounts(ctx context.Context, n int) ([]load.Account, error) {
	password := rand.Text()
	a := adminAt(d.cluster.Nodes[0].Socket)
	ctx, cancel := context.WithTimeout(ctx, time.Minute+time.Duration(n)*time.Second)
	defer cancel()
	out := make([]load.Account, n)
	for i := range out {
		out[i] = load.Account{Address: benchAddress(i), Password: password}
		if _, err := a.ShowAccount(ctx, &adminpb.ShowAccountRequest{Address: out[i].Address}); err == nil {
			_, err = a.SetPassword(ctx, &adminpb.SetPasswordRequest{
				Address:  out[i].Address,
				Password: []byte(password),
			})
			if err != nil {
				return nil, err
			}
			continue
		}
		if _, err := a.AddAccount(ctx, &adminpb.AddAccountRequest{Address: out[i].Address, Password: []byte(password), QuotaBytes: new(uint64(0))}); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// demoNodes lets workloads stop and start the nodes of a demo.
type demoNodes struct{ cluster *lab.Cluster }

// Leader asks the first node, for up to 30 seconds.
func (d *demoNodes) Leader(ctx context.Context, a load.Account) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	c := d.cluster
	leader, err := c.WaitAccountLeader(ctx, c.Nodes[0], a.Address)
	return slices.Index(c.Nodes, leader), err
}

// Kill does not wait for the exit, which would delay the probes of a failover.
func (d *demoNodes) Kill(node int) error { return d.cluster.Nodes[node].Signal(syscall.SIGKILL) }

// Restart waits until the restarted node itself reports a healthy cluster: the others may
// not have noticed yet that it was down. The wait is measured, so it polls often.
func (d *demoNodes) Restart(ctx context.Context, node int) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	n := d.cluster.Nodes[node]
	if err := n.WaitExit(ctx); err != nil {
		return fmt.Errorf("%s has not exited: %w", n.Name, err)
	}
	if err := d.cluster.StartNode(ctx, n); err != nil {
		return err
	}
	if err := process.Poll(ctx, 20*time.Millisecond, func() (bool, error) {
		s, err := d.cluster.Status(ctx, n)
		return err == nil && s.Healthy && len(s.Nodes) == len(d.cluster.Nodes), nil
	}); err != nil {
		return fmt.Errorf("%s is not healthy: %w\n%s", n.Name, err, n.Log(10))
	}
	return nil
}

// shellNodes are nodes started by a shell command. The leader is unknown, so each node
// is killed in turn.
type shellNodes struct {
	pids    []int
	restart string
	turn    int
}

func (n *shellNodes) Leader(context.Context, load.Account) (int, error) {
	n.turn++
	return (n.turn - 1) % len(n.pids), nil
}

func (n *shellNodes) Kill(node int) error {
	if n.pids[node] <= 1 {
		return exit.Errorf(exit.Usage, "process %d is no node", n.pids[node])
	}
	return syscall.Kill(n.pids[node], syscall.SIGKILL)
}

func (n *shellNodes) Restart(ctx context.Context, node int) error {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", n.restart)
	cmd.Env = append(os.Environ(), "NODE="+strconv.Itoa(node))
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("starting node %d again: %w: %.500s", node, err, stderr.String())
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(out)))
	if err != nil || pid <= 1 {
		return exit.Errorf(exit.Data, "the restart command did not print the process id of node %d", node)
	}
	n.pids[node] = pid
	return nil
}

func benchAddress(i int) string { return fmt.Sprintf("bench%d@altmail.example", i) }
