package peers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab/process"
)

// DemoNode is one node as altmail demo --json prints it.
type DemoNode struct {
	Name       string `json:"name"`
	PID        int    `json:"pid"`
	DataDir    string `json:"data_dir"`
	Config     string `json:"config"`
	IMAP       string `json:"imap"`
	IMAPS      string `json:"imaps"`
	SMTP       string `json:"smtp"`
	LMTP       string `json:"lmtp"`
	Submission string `json:"submission"`
	Socket     string `json:"socket"`
}

// Demo is an altmail cluster on loopback, configured as for a comparison, whose
// nodes can be stopped and started one by one. It is safe for concurrent use.
type Demo struct {
	mu    sync.Mutex
	peer  *altmail
	nodes []DemoNode
}

// StartDemo starts a cluster of the program bin in dir, or the cluster that an
// earlier call left there, and waits until it is healthy.
func StartDemo(ctx context.Context, bin, dir string, nodes int) (*Demo, error) {
	a := newAltmail(Config{Altmail: bin}, nodes)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := a.configure(dir); err != nil {
		return nil, err
	}
	info, err := a.serve(ctx, dir)
	if err != nil {
		return nil, startedOr(ctx, a, err)
	}
	return &Demo{peer: a, nodes: info.Nodes}, nil
}

// Nodes returns the nodes with their current process ids.
func (d *Demo) Nodes() []DemoNode {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.nodes)
}

// Kill sends SIGKILL to a node.
func (d *Demo) Kill(node int) error { return syscall.Kill(d.Nodes()[node].PID, syscall.SIGKILL) }

// Stop sends SIGTERM to a node and waits until it has exited.
func (d *Demo) Stop(ctx context.Context, node int) error {
	if err := syscall.Kill(d.Nodes()[node].PID, syscall.SIGTERM); err != nil {
		return err
	}
	return d.exited(ctx, node)
}

// exited polls, because the node may be a child of altmail demo.
func (d *Demo) exited(ctx context.Context, node int) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	n := d.Nodes()[node]
	gone := func() (bool, error) { return errors.Is(syscall.Kill(n.PID, 0), syscall.ESRCH), nil }
	if err := process.Poll(ctx, 5*time.Millisecond, gone); err != nil {
		return fmt.Errorf("%s has not exited: %w", n.Name, err)
	}
	return nil
}

// Start starts a node after Stop or Kill. It does not wait until the node serves.
func (d *Demo) Start(ctx context.Context, node int) error {
	if err := d.exited(ctx, node); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.peer.serveNode(ctx, &d.nodes[node])
}

// Restart starts a node and waits until that node reports a healthy cluster:
// the others may not have noticed yet that it was down.
func (d *Demo) Restart(ctx context.Context, node int) error {
	if err := d.Start(ctx, node); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return waitFor(ctx, func() error { return nil }, func() error { return d.peer.healthy(ctx, d.Nodes()[node].Config) })
}

// Close stops all nodes.
func (d *Demo) Close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.peer.procs = slices.DeleteFunc(d.peer.procs, func(p *process.Process) bool { return p.Ended() != nil })
	return d.peer.Stop(context.Background())
}
