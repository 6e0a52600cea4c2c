package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab/process"
	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/peers"
	"altmail.se/altmail/cluster/host/ports"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type benchRelayCmd struct {
	binFlag
	jsonFlag
	Peers       []string      `help:"The servers to measure in turn; repeat names for more rounds." enum:"altmail-3,altmail-1,postfix-opendkim,postfix-opendkim-rsa,postfix" default:"altmail-3,postfix-opendkim,postfix-opendkim-rsa,postfix"`
	Count       int           `help:"Messages for each server." default:"10000"`
	Connections int           `short:"c" help:"Connections that submit them, each as another account." default:"16"`
	Dead        int           `help:"Instead, queue N messages for a dead destination on three nodes, and measure CPU use and log growth before and afterwards." placeholder:"N"`
	Watch       time.Duration `help:"With --dead: the length of each measurement. A pause of half this length precedes it." default:"30s"`
}

func (c *benchRelayCmd) Run(e *env) (err error) {
	if c.Count < 1 || c.Connections < 1 || c.Connections > 1000 || c.Dead < 0 || c.Watch <= 0 {
		return exit.Errorf(exit.Usage, "--count, --dead and --watch must be positive, and --connections between 1 and 1000")
	}
	mail := corpus.New(corpus.Text, 1)
	if c.Dead > 0 {
		closed, err := ports.Free(1)
		if err != nil {
			return err
		}
		return c.runWithServer(e, "altmail-3", closed[0], func(t *load.Target, dir string) error {
			return c.measureDeadQueue(e, t, dir, mail)
		})
	}
	sink, err := load.NewSink()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, sink.Close()) }()
	var results []*load.Result
	for _, name := range c.Peers {
		if err := c.runWithServer(e, name, sink.Addr, func(t *load.Target, _ string) error {
			// The first run starts the server's processes and opens its connections.
			o := load.Options{Connections: c.Connections, Count: c.Count/20 + 1}
			if _, err := load.Relay(e.ctx, t, o, corpus.New(corpus.Text, 2), sink); err != nil {
				return err
			}
			o.Count, o.Progress = c.Count, progressLine(e)
			r, err := load.Relay(e.ctx, t, o, mail, sink)
			results = append(results, r)
			return err
		}); err != nil {
			return err
		}
	}
	if c.JSON {
		return load.WriteJSON(e.stdout, results...)
	}
	return load.WriteTable(e.stdout, results...)
}

// runWithServer runs work against a new server that sends all mail to smarthost.
func (c *benchRelayCmd) runWithServer(e *env, name, smarthost string, work func(t *load.Target, dir string) error) error {
	cfg := peers.Config{Accounts: c.Connections, Smarthost: smarthost}
	return c.withPeer(e, name, cfg, func(_ peers.Peer, t *load.Target, dir string) error { return work(t, dir) })
}

// withPeer runs work against a new server in a temporary directory.
func (f binFlag) withPeer(e *env, name string, cfg peers.Config, work func(p peers.Peer, t *load.Target, dir string) error) (err error) {
	if strings.HasPrefix(name, "altmail") {
		cfg.Altmail, err = f.program()
		if err != nil {
			return err
		}
	}
	dir, err := os.MkdirTemp("", "altmail-bench-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := os.Chmod(dir, 0o711); err != nil { // Postfix runs as its own user
		return err
	}
	p := peers.All(cfg)[name]
	t, err := p.Start(e.ctx, dir)
	if err != nil {
		return err
	}
	t.DataDirs = nil // the size on disk is not measured
	return errors.Join(work(p, t, dir), p.Stop(context.WithoutCancel(e.ctx)))
}

// measureDeadQueue prints the cost of an idle cluster with an empty queue, then with a full one.
func (c *benchRelayCmd) measureDeadQueue(e *env, t *load.Target, dir string, mail corpus.Source) error {
	cfg, err := config.Load(filepath.Join(dir, "node1", "altmail.toml"))
	if err != nil {
		return err
	}
	socket := cfg.AdminSocket()
	pids := t.PIDs()
	if err := c.printIdleCost(e, socket, pids, 0); err != nil {
		return err
	}
	o := load.Options{Connections: c.Connections, Count: c.Dead, Progress: progressLine(e)}
	if _, err := load.Submit(e.ctx, t, o, mail); err != nil {
		return err
	}
	return c.printIdleCost(e, socket, pids, c.Dead)
}

// printIdleCost lets the cluster settle, and then prints what it uses during c.Watch.
func (c *benchRelayCmd) printIdleCost(e *env, socket string, pids []int, queued int) error {
	before, err := readUsageAfter(e.ctx, c.Watch/2, socket, pids)
	if err != nil {
		return err
	}
	after, err := readUsageAfter(e.ctx, c.Watch, socket, pids)
	if err != nil {
		return err
	}
	entries := after.entries - before.entries
	percent := make([]float64, len(pids))
	for node := range pids {
		used := after.cpu[node] - before.cpu[node]
		percent[node] = 100 * used.Seconds() / c.Watch.Seconds()
	}

	if c.JSON {
		return json.NewEncoder(e.stdout).Encode(map[string]any{
			"work":        "relay.dead",
			"queued":      queued,
			"seconds":     c.Watch.Seconds(),
			"cpu_percent": percent,
			"log_entries": entries,
		})
	}
	_, err = fmt.Fprintf(e.stdout,
		"%d messages queued: the nodes used %.2f %% of a core and committed %d log entries in %s\n",
		queued, percent, entries, c.Watch)
	return err
}

// clusterUsage is what a cluster has used since its start.
type clusterUsage struct {
	entries int64           // committed log entries
	cpu     []time.Duration // by node
}

// readUsageAfter waits, and then reads the usage of a cluster.
func readUsageAfter(ctx context.Context, wait time.Duration, socket string, pids []int) (clusterUsage, error) {
	select {
	case <-ctx.Done():
		return clusterUsage{}, ctx.Err()
	case <-time.After(wait):
	}
	entries, err := countCommitted(ctx, socket)
	if err != nil {
		return clusterUsage{}, err
	}
	usage := clusterUsage{entries: entries}
	for _, pid := range pids {
		stat, err := process.ReadStat(pid)
		if err != nil {
			return clusterUsage{}, err
		}
		usage.cpu = append(usage.cpu, stat.CPU)
	}
	return usage, nil
}

// countCommitted returns the sum of the commit indexes of a node's groups.
func countCommitted(ctx context.Context, socket string) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	r, err := adminAt(socket).Stats(ctx, &adminpb.StatsRequest{})
	if err != nil {
		return 0, err
	}
	var sum int64
	for _, s := range r.Stats {
		if strings.HasPrefix(s.Name, "altmail_raft_commit_index.") {
			sum += int64(s.Value)
		}
	}
	if sum == 0 {
		return 0, errors.New("the node's statistics lack the commit index")
	}
	return sum, nil
}
