package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"altmail.se/altmail/bench/faults/provider"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/soak"
	"altmail.se/altmail/cmd/altmail/exit"
)

type benchSoakCmd struct {
	jsonFlag
	Bin      string        `help:"The altmail program to run. It must be built with -tags faults, because the test moves its clock." type:"existingfile" placeholder:"FILE" required:""`
	Duration time.Duration `help:"How long the load lasts." default:"2h"`
	RTT      time.Duration `name:"rtt" help:"Round trip time between the nodes." default:"20ms"`
	Users    int           `help:"Busy users. Each does about two operations per second." default:"20"`
	Dormant  int           `help:"Further accounts. Each gets mail, logs in and searches six times." default:"3000"`
	Seed     uint64        `help:"Seed of all random choices. Default: a new one, which is printed."`
	Out      string        `help:"Also write the result as Markdown and JSON into this directory, with a plot." placeholder:"DIR" type:"path"`
}

func (c *benchSoakCmd) Run(e *env) error {
	err := lab.RTT{c.RTT}.Check(3)
	if err != nil {
		return exit.With(exit.Usage, err)
	}
	if c.Users < 1 || c.Duration <= 0 {
		return exit.Errorf(exit.Usage, "--users and --duration must be positive")
	}
	if c.Dormant < 0 {
		return exit.Errorf(exit.Usage, "--dormant must not be negative")
	}
	if c.Seed == 0 {
		c.Seed = rand.Uint64()
	}
	dir, err := os.MkdirTemp("", "altmail-soak-")
	if err != nil {
		return err
	}
	fmt.Fprintf(e.stderr, "seed %d; the nodes are in %s, which is kept after a failure\n", c.Seed, dir)
	r, err := soak.Run(e.ctx, soak.Options{
		Options:  provider.Options{Bin: c.Bin, Dir: dir, Seed: c.Seed, RTT: c.RTT, MaxStall: provider.MaxStall, Progress: e.stderr},
		Duration: c.Duration,
		Users:    c.Users,
		Dormant:  c.Dormant,
	})
	if r != nil {
		err = errors.Join(err, printReport(e, r, c.Out, c.JSON))
	}
	if err != nil {
		return err
	}
	return os.RemoveAll(dir)
}
