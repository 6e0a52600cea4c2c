package main

import (
	"errors"
	"os"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/large"
)

type benchLargeCmd struct {
	jsonFlag
	binFlag
	Messages int           `help:"Messages of the large account. Half of them are in INBOX." default:"100000"`
	Parts    []string      `help:"What to measure. search: without and with altmail's index. changes: COPY, STORE, MOVE and EXPUNGE of a whole folder. shares: two large accounts at once. failover: a search after the loss of a node. distance: the changes with the nodes apart. Default: all." placeholder:"PART"`
	RTT      lab.RTT       `name:"rtt" help:"Round trip time between the nodes in the part distance: one for all pairs, or three for the pairs 1-2, 1-3 and 2-3." default:"20ms"`
	Window   time.Duration `help:"How long each of the ten measurements of the part shares lasts." default:"4s"`
	Scratch  string        `help:"Where the stores are made. Default: the system's temporary directory." placeholder:"DIR" type:"path"`
	Report   []string      `help:"Measure nothing, and report the runs whose --json output is in these files." placeholder:"FILE" type:"path"`
	Out      string        `help:"Also write the tables as Markdown into this directory, with a plot." placeholder:"DIR" type:"path"`
}

func (c *benchLargeCmd) Run(e *env) error {
	if len(c.Report) > 0 {
		return c.reportFiles(e)
	}
	bin, err := c.program()
	if err != nil {
		return err
	}
	r, err := large.Run(e.ctx, large.Options{
		Altmail:  bin,
		Dir:      c.Scratch,
		Messages: c.Messages,
		Parts:    c.Parts,
		RTT:      c.RTT,
		Window:   c.Window,
		Command:  commandLine(os.Args[1:]),
		Log:      e.stderr,
	})
	if r == nil {
		return classifyRunError(err)
	}
	return errors.Join(err, printReport(e, large.Report{r}, c.Out, c.JSON))
}

// reportFiles reports earlier runs.
func (c *benchLargeCmd) reportFiles(e *env) error {
	results, err := large.ReadReport(c.Report)
	if err != nil {
		return err
	}
	return printReport(e, results, c.Out, c.JSON)
}
