package main

import (
	"errors"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/perf/failover"
	"altmail.se/altmail/cmd/altmail/exit"
)

type benchLinksCmd struct {
	jsonFlag
	binFlag
	Name      string            `help:"Name of that program in the results." default:"current"`
	Beside    map[string]string `help:"Also measure this altmail program. It need not meet the targets." placeholder:"NAME=FILE"`
	Rates     []int             `help:"Mbit/s of each host's link, in each direction." default:"20,100"`
	Queue     time.Duration     `help:"A link drops the packets that would wait longer." default:"100ms"`
	Works     []string          `help:"uploads: two messages of 40 MB. download: over eight connections. backup: a first pull. join: a fourth node." enum:"uploads,download,backup,join" default:"uploads,download,backup,join"`
	Duration  time.Duration     `help:"How long the download lasts. The store gets as much mail as the link carries in that time." default:"20s"`
	RTT       lab.RTT           `name:"rtt" help:"Round trip time between the nodes." default:"20ms"`
	ClientRTT time.Duration     `name:"client-rtt" help:"Round trip time between the nodes and their clients." default:"20ms"`
	Logs      string            `help:"Keep the nodes' logs in this directory." placeholder:"DIR" type:"path"`
	Out       string            `help:"Also write the table as Markdown and JSON into this directory, with a plot." placeholder:"DIR" type:"path"`
}

func (c *benchLinksCmd) Run(e *env) error {
	if len(c.Rates) == 0 || slices.Min(c.Rates) < 1 || c.Queue <= 0 || c.Duration <= 0 || len(c.Works) == 0 {
		return exit.Errorf(exit.Usage, "--rates, --queue and --duration must be positive, and --works must name one")
	}
	if err := (rttFlags{ClientRTT: c.ClientRTT}).checkRTT(3); err != nil {
		return err
	}
	setting, err := makeSetting(c.binFlag, c.RTT, c.Logs)
	if err != nil {
		return err
	}
	programs := []failover.Program{{Name: c.Name, Bin: setting.Bin}}
	for _, name := range slices.Sorted(maps.Keys(c.Beside)) {
		if name == c.Name || c.Beside[name] == "" {
			return exit.Errorf(exit.Usage, "--beside needs a file, and a name other than %q", c.Name)
		}
		bin, err := binFlag{Bin: c.Beside[name]}.program()
		if err != nil {
			return err
		}
		programs = append(programs, failover.Program{Name: name, Bin: bin})
	}
	r, err := failover.RunLinks(e.ctx, failover.LinkOptions{
		Setting:   setting,
		Programs:  programs,
		Rates:     c.Rates,
		Queue:     c.Queue,
		ClientRTT: c.ClientRTT,
		Works:     c.Works,
		Duration:  c.Duration,
		Progress:  e.stderr,
	})
	return errors.Join(err, printReport(e, r, c.Out, c.JSON), r.CheckTargets())
}
