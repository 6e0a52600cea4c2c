package server

import (
	"context"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// searchedLimit bounds the writing of one record.
	searchedLimit = time.Minute
	// searchedRetry is the wait for an account that this node's mail group does not have yet.
	searchedRetry = 10 * time.Second
)

// shareSearchedAccounts returns the step that makes all nodes index the same accounts. No search waits for it.
func (n *Node) shareSearchedAccounts() job.Step {
	agenda := &lookup.Agenda{Lookup: n.lookup, Limit: searchedLimit}
	return job.NewStep(func(ctx context.Context) error {
		agenda.Add(n.search.TakeChangedAccounts()...)
		return agenda.VisitAccounts(ctx, time.Now(), "", n.shareSearchedAccount)
	})
}

// shareSearchedAccount writes lookup.RecordSearched for an account that this node indexes, and indexes
// one that has the record.
func (n *Node) shareSearchedAccount(ctx context.Context, p lookup.Profile) (due time.Time, err error) {
	if p.IsErased() || p.Locked || p.Searched == n.search.IsIndexed(p.ID) {
		return time.Time{}, nil
	}
	ok, err := n.lookup.CanIndex(p.ID)
	if err != nil {
		return time.Time{}, err
	}
	if !ok {
		return time.Now().Add(searchedRetry), nil
	}
	if p.Searched {
		return time.Time{}, n.search.Want(p.ID)
	}
	return time.Time{}, n.recordSearchedAccount(ctx, p.ID)
}

func (n *Node) recordSearchedAccount(ctx context.Context, id mailstore.AccountID) error {
	return commit.ChangeAccountRecord(ctx, n.commit, id, lookup.RecordSearched, func(searched *bool) error {
		*searched = true
		return nil
	})
}
