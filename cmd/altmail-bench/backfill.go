package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type benchBackfillCmd struct {
	benchTarget `group:"Target:"`
	benchMail   `group:"Mail:"`
	jsonFlag
	Messages    int           `help:"Delivered while the node is away." default:"10000"`
	Connections int           `short:"c" help:"Connections that deliver them." default:"16"`
	Node        int           `help:"Who is away, from 0 in the order of the delivery addresses; -1 is the last." default:"-1"`
	Rate        float64       `help:"Of a steady delivery to the other nodes, before, meanwhile and after, per second." default:"50"`
	Quiet       time.Duration `help:"How long nothing else is done, before the node is stopped and before it is started." default:"10s"`
	Timeout     time.Duration `help:"Longest wait until the node is complete again." default:"10m"`
	NodeConfig  []string      `name:"node-config" help:"Configuration of each node, on this machine, in the order of the delivery addresses: they are asked over their admin sockets." placeholder:"FILE" type:"path"`
	Stop        string        `help:"Shell command that stops a node, its number from 0 in $$NODE, and returns once it has ended." placeholder:"COMMAND"`
	Start       string        `help:"Shell command that starts it and returns at once." placeholder:"COMMAND"`
}

func (c *benchBackfillCmd) Run(e *env) error {
	if !c.Demo && (len(c.NodeConfig) == 0 || c.Stop == "" || c.Start == "") {
		return exit.Errorf(exit.Usage, "--node-config, --stop and --start say whom to ask and how to stop and start it; or use --demo")
	}
	return c.runWithMail(e, c.JSON, load.TLSNone, c.benchMail, func(ctx context.Context, t *load.Target, m mail) ([]*load.Result, error) {
		nodes, err := c.absences(t)
		if err != nil {
			return nil, err
		}
		node := c.Node
		if node == -1 {
			node = len(t.Delivery.Addrs) - 1
		}
		r, err := load.Backfill(ctx, t, load.BackfillOptions{
			Nodes: nodes, Node: node, Messages: c.Messages, Source: m, Connections: c.Connections,
			Rate: c.Rate, SteadySource: corpus.New(corpus.Text, c.Seed+1), Quiet: c.Quiet, Timeout: c.Timeout, Progress: progressLine(e),
		})
		return singleResult(r), err
	})
}

func (c *benchBackfillCmd) absences(t *load.Target) (load.Absences, error) {
	if d, ok := t.Nodes.(*demoNodes); ok {
		return d, nil
	}
	if len(c.NodeConfig) != len(t.Delivery.Addrs) {
		return nil, exit.Errorf(exit.Usage, "%d --node-config for %d delivery addresses", len(c.NodeConfig), len(t.Delivery.Addrs))
	}
	n := &shellAbsences{stop: c.Stop, start: c.Start}
	for _, path := range c.NodeConfig {
		cfg, err := config.Load(path)
		if err != nil {
			return nil, exit.With(exit.Config, err)
		}
		n.sockets = append(n.sockets, cfg.AdminSocket())
	}
	return n, nil
}

// Replica asks a node of the demo.
func (d *demoNodes) Replica(ctx context.Context, node int) (load.Replica, error) {
	return readReplica(ctx, d.cluster.Nodes[node].Socket)
}

// Verify checks a node of the demo.
func (d *demoNodes) Verify(ctx context.Context, node int) error {
	return verifyNode(ctx, d.cluster.Nodes[node].Socket)
}

// shellAbsences are nodes that commands stop and start.
type shellAbsences struct {
	sockets     []string
	stop, start string
}

func (n *shellAbsences) run(ctx context.Context, command string, node int) error {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", command)
	cmd.Env = append(os.Environ(), "NODE="+strconv.Itoa(node))
	// Do not capture output: a process that the command starts could keep the pipe open.
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%q for node %d: %w", command, node, err)
	}
	return nil
}

func (n *shellAbsences) Stop(ctx context.Context, node int) error  { return n.run(ctx, n.stop, node) }
func (n *shellAbsences) Start(ctx context.Context, node int) error { return n.run(ctx, n.start, node) }
func (n *shellAbsences) Replica(ctx context.Context, node int) (load.Replica, error) {
	return readReplica(ctx, n.sockets[node])
}

func (n *shellAbsences) Verify(ctx context.Context, node int) error {
	return verifyNode(ctx, n.sockets[node])
}

// readReplica reads a load.Replica from a node's statistics.
func readReplica(ctx context.Context, socket string) (load.Replica, error) {
	a := adminAt(socket)
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	r, err := a.Stats(ctx, &adminpb.StatsRequest{})
	if err != nil {
		return load.Replica{}, err
	}
	return replicaOf(r.Stats)
}

func replicaOf(stats []*adminpb.StatsResponse_Stat) (load.Replica, error) {
	h := load.Replica{Applied: map[uint32]uint64{}, Commit: map[uint32]uint64{}}
	groups, whole, counted := 0, 0, false
	for _, s := range stats {
		name, label, _ := strings.Cut(s.Name, ".")
		group, err := strconv.ParseUint(label, 10, 32)
		grouped := err == nil
		switch {
		case name == "altmail_body_bodies":
			h.Bodies, counted = int64(s.Value), true
		case name == "altmail_body_live_bytes":
			h.Bytes = int64(s.Value)
		case name == "altmail_body_whole" && grouped:
			groups++
			whole += int(s.Value)
		case name == "altmail_raft_applied_index" && grouped:
			h.Applied[uint32(group)] = uint64(s.Value)
		case name == "altmail_raft_commit_index" && grouped:
			h.Commit[uint32(group)] = uint64(s.Value)
		}
	}
	if !counted || len(h.Applied) == 0 {
		return h, errors.New("the node's statistics lack the body count or the applied index")
	}
	h.Complete = groups > 0 && whole == groups
	return h, nil
}

// verifyNode makes a node check that it has every body that its state references.
func verifyNode(ctx context.Context, socket string) error {
	a := adminAt(socket)
	r, err := a.Check(ctx, &adminpb.CheckRequest{})
	if err != nil {
		return err
	}
	if len(r.Problems) > 0 {
		return fmt.Errorf("%d problems, the first: %s", len(r.Problems), r.Problems[0])
	}
	return nil
}
