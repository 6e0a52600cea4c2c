package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// minSearchedPause and maxSearchedPause bound the time between two comparisons of the searched accounts.
	minSearchedPause = 2 * time.Second
	maxSearchedPause = 30 * time.Second
	// searchedPauseFactor makes the pause longer in a large directory, so that reading it takes about
	// one part in so many of a core.
	searchedPauseFactor = 200
	// searchedLimit bounds the writing of one record.
	searchedLimit = time.Minute
)

// shareSearchedAccounts is the step that makes all nodes index the same accounts. It writes
// lookup.RecordSearched for those that this node indexes, and indexes those that have the record.
// No search waits for it.
func (n *Node) shareSearchedAccounts(ctx context.Context) (job.Result, error) {
	begun := time.Now()
	recorded, err := n.lookup.ListSearchedAccounts()
	if err != nil {
		return job.Result{}, fmt.Errorf("list the searched accounts: %w", err)
	}
	indexed := n.search.Accounts()
	accounts := job.NewBatch(ctx, "account", searchedLimit)
	n.visitIndexable(accounts, recorded, indexed, func(_ context.Context, id mailstore.AccountID) error {
		return n.search.Want(id)
	})
	pause := min(max(minSearchedPause, searchedPauseFactor*time.Since(begun)), maxSearchedPause)
	n.visitIndexable(accounts, indexed, recorded, n.recordSearchedAccount)
	return job.Result{Next: pause}, accounts.Err()
}

// visitIndexable calls visit for the accounts that can have an index and are not in the sorted list except.
func (n *Node) visitIndexable(accounts *job.Batch, ids, except []mailstore.AccountID, visit func(context.Context, mailstore.AccountID) error) {
	for _, id := range ids {
		if _, found := slices.BinarySearch(except, id); found {
			continue
		}
		accounts.Do(id, func(ctx context.Context) error {
			ok, err := n.lookup.CanIndex(id)
			if err != nil || !ok {
				return err
			}
			return visit(ctx, id)
		})
	}
}

func (n *Node) recordSearchedAccount(ctx context.Context, id mailstore.AccountID) error {
	return commit.ChangeAccountRecord(ctx, n.commit, id, lookup.RecordSearched, func(searched *bool) error {
		*searched = true
		return nil
	})
}
