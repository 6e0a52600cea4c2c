package main

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/bench/perf/corpus"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/peers"
	"altmail.se/altmail/cmd/altmail/exit"
)

type benchFilterCmd struct {
	binFlag
	jsonFlag
	Peers       []string `help:"The servers to measure in turn; repeat names for more rounds." enum:"altmail-3,altmail-1,postfix-dovecot" default:"altmail-3,postfix-dovecot"`
	Count       int      `help:"Messages for each server." default:"5000"`
	Connections int      `short:"c" help:"Connections that deliver them, each to another account." default:"16"`
}

func (c *benchFilterCmd) Run(e *env) (err error) {
	if c.Count < 1 || c.Connections < 1 || c.Connections > 100 {
		return exit.Errorf(exit.Usage, "--count must be positive, and --connections between 1 and 100")
	}
	sender, err := peers.NewSender(corpus.New(corpus.Text, 1), min(c.Count, 2000))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, sender.Close()) }()
	var results []*load.Result
	for _, name := range c.Peers {
		if err := c.withPeer(e, name, peers.Config{Accounts: c.Connections, Filter: true}, func(p peers.Peer, t *load.Target, _ string) error {
			settle := func(context.Context) error { return nil }
			if p.DeliveryOnly() {
				settle = p.Settle // its answer means only that the message is queued
			}
			// The first run starts the server's processes and creates the mailboxes.
			warm := 20 * c.Connections
			o := load.DeliverOptions{Options: load.Options{Connections: c.Connections, Count: warm}, Source: sender}
			if _, err := load.DeliverFully(e.ctx, t, o, settle); err != nil {
				return err
			}
			o.Count, o.Progress = c.Count, progressLine(e)
			r, err := load.DeliverFully(e.ctx, t, o, settle)
			if err != nil {
				return err
			}
			results = append(results, r)
			n, err := peers.CountChecked(t)
			if err == nil && n != warm+c.Count {
				err = fmt.Errorf("%s checked and filed %d of %d messages; errors: %v", name, n, warm+c.Count, r.Errors)
			}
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
