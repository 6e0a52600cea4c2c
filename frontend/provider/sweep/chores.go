package sweep

// This file runs the work that depends on what is in mailboxes. The sweep sees only the directory.

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
)

// WatchQuotas is the leader's step that mails the users whose accounts are nearly full.
func (s *Sweeper) WatchQuotas(ctx context.Context) (job.Result, error) {
	return s.runChore(ctx, s.checkQuotas)
}

// ForgetQuotas frees what WatchQuotas keeps between its calls.
func (s *Sweeper) ForgetQuotas() {
	s.quotas.Reset()
	s.outdatedQuotas = nil
}

// AnnounceDeferrals is the step that mails the users whose mail this node has deferred for their quota.
func (s *Sweeper) AnnounceDeferrals(ctx context.Context) (job.Result, error) {
	return s.runChore(ctx, s.visitDeferredAccounts)
}

// ExpireFolders is the leader's step that expunges old mail from Trash and Junk.
func (s *Sweeper) ExpireFolders(ctx context.Context) (job.Result, error) {
	return s.runChore(ctx, s.expireAccounts)
}

// ForgetExpiries frees what ExpireFolders keeps between its calls.
func (s *Sweeper) ForgetExpiries() { s.expiries.Reset() }

// runChore does one kind of work. After a restore, nothing happens by itself until the operator has
// opened the logins (H9).
func (s *Sweeper) runChore(ctx context.Context, chore func(context.Context) error) (job.Result, error) {
	if errors.Is(s.Lookup.CheckLoginsOpen(), mailstore.ErrLoginsClosed) {
		return job.Result{Idle: true}, nil
	}
	if err := chore(ctx); err != nil {
		return job.Result{Next: sweepRetry}, err
	}
	return job.Result{}, nil
}

// ignoreErasure returns nil for the error of an account that has been erased meanwhile.
func ignoreErasure(err error) error {
	if errors.Is(err, mailstore.ErrNoAccount) {
		return nil
	}
	return err
}

// findEarliest returns the earliest of the times that are not zero, or zero.
func findEarliest(times ...time.Time) (earliest time.Time) {
	for _, t := range times {
		if !t.IsZero() && (earliest.IsZero() || t.Before(earliest)) {
			earliest = t
		}
	}
	return earliest
}
