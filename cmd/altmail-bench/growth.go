package main

import (
	"errors"
	"os"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/capacity"
	"altmail.se/altmail/bench/perf/load"
	"altmail.se/altmail/cmd/altmail/exit"
)

type benchGrowthCmd struct {
	benchMail `group:"Mail:"`
	jsonFlag
	binFlag
	Sizes       []int    `help:"Messages of each store that is measured." default:"10000,100000"`
	Accounts    int      `help:"Spread the messages over at least so many accounts." default:"4"`
	Size        int      `help:"Cut messages to about so many bytes. With 0 they stay as the corpus has them." default:"1500"`
	Parts       []string `help:"What to measure: memory, restart, erase, offload. Default: all." placeholder:"PART"`
	Connections int      `short:"c" help:"Connections of the deliveries that are measured." default:"16"`
	Count       int      `help:"Deliveries of one measurement." default:"2000"`
	Rounds      int      `help:"Measurements of each kind." default:"3"`
	StoreNodes  int      `help:"Nodes of Garage, 1 or 3. Each holds a copy." default:"1"`
	RTT         lab.RTT  `name:"rtt" help:"Also measure an outage of the bucket with three nodes that are this far apart." placeholder:"TIME"`
	Scratch     string   `help:"Where the stores are made. Default: the system's temporary directory." placeholder:"DIR" type:"path"`
	Out         string   `help:"Also write the table as Markdown and JSON into this directory, with a plot." placeholder:"DIR" type:"path"`
}

func (c *benchGrowthCmd) Run(e *env) error {
	bin, err := c.program()
	if err != nil {
		return err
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
