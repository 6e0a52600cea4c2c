package main

import (
	"errors"
	"log/slog"
	"os/signal"
	"syscall"

	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/cmd/altmail/server"
)

// serveCmd runs a node until SIGTERM, SIGINT or a fatal error.
type serveCmd struct {
	configFlag
	Verbose bool `short:"v" help:"Also log debug messages and Raft's own messages."`
}

func (c *serveCmd) Run(e *env) error {
	cfg, err := loadConfig(c.Config)
	if err != nil {
		return err
	}
	level := slog.LevelInfo
	if c.Verbose {
		level = slog.LevelDebug
	}
	// A closed log pipe, for example during a journald restart, must not end the node.
	signal.Ignore(syscall.SIGPIPE)
	tuneCollector()
	log := slog.New(slog.NewTextHandler(e.stderr, &slog.HandlerOptions{Level: level}))
	slog.SetDefault(log) // for package boundary
	fitToMemory(log)
	n, err := server.Open(e.ctx, cfg, keySource(e, cfg), log, e.stderr)
	if err != nil {
		return err
	}
	if err := n.Start(); err != nil {
		return errors.Join(err, n.Stop())
	}
	err = n.Wait()
	return errors.Join(err, n.Stop())
}

// fitToMemory sizes the caches, the budgets and the garbage collector for the memory of the machine
// or of the node's cgroup.
func fitToMemory(log *slog.Logger) {
	limit, err := ram.Measure()
	if err != nil {
		log.Warn("assuming that the node may use all memory of the machine", "err", err)
	}
	ram.SetLimit(limit)
	if limit > 0 && limit < ram.Ample {
		log.Info("fitted the caches to the node's memory", "mebibytes", limit>>20)
	}
}
