package upkeep

import (
	"context"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// searchedLimit bounds the writing of one record.
	searchedLimit = time.Minute
	// searchedRetry is the wait for an account that this node's mail group does not have yet.
	searchedRetry = 10 * time.Second
)

// ShareSearchedAccounts returns the step that makes all nodes index the same accounts. No search waits for it.
func (r *Runner) ShareSearchedAccounts() job.Step {
	agenda := &lookup.Agenda{Lookup: r.Lookup, Limit: searchedLimit}
	return job.NewStep(func(ctx context.Context) error {
		agenda.Add(r.Search.TakeChangedAccounts()...)
		return agenda.VisitAccounts(ctx, time.Now(), "", r.shareSearchedAccount)
	})
}

// shareSearchedAccount writes lookup.RecordSearched for an account that this node indexes, and indexes
// one that has the record.
func (r *Runner) shareSearchedAccount(ctx context.Context, p lookup.Profile) (due time.Time, err error) {
	if p.IsErased() || p.Locked || p.Searched == r.Search.IsIndexed(p.ID) {
		return time.Time{}, nil
	}
	ok, err := r.Lookup.CanIndex(p.ID)
	if err != nil {
		return time.Time{}, err
	}
	if !ok {
		return time.Now().Add(searchedRetry), nil
	}
	if p.Searched {
		return time.Time{}, r.Search.Want(p.ID)
	}
	return time.Time{}, r.recordSearchedAccount(ctx, p.ID)
}

func (r *Runner) recordSearchedAccount(ctx context.Context, id mailstore.AccountID) error {
	return commit.ChangeAccountRecord(ctx, r.Commit, id, lookup.RecordSearched, func(searched *bool) error {
		*searched = true
		return nil
	})
}

// NotifyIndexer passes the changed accounts to the indexer until ctx ends.
func (r *Runner) NotifyIndexer(ctx context.Context, changes *change.Subscription) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-changes.C():
		}
		for _, e := range changes.Take() {
			if e.Reset && e.Account == 0 {
				r.Indexer.ChangedAll()
			} else {
				r.Indexer.Changed(e.Account)
			}
		}
	}
}
