package main

import (
	"errors"
	"os"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/capacity"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/bench/perf/population"
	"altmail.se/altmail/cmd/altmail/exit"
)

type benchGrowthCmd struct {
	benchMail `group:"Mail:"`
	jsonFlag
	binFlag
	Sizes       []int    `help:"Messages of each store that is measured." default:"10000,100000"`
	Accounts    int      `help:"Spread the messages over at least so many accounts." default:"4"`
	Size        int      `help:"Cut messages to about so many bytes. With 0 they stay as the corpus has them." default:"1500"`
	Parts       []string `help:"What to measure: memory, restart, erase, offload. With --population: start, idle, join, requests, lists, backup, rotate, plan. Default: all." placeholder:"PART"`
	Connections int      `short:"c" help:"Connections of the deliveries that are measured." default:"16"`
	Count       int      `help:"Deliveries of one measurement." default:"2000"`
	Rounds      int      `help:"Measurements of each kind." default:"3"`
	StoreNodes  int      `help:"Nodes of Garage, 1 or 3. Each holds a copy." default:"1"`
	RTT         lab.RTT  `name:"rtt" help:"Also measure an outage of the bucket with three nodes that are this far apart." placeholder:"TIME"`
	Scratch     string   `help:"Where the stores are made. Default: the system's temporary directory." placeholder:"DIR" type:"path"`
	Out         string   `help:"Also write the table as Markdown and JSON into this directory, with a plot." placeholder:"DIR" type:"path"`

	Population   []int         `group:"Many accounts:" help:"Instead of stores with many messages, measure clusters with so many small accounts." placeholder:"N"`
	Keep         string        `group:"Many accounts:" help:"Keep each population in this directory, and use those that are there." placeholder:"DIR" type:"path"`
	Baseline     string        `group:"Many accounts:" help:"Also measure this older altmail program." placeholder:"FILE" type:"existingfile"`
	BaselineUpTo int           `group:"Many accounts:" help:"The most accounts with which the baseline is measured." default:"20000"`
	Idle         time.Duration `group:"Many accounts:" help:"How long a node settles, and how long it is then measured while idle." default:"1m"`
}

// measurePopulations is Run with --population.
func (c *benchGrowthCmd) measurePopulations(e *env, bin string) error {
	if !c.RTT.IsZero() {
		return exit.Errorf(exit.Usage, "--rtt does not work with --population")
	}
	r, err := population.Run(e.ctx, population.Options{
		Altmail:      bin,
		Baseline:     c.Baseline,
		BaselineUpTo: c.BaselineUpTo,
		Sizes:        c.Population,
		Parts:        c.Parts,
		Rounds:       c.Rounds,
		Idle:         c.Idle,
		Dir:          c.Scratch,
		Keep:         c.Keep,
		Command:      commandLine(os.Args[1:]),
		Log:          e.stderr,
	})
	if r == nil {
		return classifyRunError(err)
	}
	return errors.Join(err, printReport(e, r, c.Out, c.JSON))
}

func (c *benchGrowthCmd) Run(e *env) error {
	bin, err := c.program()
	if err != nil {
		return err
	}
	if len(c.Population) > 0 {
		return c.measurePopulations(e, bin)
	}
	if c.Keep != "" || c.Baseline != "" {
		return exit.Errorf(exit.Usage, "--keep and --baseline need --population")
	}
	if err := c.RTT.Check(3); err != nil {
		return exit.With(exit.Usage, err)
	}
	src, end, err := c.source()
	if err != nil {
		return err
	}
	defer end()
	if c.Size > 0 {
		src = load.Short{Of: src, Size: c.Size}
	}
	r, err := capacity.Run(e.ctx, capacity.Options{
		Altmail:     bin,
		Dir:         c.Scratch,
		Sizes:       c.Sizes,
		Accounts:    c.Accounts,
		Parts:       c.Parts,
		Source:      src,
		StoreNodes:  c.StoreNodes,
		RTT:         c.RTT,
		Connections: c.Connections,
		Count:       c.Count,
		Rounds:      c.Rounds,
		Command:     commandLine(os.Args[1:]),
		Log:         e.stderr,
	})
	if r == nil {
		return classifyRunError(err)
	}
	return errors.Join(err, printReport(e, r, c.Out, c.JSON))
}
