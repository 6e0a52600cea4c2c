package imap

import (
	"context"
	"errors"
	"slices"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// prepareIndex makes the index's queries for the texts of the search. It returns those of the given
// UIDs that can still match.
func (r *searchRun) prepareIndex(ctx context.Context, uids mailstore.UIDSet) (mailstore.UIDSet, error) {
	if len(uids) == 0 {
		return nil, nil
	}
	meter := r.c.s.budget.Meter(ctx)
	defer meter.Pay()
	if err := r.addQueries(ctx, r.root); err != nil {
		return nil, err
	}
	if r.scored {
		for _, p := range slices.Concat(r.c.scorers...) {
			if err := r.addQueries(ctx, p.m); err != nil {
				return nil, err
			}
		}
	}
	if len(r.queries) == 0 {
		return uids, nil
	}
	count := r.box.countKnown(uids)
	if count < lookup.MinNarrowed {
		return uids, nil
	}
	possible, ok, err := r.narrowByIndex(ctx, r.root, meter.Tick)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return nil, errBoxGone
	}
	if err != nil || !ok {
		return uids, err
	}
	uids = uids.Intersect(possible)
	if r.progress != nil {
		r.progress.done += count - r.box.countKnown(uids)
	}
	return uids, nil
}

// addQueries gives the text keys in and below m their queries, up to lookup.MaxQueries in a search.
func (r *searchRun) addQueries(ctx context.Context, m *matcher) error {
	for _, kid := range m.kids {
		if err := r.addQueries(ctx, kid); err != nil {
			return err
		}
	}
	m.query = 0
	isText := m.op == imapwire.SearchBody || m.op == imapwire.SearchText
	if !isText || len(r.queries) == lookup.MaxQueries {
		return nil
	}
	owner := r.box.owner
	query, err := owner.Search(ctx, m.needle.Folded(), m.op == imapwire.SearchBody)
	if err != nil {
		return err
	}
	if query != nil {
		r.queries = append(r.queries, query)
		m.query = len(r.queries)
	} else if !slices.Contains(r.c.unindexed, owner) {
		r.c.unindexed = append(r.c.unindexed, owner)
	}
	return nil
}

// narrowByIndex returns UIDs outside of which nothing matches a key, if the index names few enough.
func (r *searchRun) narrowByIndex(ctx context.Context, m *matcher, tick func()) (mailstore.UIDSet, bool, error) {
	switch {
	case m.query > 0:
		return r.box.owner.NarrowSearch(ctx, r.queries[m.query-1], r.box.id, tick)
	case m.op == imapwire.SearchAnd:
		return r.narrowByAnyKey(ctx, m.kids, tick)
	case m.op == imapwire.SearchOr:
		return r.narrowByAllKeys(ctx, m.kids, tick)
	}
	return nil, false, nil
}

// narrowByAnyKey is narrowByIndex for keys that must all match.
func (r *searchRun) narrowByAnyKey(ctx context.Context, keys []*matcher, tick func()) (mailstore.UIDSet, bool, error) {
	for _, key := range keys {
		uids, ok, err := r.narrowByIndex(ctx, key, tick)
		if err != nil || ok {
			return uids, ok, err
		}
	}
	return nil, false, nil
}

// narrowByAllKeys is narrowByIndex for keys of which one must match.
func (r *searchRun) narrowByAllKeys(
	ctx context.Context, keys []*matcher, tick func(),
) (mailstore.UIDSet, bool, error) {
	var ranges []mailstore.Range
	for _, key := range keys {
		uids, ok, err := r.narrowByIndex(ctx, key, tick)
		if err != nil || !ok {
			return nil, false, err
		}
		ranges = append(ranges, uids...)
	}
	return mailstore.MergeRanges(ranges), true, nil
}

// queryIndex fills b.indexed for the rows that need their content, which are those in b.ids.
func (b *searchBatch) queryIndex() error {
	b.indexed = b.indexed[:0]
	for _, query := range b.r.queries {
		answers, err := query.Match(b.ctx, b.ids, b.meter.Tick)
		if err != nil {
			return err
		}
		byRow := make([]lookup.IndexVerdict, len(b.rows))
		for i := range b.rows {
			if b.needsContent(b.verdicts[i]) {
				byRow[i] = answers[0]
				answers = answers[1:]
			}
		}
		b.indexed = append(b.indexed, byRow)
	}
	return nil
}

// requestIndexes has the accounts indexed that the command has searched without an index. It is called
// when the search has ended, so that the indexers do not compete with it.
func (c *call) requestIndexes() {
	for _, owner := range c.unindexed {
		if err := owner.RequestIndex(); err != nil {
			c.s.srv.log.Warn("imap: could not start a search index", "err", err)
		}
	}
}
