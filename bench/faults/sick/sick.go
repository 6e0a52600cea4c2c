// Package sick has the ways in which one node can fail while the others are healthy. The failover
// benchmark and the fault run share them, and check that such a node does not stop or slow the
// service for long (P12). The cluster needs a simulated network and simulated disks.
package sick

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/disk"
	"altmail.se/altmail/bench/lab/lan"
)

// PatientDialer connects like a patient mail client. In IDLE the client sends nothing, so it leaves
// a node only if that closes the connection, or if its host misses the TCP keepalives for 19 seconds.
var PatientDialer = client.Dialer{
	Timeout:     time.Minute,
	DialTimeout: 2 * time.Second,
	TLS:         &tls.Config{InsecureSkipVerify: true}, // the nodes are ours, and their certificate is self-signed
	KeepAlive:   net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 3 * time.Second, Count: 3},
}

// Injector starts a failure at a running node. The caller must call end once. After that, it must
// start the node again if its process has ended.
type Injector func(n *lab.Node) (end func() error, err error)

// Failure is one way in which a node fails.
type Failure struct {
	Name string
	Text string // describes it in a table
	// Disables is set if the node cannot stay current, so that its clients must leave it.
	Disables bool
	// MayExit is set if the node may end its process because of the failure.
	MayExit bool
	Inject  Injector
}

var (
	cut       = lan.Rule{Cut: true}
	smallOnly = lan.Rule{MaxSize: 1450}
	lossy     = lan.Rule{Loss: 0.2}
	narrow    = lan.Rule{Bandwidth: 500_000 / 8}
	distant   = lan.Rule{Delay: 150 * time.Millisecond}
)

// Failures lists all failures. Of those in the network, only a silent host affects the packets of clients.
var Failures = []Failure{
	{Name: "kill", Text: "killed", Disables: true, Inject: killNode},
	{Name: "silent", Text: "silent host", Disables: true, Inject: degradeLink(lan.Link{In: cut, Out: cut, Clients: true})},
	{Name: "cut-off", Text: "cut off from its peers", Disables: true, Inject: degradeLink(lan.Link{In: cut, Out: cut})},
	{Name: "large-in", Text: "receives no large packets", Inject: degradeLink(lan.Link{In: smallOnly})},
	{Name: "large-out", Text: "sends no large packets", Inject: degradeLink(lan.Link{Out: smallOnly})},
	{Name: "loss", Text: "20 % packet loss", Inject: degradeLink(lan.Link{In: lossy, Out: lossy})},
	{Name: "flap", Text: "link comes and goes", Inject: flapLink},
	{Name: "narrow", Text: "500 kbit/s to each peer", Inject: degradeLink(lan.Link{In: narrow, Out: narrow})},
	{Name: "delay", Text: "300 ms more per round trip", Inject: degradeLink(lan.Link{In: distant, Out: distant})},
	{Name: "slow-disk", Text: "250 ms per sync", Inject: DelaySyncs},
	{Name: "hung-disk", Text: "hung disk", Disables: true, MayExit: true, Inject: hangDisk},
	{Name: "full-disk", Text: "full disk", Disables: true, Inject: fillDisk},
	{Name: "cpu", Text: "starved CPU", Inject: ThrottleCPU(10*time.Millisecond, 190*time.Millisecond)},
}

// FindFailure returns the failure with a name. Its error lists the valid names.
func FindFailure(name string) (Failure, error) {
	var names []string
	for _, f := range Failures {
		if f.Name == name {
			return f, nil
		}
		names = append(names, f.Name)
	}
	return Failure{}, fmt.Errorf("no failure is called %q; there are %s", name, strings.Join(names, ", "))
}

func killNode(n *lab.Node) (func() error, error) {
	return func() error { return nil }, n.Kill()
}

func degradeLink(link lan.Link) Injector {
	return func(n *lab.Node) (func() error, error) {
		n.Host.SetLink(link)
		return func() error {
			n.Host.SetLink(lan.Link{})
			return nil
		}, nil
	}
}

// flapLink cuts a node off for three seconds at a time. The longest pause in between lets the node
// look healthy enough to lead again.
func flapLink(n *lab.Node) (func() error, error) {
	return repeatUntilEnd(func(ctx context.Context) error {
		for _, pause := range []time.Duration{2 * time.Second, 4 * time.Second, 15 * time.Second} {
			n.Host.SetLink(lan.Link{In: cut, Out: cut})
			sleepContext(ctx, 3*time.Second)
			n.Host.SetLink(lan.Link{})
			sleepContext(ctx, pause)
			if ctx.Err() != nil {
				break
			}
		}
		return nil
	}), nil
}

// ThrottleCPU lets a node run and pause in turn, as a CPU quota or an overbooked hypervisor does.
// It uses signals, which need no control group and take no CPU time from the other nodes.
func ThrottleCPU(run, pause time.Duration) Injector {
	return func(n *lab.Node) (func() error, error) {
		return repeatUntilEnd(func(ctx context.Context) error {
			if err := n.Signal(syscall.SIGSTOP); err != nil {
				return err
			}
			sleepContext(ctx, pause)
			if err := n.Signal(syscall.SIGCONT); err != nil {
				return err
			}
			sleepContext(ctx, run)
			return nil
		}), nil
	}
}

// sleepContext waits for d, or until ctx ends.
func sleepContext(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// repeatUntilEnd repeats step in the background until it fails or end is called. end returns its error.
func repeatUntilEnd(step func(context.Context) error) (end func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		var err error
		for err == nil && ctx.Err() == nil {
			err = step(ctx)
		}
		done <- err
	}()
	return func() error {
		cancel()
		return <-done
	}
}

// DelaySyncs is an Injector that makes each sync of a node's disk take 250 ms.
func DelaySyncs(n *lab.Node) (func() error, error) {
	err := n.Disk.Set(disk.Fault{Ops: disk.Fsync | disk.FsyncDir, Delay: 250 * time.Millisecond})
	return func() error {
		n.Disk.Clear()
		return nil
	}, err
}

// hangDisk blocks every change of the disk. Reads go on, as they do from the page cache.
func hangDisk(n *lab.Node) (func() error, error) {
	recovered := make(chan struct{})
	err := n.Disk.Set(disk.Fault{Ops: disk.AnyOp &^ (disk.Read | disk.Open), Until: recovered})
	return func() error {
		n.Disk.Clear()
		close(recovered)
		return nil
	}, err
}

func fillDisk(n *lab.Node) (func() error, error) {
	n.Disk.SetCapacity(1)
	return func() error {
		n.Disk.SetCapacity(0)
		return nil
	}, nil
}
