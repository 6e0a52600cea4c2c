package main

import (
	"errors"
	"os"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/distance"
)

type benchDistanceCmd struct {
	jsonFlag
	binFlag
	Parts     []string      `help:"What to measure. follower: mbsync and pipelined commands at a follower. trips: round trips per action, at 40 ms. client: mbsync from a distance. local: pipelined commands without any delay. smtp: 64 connections with and without the delay. cities: leaders and times at unequal distances. Default: all." placeholder:"PART"`
	Rounds    int           `help:"How often each server is measured, all in turn." default:"3"`
	RTT       lab.RTT       `name:"rtt" help:"Round trip time between the nodes in the parts follower, client and smtp: one for all pairs, or three for the pairs 1-2, 1-3 and 2-3." default:"20ms"`
	ClientRTT time.Duration `name:"client-rtt" help:"Round trip time between mbsync and the server in the part client." default:"20ms"`
	Cities    lab.RTT       `help:"Round trip times of the pairs 1-2, 1-3 and 2-3 in the part cities. Node 1 founds the cluster, so by default it is the far one." default:"45ms,50ms,7ms"`
	Settle    time.Duration `help:"In the part cities, wait until the far node leads no group, but at most this long after the start." default:"2m"`
	Quick     bool          `help:"A smoke test: far less work, and no targets."`
	Out       string        `help:"Also write the tables as Markdown and JSON into this directory, with the plot of the part follower." placeholder:"DIR" type:"path"`
}

func (c *benchDistanceCmd) Run(e *env) error {
	bin, err := c.program()
	if err != nil {
		return err
	}
	r, err := distance.Run(e.ctx, distance.Options{
		Altmail:   bin,
		Parts:     c.Parts,
		Rounds:    c.Rounds,
		Quick:     c.Quick,
		RTT:       c.RTT,
		ClientRTT: c.ClientRTT,
		Cities:    c.Cities,
		Settle:    c.Settle,
		Command:   commandLine(os.Args[1:]),
		Log:       e.stderr,
	})
	if r == nil {
		return classifyRunError(err)
	}
	return errors.Join(err, printReport(e, r, c.Out, c.JSON))
}
