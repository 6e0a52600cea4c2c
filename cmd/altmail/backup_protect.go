package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/mailstore/backup/bucket"
	"altmail.se/altmail/mailstore/backup/repo"
)

// retentionFlag demands that S3 Object Lock protects a repository.
type retentionFlag struct {
	RequireLock config.Duration `help:"Exit 3 unless object lock protects every file of the repository for this long, such as 30d." placeholder:"DURATION" positive:"" needs:"repo-keys"`
}

// renewRetention extends the object lock of a repository, if it has one, and returns its end.
// Without --require-lock, a failure is only a warning.
func (f retentionFlag) renewRetention(e *env, st repo.Storage) (time.Time, error) {
	b, ok := st.(*bucket.Bucket)
	if !ok {
		return time.Time{}, nil
	}
	r, err := b.RenewRetention(e.ctx)
	if err != nil {
		return time.Time{}, f.judgeFailure(e, err)
	}
	if r.Period < time.Duration(f.RequireLock) {
		return r.Until, fmt.Errorf("the bucket's default retention is only %s",
			formatCount(int(r.Period.Hours()/24), "day", "days"))
	}
	return r.Until, nil
}

// checkRetention returns the end of a repository's object lock, if it has one, and an error if that
// has passed or is too soon.
func (f retentionFlag) checkRetention(e *env, st repo.Storage) (time.Time, error) {
	b, ok := st.(*bucket.Bucket)
	if !ok {
		return time.Time{}, nil
	}
	r, err := b.ReadRetention(e.ctx)
	if err != nil {
		return time.Time{}, f.judgeFailure(e, err)
	}
	if time.Until(r.Until) < time.Duration(f.RequireLock) {
		err := errors.New("the object lock of some files has ended or ends too soon; altmail backup pull renews it")
		return r.Until, f.judgeFailure(e, err)
	}
	return r.Until, nil
}

// judgeFailure returns err if the lock is required. Otherwise it prints a warning, unless the
// bucket has no object lock at all.
func (f retentionFlag) judgeFailure(e *env, err error) error {
	if f.RequireLock > 0 || errors.Is(err, context.Canceled) {
		return err
	}
	if !errors.Is(err, bucket.ErrNoRetention) {
		fmt.Fprintf(e.stderr, "! the repository may not be protected against deletion: %v\n", err)
	}
	return nil
}

// explainUnprotected gives an error of renewRetention or checkRetention its exit code.
func explainUnprotected(err error) error {
	if err == nil {
		return nil
	}
	return exit.Errorf(exit.Partly, "the repository is not protected as required: %w", err)
}

// printRetention prints the end of the object lock, unless that is zero.
func printRetention(e *env, until time.Time) {
	if !until.IsZero() {
		fmt.Fprintf(e.stdout, "all files are locked until %s\n", until.UTC().Format(time.RFC3339))
	}
}

type backupUndeleteCmd struct {
	repoFlag
	jsonFlag
	Before string `help:"Hide the files that were added from this time on, such as 2026-12-18T14:00:00Z. Without a zone, it is in this host's." placeholder:"TIME"`
	Quiet  bool   `help:"Print only the result." short:"q"`
}

func (c *backupUndeleteCmd) Run(e *env) error {
	before, ok := repo.ParseTime(c.Before)
	if c.Before != "" && !ok {
		return exit.Errorf(exit.Usage, "--before: %q is not a time such as 2026-12-18T14:00:00", c.Before)
	}
	st, err := c.openStorage(e.ctx)
	if err != nil {
		return err
	}
	bar := newBar(e.stderr, c.Quiet)
	u, err := repo.Undelete(e.ctx, st, before, func(done, all int) { bar.showCount("undelete", done, all, "files") })
	bar.end()
	if err != nil {
		return explainRepoError(err)
	}
	if c.JSON {
		return writeJSON(e.stdout, u)
	}
	fmt.Fprintf(e.stdout, "%d deleted and %d overwritten files are back; %d newer ones are hidden\n",
		u.Deleted, u.Overwritten, u.Hidden)
	fmt.Fprintln(e.stderr, "Pruned snapshots may be back too. Run altmail backup drill, and then prune twice before the next pull.")
	return nil
}
