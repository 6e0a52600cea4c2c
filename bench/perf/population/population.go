// Package population measures how the costs of a cluster grow with its accounts. For each size it
// fills one node through the admin API, SMTP and IMAP. Each program is then measured on a copy of
// that node, which two others join.
package population

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"altmail.se/altmail/bench/perf/load"
)

// part is a measurement that can be selected.
type part struct {
	name    string
	measure func(*survey, context.Context) error
}

// parts run in this order. Those that change all accounts come last, so that their aftermath
// disturbs no other.
var parts = []part{
	{"start", (*survey).measureStart},
	{"idle", (*survey).measureIdle},
	{"join", (*survey).measureJoins},
	{"requests", (*survey).measureRequests},
	{"lists", (*survey).measureLists},
	{"backup", (*survey).measureBackup},
	{"rotate", (*survey).measureRotation},
	{"plan", (*survey).measurePlan},
}

// Options configure Run.
type Options struct {
	Altmail string // the program
	// Baseline, if set, is an older program. It is measured too, with up to BaselineUpTo accounts.
	// It also makes the populations, because a newer program opens the data of an older one.
	Baseline     string
	BaselineUpTo int

	Sizes  []int         // accounts of each population, ascending
	Parts  []string      // empty means all
	Rounds int           // starts of a node
	Idle   time.Duration // how long a node settles, and how long it is then measured while idle
	Dir    string        // where the scratch directories are made; empty: the system's
	Keep   string        // where populations are kept for later runs; empty: nowhere

	Command string    // for the report
	Log     io.Writer // gets one line for each step
}

func (o *Options) checkOptions() error {
	if len(o.Sizes) == 0 || o.Sizes[0] < 1 || !slices.IsSorted(o.Sizes) {
		return fmt.Errorf("%w: the populations must ascend from at least one account", load.ErrTarget)
	}
	if o.Rounds < 1 || o.Idle <= 0 {
		return fmt.Errorf("%w: the rounds and the idle time must be positive", load.ErrTarget)
	}
	var names []string
	for _, p := range parts {
		names = append(names, p.name)
	}
	for _, name := range o.Parts {
		if !slices.Contains(names, name) {
			return fmt.Errorf("%w: the parts for a population are %q", load.ErrTarget, names)
		}
	}
	return nil
}

// Run measures each size in turn. After an error it also returns the figures so far, if there are
// any. Invalid options give load.ErrTarget.
func Run(ctx context.Context, o Options) (_ *Result, err error) {
	if err := o.checkOptions(); err != nil {
		return nil, err
	}
	if o.Keep == "" {
		o.Keep, err = os.MkdirTemp(o.Dir, "altmail-populations-")
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(o.Keep)) }()
	}
	r := &Result{Date: time.Now(), Command: o.Command}
	for _, accounts := range o.Sizes {
		err = r.addSize(ctx, &o, accounts)
		if err != nil {
			break
		}
	}
	if len(r.Points) == 0 {
		return nil, err
	}
	return r, err
}

// addSize makes a population unless it was kept, and measures the programs with it.
func (r *Result) addSize(ctx context.Context, o *Options, accounts int) error {
	kept := filepath.Join(o.Keep, strconv.Itoa(accounts))
	_, err := os.Stat(kept)
	if errors.Is(err, os.ErrNotExist) {
		err = withSite(ctx, cmp.Or(o.Baseline, o.Altmail), o.Dir, accounts, o.Log, func(s *site) error {
			return s.makePopulation(ctx, kept)
		})
	}
	if err != nil {
		return err
	}
	if o.Baseline != "" && accounts <= o.BaselineUpTo {
		if err := r.addPoint(ctx, o, o.Baseline, kept, &Point{Accounts: accounts, Baseline: true}); err != nil {
			return fmt.Errorf("baseline: %w", err)
		}
	}
	return r.addPoint(ctx, o, o.Altmail, kept, &Point{Accounts: accounts})
}

// addPoint measures a program on a copy of the population in the folder kept.
func (r *Result) addPoint(ctx context.Context, o *Options, bin, kept string, p *Point) error {
	p.Figures = map[string]float64{}
	err := withSite(ctx, bin, o.Dir, p.Accounts, o.Log, func(s *site) error {
		s.logStep(fmt.Sprintf("running %s in %s", bin, s.cluster.Dir))
		if err := copyNode(kept, filepath.Dir(s.first.Config)); err != nil {
			return err
		}
		v := &survey{site: s, options: o, figures: p.Figures}
		return v.measureParts(ctx)
	})
	if len(p.Figures) > 0 {
		r.Points = append(r.Points, p)
	}
	return err
}
