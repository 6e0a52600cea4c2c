package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/mailstore/backup/repo"
)

// percentage is a flag's value from 0 to 100.
type percentage float64

// UnmarshalText reads a number with or without a percent sign.
func (p *percentage) UnmarshalText(text []byte) error {
	n, err := strconv.ParseFloat(strings.TrimSuffix(string(text), "%"), 64)
	isInRange := n >= 0 && n <= 100
	if err != nil || !isInRange {
		return fmt.Errorf("%q is not a percentage from 0 to 100", text)
	}
	*p = percentage(n)
	return nil
}

type backupPruneCmd struct {
	repoFlag
	jsonFlag
	KeepDaily  int             `help:"Keep one snapshot per day for this many days." placeholder:"N"`
	KeepWeekly int             `help:"Keep one snapshot per week for this many weeks." placeholder:"N"`
	KeepWithin config.Duration `help:"Keep all snapshots within this time of the newest one, such as 36h or 14d." placeholder:"DURATION"`
	MaxUnused  percentage      `help:"Share of the repository that bodies of deleted mail may take. Their keys are always removed. 0 removes all such bodies, and may rewrite most of the repository. Default: ${default}." default:"5%" placeholder:"PERCENT"`
	DryRun     bool            `help:"Show what would be removed, and remove nothing." short:"n"`
	Quiet      bool            `help:"Print only the result." short:"q"`
}

func (c *backupPruneCmd) Run(e *env) (err error) {
	if c.KeepDaily < 0 || c.KeepWeekly < 0 { // other backup programs read -1 as "all"
		return exit.Errorf(exit.Usage, "--keep-daily and --keep-weekly must not be negative")
	}
	if c.KeepDaily <= 0 && c.KeepWeekly <= 0 && c.KeepWithin <= 0 {
		return exit.Errorf(exit.Usage, "give at least one of --keep-daily, --keep-weekly and --keep-within")
	}
	st, err := c.openStorage(e.ctx)
	if err != nil {
		return err
	}
	w, err := repo.NewWriter(e.ctx, st, "")
	if err != nil {
		return explainRepoError(err)
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	all, _, err := w.Snapshots(e.ctx)
	if err != nil {
		return explainRepoError(err)
	}
	keep := repo.Keep{Daily: c.KeepDaily, Weekly: c.KeepWeekly, Within: time.Duration(c.KeepWithin)}
	stay, leave := keep.Choose(all, time.Now())

	read, err := w.BeingRead(e.ctx, time.Now())
	if err != nil {
		return explainRepoError(err)
	}
	leave = slices.DeleteFunc(leave, func(s *repo.Snapshot) bool {
		if read[s.Name] {
			fmt.Fprintf(e.stderr, "keeping snapshot %s of %s because it is being restored\n",
				s.Short(), s.Time().Format(time.RFC3339))
			stay = append(stay, s)
		}
		return read[s.Name]
	})

	what := "removing"
	if c.DryRun {
		what = "would remove"
	}
	for _, s := range leave {
		fmt.Fprintf(e.stderr, "%s snapshot %s of %s\n", what, s.Short(), s.Time().Format(time.RFC3339))
	}
	if c.DryRun && c.JSON {
		return writeJSON(e.stdout, repo.Pruned{Snapshots: len(leave)})
	}
	if c.DryRun {
		fmt.Fprintf(e.stdout, "would keep %d snapshots and remove %d\n", len(stay), len(leave))
		return nil
	}
	return c.removeSnapshots(e, w, leave, len(stay))
}

// removeSnapshots prunes the repository and prints the result.
func (c *backupPruneCmd) removeSnapshots(e *env, w *repo.Writer, leave []*repo.Snapshot, kept int) error {
	bar := newBar(e.stderr, c.Quiet)
	p, err := w.Prune(e.ctx, leave, float64(c.MaxUnused)/100, func(done, of int) { bar.showCount("prune", done, of, "packs") })
	bar.end()
	if err != nil {
		return explainRepoError(err)
	}
	if p.Damaged > 0 {
		fmt.Fprintf(e.stderr, "! %s, and may hold deleted mail; run altmail backup verify --read-data --repair\n",
			formatCount(p.Damaged, "damaged pack stays", "damaged packs stay"))
	}
	if c.JSON {
		return writeJSON(e.stdout, p)
	}
	fmt.Fprintf(e.stdout, "%s kept, %d removed; %s removed, %s freed, %s written\n",
		formatCount(kept, "snapshot", "snapshots"), p.Snapshots, formatCount(p.Packs, "pack", "packs"),
		humanize.IBytes(uint64(p.Bytes)), humanize.IBytes(uint64(p.Written)))
	if p.Retained > 0 {
		fmt.Fprintf(e.stdout, "the bucket keeps the removed %s as old versions, until a lifecycle rule erases them\n",
			humanize.IBytes(uint64(p.Retained)))
	}
	if p.Unused > 0 {
		fmt.Fprintf(e.stdout, "%s of deleted bodies stay, without their keys\n", humanize.IBytes(uint64(p.Unused)))
	}
	if p.Rewritten > 0 {
		fmt.Fprintf(e.stdout, "%d packs were replaced; the next prune removes them\n", p.Rewritten)
	}
	return nil
}
