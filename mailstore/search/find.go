package search

import (
	"context"
	"slices"
	"sync/atomic"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/mailstore"
)

// Verdict is the index's answer for one message.
type Verdict uint8

// The caller must read a message whose verdict is Unknown.
const (
	Unknown Verdict = iota
	Absent
	Present
)

// Query is the search for one text in one account. It holds no file open, and does its work only for the
// segments that it is asked about. It is safe for concurrent use.
type Query struct {
	x       *Index
	account mailstore.AccountID
	keys    Keys
	needle  *needle
	failed  atomic.Bool // the index could not be read, so all further verdicts are Unknown
}

// Search returns the query for a folded text in an account's messages, or with body only in their
// bodies. It returns nil if the account has no index; see Want. The only error is the context's.
func (x *Index) Search(
	ctx context.Context, id mailstore.AccountID, keys Keys, text []byte, body bool,
) (*Query, error) {
	if !x.IsIndexed(id) {
		return nil, ctx.Err()
	}
	x.stats.searches.Add(1)
	return &Query{x: x, account: id, keys: keys, needle: newNeedle(text, body)}, ctx.Err()
}

// Match returns a verdict for each of some messages. It calls tick, unless that is nil, at least once
// in each millisecond of work, and holds no lock then. The only error is the context's.
func (q *Query) Match(ctx context.Context, ids []mailstore.ContentID, tick func()) ([]Verdict, error) {
	verdicts := make([]Verdict, len(ids))
	err := q.runLookup(ctx, tick, func(l *lookup) error {
		locator := documentLocator{segs: l.segs}
		for i, id := range ids {
			seg, doc, ok := locator.findDocument(id)
			if !ok || l.segs[seg].footer.docs[doc].unknown {
				continue
			}
			var err error
			verdicts[i], err = l.findVerdict(seg, doc)
			if err != nil {
				return err
			}
		}
		return nil
	})
	return verdicts, err
}

// lookup is one use of a query, during which the account's segments stay readable.
type lookup struct {
	account *account
	segs    []*segment
	version uint64    // of the list of segments
	results []*result // by segment; nil until it is needed
	damaged []bool    // by segment
	needle  *needle
	reader  segmentReader
}

// runLookup calls fn, unless the account has no readable index. It logs any error of fn but the context's.
func (q *Query) runLookup(ctx context.Context, tick func(), fn func(*lookup) error) error {
	if q.failed.Load() {
		return ctx.Err()
	}
	err := boundary.Run(boundary.Search, func() error {
		a, err := q.x.acquireAccount(q.account, q.keys, false)
		if err != nil || a == nil {
			return err
		}
		defer q.x.releaseAccount(a)
		segs, version := a.acquireSegments()
		defer a.releaseAll(segs)
		l := &lookup{
			account: a,
			segs:    segs,
			version: version,
			results: make([]*result, len(segs)),
			damaged: make([]bool, len(segs)),
			needle:  q.needle,
			reader:  newSegmentReader(nil, &pacer{ctx: ctx, tick: tick}),
		}
		defer l.reader.releaseBuffers()
		return fn(l)
	})
	if err != nil && ctx.Err() == nil {
		q.failed.Store(true)
		q.x.stats.failed.Add(1)
		q.x.log.Warn("the search index cannot be read", "err", err)
	}
	return ctx.Err()
}

// findResult returns the result for a segment, and points l.reader at that segment.
func (l *lookup) findResult(seg int) (*result, error) {
	l.reader.seg = l.segs[seg]
	if l.results[seg] != nil {
		return l.results[seg], nil
	}
	res, err := l.reader.findResult(l.needle)
	l.results[seg] = res
	return res, err
}

// findVerdict returns the verdict for a document that has a text.
func (l *lookup) findVerdict(seg, doc int) (Verdict, error) {
	if l.damaged[seg] {
		return Unknown, nil
	}
	res, err := l.findResult(seg)
	if err != nil {
		return Unknown, l.dropIfDamaged(seg, err)
	}
	found, err := l.reader.hasNeedle(l.needle, res, doc)
	if err != nil {
		return Unknown, l.dropIfDamaged(seg, err)
	}
	if found {
		return Present, nil
	}
	return Absent, nil
}

// dropIfDamaged drops a segment if the failure to read it is permanent. Otherwise it returns the failure.
func (l *lookup) dropIfDamaged(seg int, cause error) error {
	if !isDamage(cause) {
		return cause
	}
	l.damaged[seg] = true
	l.account.x.stats.failed.Add(1)
	l.account.dropDamaged(l.segs[seg], cause)
	return nil
}

// documentLocator finds documents in a list of segments. It is fastest if their ids ascend.
type documentLocator struct {
	segs     []*segment
	seg, doc int // of the last one found
}

// findDocument returns the index of the segment that has a document, and its number there.
func (l *documentLocator) findDocument(id mailstore.ContentID) (seg, doc int, ok bool) {
	if len(l.segs) == 0 {
		return 0, 0, false
	}
	const near = 4
	following := l.segs[l.seg].footer.docs[l.doc:]
	following = following[:min(len(following), near)]
	if i := slices.IndexFunc(following, func(d document) bool { return d.id == id }); i >= 0 {
		l.doc += i
		return l.seg, l.doc, true
	}
	for i := range l.segs {
		seg = (l.seg + i) % len(l.segs)
		doc, ok = l.segs[seg].findDocument(id)
		if ok {
			l.seg = seg
			l.doc = doc
			return seg, doc, true
		}
	}
	return 0, 0, false
}
