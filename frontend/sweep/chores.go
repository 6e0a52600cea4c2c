package sweep

// This file runs the work that depends on what is in mailboxes. The sweep sees only the directory.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/provision"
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

// repeatChores does the chores that find returns, again and again while isResponsible returns true,
// until ctx ends. find may return chores together with an error. what names the work for the log.
func (s *Sweeper) repeatChores(ctx context.Context, what string, isResponsible func() bool, find func() ([]chore, error)) {
	pause := minChorePause
	for {
		select {
		case <-ctx.Done():
			return
		case <-cluster.Tick(pause):
		}
		pause = minChorePause
		// After a restore, nothing happens by itself until the operator has opened the logins (H9).
		if !isResponsible() || errors.Is(s.Lookup.CheckLoginsOpen(), mailstore.ErrLoginsClosed) {
			continue
		}
		began := time.Now()
		chores, findErr := find()
		pause = min(max(minChorePause, choreShare*time.Since(began)), maxChorePause)
		err := errors.Join(findErr, runChores(ctx, chores))
		if err != nil && ctx.Err() == nil {
			s.Log.Warn("could not "+what+"; will try again", "err", err)
			pause = max(pause, sweepRetry)
		}
	}
}

// runChores does all chores, and returns the first error. It stops if the others would fail too.
func runChores(ctx context.Context, chores []chore) (first error) {
	for _, c := range chores {
		err := c.run(ctx)
		if provision.IsInterruption(ctx, err) {
			return errors.Join(err, ctx.Err())
		}
		isErased := errors.Is(err, mailstore.ErrNoAccount)
		if err != nil && !isErased && first == nil {
			first = fmt.Errorf("account %v: %w", c.account, err)
		}
	}
	return first
}
