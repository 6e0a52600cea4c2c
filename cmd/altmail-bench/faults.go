package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/cmd/altmail/exit"
)

// benchFaultsCmd runs an altmail cluster and tries to break its
// promises.
type benchFaultsCmd struct {
	jsonFlag
	binFlag
	Seed      uint64        `help:"Seed of all random choices. Default: a new one, which is printed."`
	Duration  time.Duration `help:"Start new rounds for this long." default:"5m"`
	Round     time.Duration `help:"Length of the faults in a round." default:"20s"`
	Nodes     int           `help:"3, 4 or 5." default:"3"`
	Accounts  int           `help:"Mail accounts." default:"3"`
	Think     time.Duration `help:"Mean pause of each of a mail account's ten clients between two operations; longer is kinder to what else this machine does." default:"150ms"`
	Faults    []string      `help:"Only these kinds; 'list' prints them." placeholder:"KIND"`
	Nordic    bool          `help:"Add network delays like those from Stockholm to Oslo and Helsinki."`
	Sites     bool          `help:"Let the nodes name three sites, and add the loss of a site to the faults."`
	Unlimited bool          `help:"Do not limit the links. Otherwise the seed chooses 20 to 100 Mbit/s, and a queue of 20 to 300 ms."`
	NoDisks   bool          `help:"Leave out the faults of disks: /dev/fuse is not needed."`
	Plain     bool          `help:"Loopback ports in place of network namespaces: no root needed, no network faults."`
	Dir       string        `help:"Directory for everything; none: a temporary one, kept only after a failure." type:"path"`
}

func (c *benchFaultsCmd) Run(e *env) error {
	if len(c.Faults) == 1 && c.Faults[0] == "list" {
		_, err := fmt.Fprintln(e.stdout, strings.Join(faults.KindNames(), "\n"))
		return err
	}
	if c.Nodes < 3 || c.Nodes > 5 {
		return exit.Errorf(exit.Usage, "--nodes: 3, 4 or 5")
	}
	if c.Think < time.Millisecond {
		return exit.Errorf(exit.Usage, "--think: at least 1ms")
	}
	if c.Seed == 0 {
		c.Seed = rand.Uint64()
	}
	bin, err := c.program()
	if err != nil {
		return err
	}
	dir := c.Dir
	if dir == "" {
		dir, err = os.MkdirTemp("", "altmail-faults-")
		if err != nil {
			return err
		}
	}
	fmt.Fprintf(e.stderr, "seed %d\n", c.Seed)
	res, err := faults.Run(e.ctx, faults.Options{
		Bin:       bin,
		Dir:       dir,
		Seed:      c.Seed,
		Duration:  c.Duration,
		Round:     c.Round,
		Nodes:     c.Nodes,
		Accounts:  c.Accounts,
		Think:     c.Think,
		Faults:    c.Faults,
		Nordic:    c.Nordic,
		Sites:     c.Sites,
		Unlimited: c.Unlimited,
		Plain:     c.Plain,
		NoDisks:   c.NoDisks,
		Progress:  e.stderr,
		Log:       slog.New(slog.NewTextHandler(e.stderr, nil)),
	})
	if err == nil && res.Held() && c.Dir == "" {
		err = os.RemoveAll(dir)
	}
	perr := c.print(e.stdout, res)
	if err != nil {
		return fmt.Errorf("seed %d, in %s: %w", c.Seed, dir, err)
	}
	if perr != nil {
		return fmt.Errorf("seed %d, in %s: %w", c.Seed, dir, perr)
	}
	if !res.Held() {
		return exit.Errorf(exit.Failed, "a promise was broken: seed %d, everything is kept in %s", c.Seed, res.Dir)
	}
	return nil
}

func (c *benchFaultsCmd) print(w io.Writer, r *faults.Result) error {
	if c.JSON {
		enc := json.NewEncoder(w)
		enc.SetIndent("", "  ")
		return enc.Encode(r)
	}
	for _, l := range r.Left {
		if _, err := fmt.Fprintln(w, "left out:", l); err != nil {
			return err
		}
	}
	for _, v := range r.Violations {
		if _, err := fmt.Fprintln(w, "violation:", v); err != nil {
			return err
		}
	}
	if r.Failure != "" {
		if _, err := fmt.Fprintln(w, "failure:", r.Failure); err != nil {
			return err
		}
	}
	_, err := fmt.Fprintf(w, "seed %d: %d rounds in %.0f s, %d answered, %d refused, %d without an answer, %d violations\n",
		r.Seed, r.Rounds, r.Seconds, r.Answered, r.Refused, r.Unknown, len(r.Violations))
	return err
}
