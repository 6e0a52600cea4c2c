package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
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
	// searchedRetry is the time between two attempts to write records, and between two warnings.
	searchedRetry = 30 * time.Second
)

// shareSearchedAccounts makes all nodes index the same accounts, until ctx ends. It writes
// lookup.RecordSearched for those that this node indexes, and indexes those that have the record.
// No search waits for it.
func (n *Node) shareSearchedAccounts(ctx context.Context) {
	var failed time.Time
	for {
		begun := time.Now()
		unrecorded, err := n.indexSearchedAccounts()
		pause := max(minSearchedPause, searchedPauseFactor*time.Since(begun))
		if time.Since(failed) >= searchedRetry {
			err = errors.Join(err, n.recordSearchedAccounts(ctx, unrecorded))
			if err != nil && ctx.Err() == nil {
				n.log.Warn("could not share which accounts have a search index", "err", err)
				failed = time.Now()
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(min(pause, maxSearchedPause)):
		}
	}
}

// indexSearchedAccounts starts to index the accounts that have the record. It returns the indexed
// accounts that lack it.
func (n *Node) indexSearchedAccounts() (unrecorded []mailstore.AccountID, err error) {
	recorded, err := n.lookup.ListSearchedAccounts()
	if err != nil {
		return nil, fmt.Errorf("list the searched accounts: %w", err)
	}
	indexed := n.search.Accounts()
	wanted, wantedErr := n.selectIndexable(recorded, indexed)
	unrecorded, unrecordedErr := n.selectIndexable(indexed, recorded)
	errs := []error{wantedErr, unrecordedErr}
	for _, id := range wanted {
		errs = append(errs, n.search.Want(id))
	}
	return unrecorded, errors.Join(errs...)
}

// selectIndexable returns the accounts that can have an index and are not in the sorted list except.
// An account that cannot be read does not keep the others from being returned.
func (n *Node) selectIndexable(ids, except []mailstore.AccountID) ([]mailstore.AccountID, error) {
	var selected []mailstore.AccountID
	var errs []error
	for _, id := range ids {
		if _, found := slices.BinarySearch(except, id); found {
			continue
		}
		ok, err := n.lookup.CanIndex(id)
		if err != nil {
			errs = append(errs, fmt.Errorf("open account %s: %w", id, err))
		}
		if ok {
			selected = append(selected, id)
		}
	}
	return selected, errors.Join(errs...)
}

// recordSearchedAccounts writes the record of some accounts. It stops if there is no majority.
func (n *Node) recordSearchedAccounts(ctx context.Context, ids []mailstore.AccountID) error {
	var errs []error
	for _, id := range ids {
		err := commit.ChangeAccountRecord(ctx, n.commit, id, lookup.RecordSearched, func(searched *bool) error {
			*searched = true
			return nil
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("write the record of account %s: %w", id, err))
		}
		if errors.Is(err, cluster.ErrUnavailable) || ctx.Err() != nil {
			break
		}
	}
	return errors.Join(errs...)
}
