package sweep

// This file runs the work that depends on what is in mailboxes. The sweep sees only the directory.

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/cluster/job"
	"altmail.se/altmail/mailstore"
)

const (
	// choreShare is the ratio of the pause after a search for chores to its duration.
	choreShare = 50
	// The pause is at least minChorePause, and at most maxChorePause.
	minChorePause = 2 * time.Second
	maxChorePause = 10 * time.Minute
)

// chore is a piece of work for one account. It checks again whether it is due.
type chore struct {
	account mailstore.AccountID
	run     func(context.Context) error
}

// WatchQuotas returns the leader's step that mails the users whose accounts are nearly full.
func (s *Sweeper) WatchQuotas() job.Step {
	quotas := &quotaWatch{Sweeper: s}
	return func(ctx context.Context) (job.Result, error) { return s.findAndRunChores(ctx, quotas.findChores) }
}

// AnnounceDeferrals is the step that mails the users whose mail this node has deferred for their quota.
func (s *Sweeper) AnnounceDeferrals(ctx context.Context) (job.Result, error) {
	return s.findAndRunChores(ctx, s.findDeferredAccounts)
}

// ExpireFolders is the leader's step that expunges old mail from Trash and Junk.
func (s *Sweeper) ExpireFolders(ctx context.Context) (job.Result, error) {
	return s.findAndRunChores(ctx, s.findExpiryChores)
}

// findAndRunChores does the chores that find returns, also if it returns an error with them.
func (s *Sweeper) findAndRunChores(ctx context.Context, find func() ([]chore, error)) (job.Result, error) {
	// After a restore, nothing happens by itself until the operator has opened the logins (H9).
	if errors.Is(s.Lookup.CheckLoginsOpen(), mailstore.ErrLoginsClosed) {
		return job.Result{Idle: true}, nil
	}
	began := time.Now()
	chores, findErr := find()
	pause := min(max(minChorePause, choreShare*time.Since(began)), maxChorePause)
	err := errors.Join(findErr, runChores(ctx, chores))
	if err != nil {
		pause = max(pause, sweepRetry)
	}
	return job.Result{Next: pause}, err
}

// runChores does all chores. An account that has been erased meanwhile is no failure.
func runChores(ctx context.Context, chores []chore) error {
	accounts := job.NewBatch(ctx, "account", itemLimit)
	for _, c := range chores {
		accounts.Do(c.account, func(ctx context.Context) error {
			err := c.run(ctx)
			if errors.Is(err, mailstore.ErrNoAccount) {
				return nil
			}
			return err
		})
	}
	return accounts.Err()
}
