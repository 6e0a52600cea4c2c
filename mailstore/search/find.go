package search

import (
	"bytes"
	"context"
	"math"
	"slices"
	"sync"

	"altmail.se/altmail/cluster/boundary"
	"altmail.se/altmail/mailstore"
)

// worthwhile is how many documents the index looks through in the time that it
// takes to read one message.
const worthwhile = 64

// Found is the answer to a search. It is safe for concurrent use.
type Found struct {
	segs []found // by their first document
}

type found struct {
	docs []document
	hits bitset
	last mailstore.ContentID // the greatest id in this and all earlier segments
}

// Verdict reports whether a message has the text, and whether the index knows.
func (f *Found) Verdict(id mailstore.ContentID) (hit, known bool) {
	// Find the first segment that begins after id, and go back through those that may reach it.
	i, _ := slices.BinarySearchFunc(f.segs, id, func(s found, id mailstore.ContentID) int {
		if bytes.Compare(s.docs[0].id[:], id[:]) <= 0 {
			return -1
		}
		return 1
	})
	for i--; i >= 0 && bytes.Compare(f.segs[i].last[:], id[:]) >= 0; i-- {
		s := &f.segs[i]
		k, ok := slices.BinarySearchFunc(s.docs, id, func(d document, id mailstore.ContentID) int {
			return bytes.Compare(d.id[:], id[:])
		})
		if ok && !s.docs[k].unknown {
			return s.hits.has(k), true
		}
	}
	return false, false
}

// addSegment adds the hits of a segment that begins after those added before.
func (f *Found) addSegment(s *segment, hits bitset) {
	last := *s.lastID()
	if n := len(f.segs); n > 0 && bytes.Compare(f.segs[n-1].last[:], last[:]) > 0 {
		last = f.segs[n-1].last
	}
	f.segs = append(f.segs, found{docs: s.footer.docs, hits: hits, last: last})
}

// Search looks for a folded text in an account's messages, or with body only in their
// bodies. messages is the number being searched. All are reported as unknown if they
// are so few that reading is cheaper, and on an account's first search, which starts
// its indexing. The only error is the context's.
func (x *Index) Search(
	ctx context.Context, id mailstore.AccountID, keys Keys, needle []byte, body bool, messages int,
) (*Found, error) {
	a, err := x.acquireAccount(id, keys, false)
	if err != nil {
		x.reportUnreadable(err)
		return &Found{}, nil
	}
	if a == nil {
		if messages >= worthwhile {
			if err := x.Want(id); err != nil {
				x.reportUnreadable(err)
			}
		}
		return &Found{}, nil
	}
	defer x.releaseAccount(a)
	segs := a.acquireSegments()
	defer a.releaseAll(segs)
	docs := countDocuments(segs)
	if docs == 0 || docs > messages*worthwhile {
		x.stats.skipped.Add(1)
		return &Found{}, nil
	}

	hits, errs := x.searchSegments(ctx, segs, newQuery(needle, body))
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	f := &Found{}
	for i, s := range segs {
		if errs[i] != nil {
			a.reportFailedSearch(s, errs[i])
			continue
		}
		f.addSegment(s, hits[i])
	}
	x.stats.searches.Add(1)
	return f, nil
}

func (x *Index) reportUnreadable(err error) {
	x.stats.failed.Add(1)
	x.log.Warn("the search index cannot be read", "err", err)
}

// reportFailedSearch counts and logs the failure to search a segment, and drops it if it is damaged.
func (a *account) reportFailedSearch(s *segment, err error) {
	a.x.stats.failed.Add(1)
	if isDamage(err) {
		a.dropDamaged(s, err)
		return
	}
	a.x.log.Warn("a search segment cannot be read", "err", err)
}

// searchSegments searches segments in parallel, and returns the hits or the error of each.
func (x *Index) searchSegments(ctx context.Context, segs []*segment, q *query) ([]bitset, []error) {
	hits := make([]bitset, len(segs))
	errs := make([]error, len(segs))
	var wg sync.WaitGroup
	for i, s := range segs {
		if err := x.running.Acquire(ctx, 1); err != nil {
			errs[i] = err
			break
		}
		wg.Go(func() {
			defer x.running.Release(1)
			errs[i] = boundary.Run(boundary.Search, func() (err error) {
				hits[i], err = s.search(ctx, q)
				return err
			})
		})
	}
	wg.Wait()
	return hits, errs
}

// search returns the documents that have the needle.
func (s *segment) search(ctx context.Context, q *query) (bitset, error) {
	r := blockBufferPool.Get().(*blockBuffers)
	defer r.put()
	places, err := s.findCandidates(ctx, q, r)
	if err != nil {
		return nil, err
	}
	hits := newBits(len(s.footer.docs))
	texts := newTextReader(s, r, context.Context.Err)
	for i := range s.footer.docs {
		d := &s.footer.docs[i]
		tryHead := !q.body && places.has(headPlace(i))
		tryBody := places.has(bodyPlace(i))
		if d.unknown || (!tryHead && !tryBody) {
			continue
		}
		if q.exact { // the words prove the hit
			hits.set(uint64(i))
			continue
		}
		text, err := texts.readText(ctx, d)
		if err != nil {
			return nil, err
		}
		switch {
		case tryHead && bytes.Contains(text[:d.body], q.needle):
			hits.set(uint64(i))
		case tryBody && bytes.Contains(text[d.body:], q.needle):
			hits.set(uint64(i))
		}
	}
	return hits, nil
}

// textReader reads the texts of a segment's documents. It keeps the last block, so that documents
// in their order cost one read for each block.
type textReader struct {
	seg     *segment
	buffers *blockBuffers
	pace    pacer // called before a block is read
	number  int   // of block, or -1 before the first read
	block   []byte
}

func newTextReader(s *segment, buffers *blockBuffers, pace pacer) textReader {
	return textReader{seg: s, buffers: buffers, pace: pace, number: -1}
}

// readText returns the text of a document. It is valid until the buffers are used again.
func (t *textReader) readText(ctx context.Context, d *document) ([]byte, error) {
	if t.number != int(d.block) {
		if err := t.pace(ctx); err != nil {
			return nil, err
		}
		block, err := t.seg.readBlock(t.buffers, kindText, int(d.block))
		if err != nil {
			return nil, err
		}
		t.block = block
		t.number = int(d.block)
	}
	return t.block[d.off : d.off+d.size], nil
}

// findCandidates returns the places whose words match all patterns. They include every
// occurrence of the needle.
func (s *segment) findCandidates(ctx context.Context, q *query, r *blockBuffers) (bitset, error) {
	n := 2 * len(s.footer.docs)
	if len(q.patterns) == 0 {
		all := newBits(n)
		for i := range all {
			all[i] = math.MaxUint64
		}
		return all, nil
	}
	sets := make([]bitset, len(q.patterns))
	for i := range sets {
		sets[i] = newBits(n)
	}
	for k := range s.footer.words {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		b, err := s.readBlock(r, kindWords, k)
		if err != nil {
			return nil, err
		}
		words, places, err := cutWords(b)
		if err != nil {
			return nil, err
		}
		for i, p := range q.patterns {
			if err := markMatches(words, places, p, sets[i]); err != nil {
				return nil, err
			}
		}
	}
	for _, set := range sets[1:] {
		sets[0].and(set)
	}
	return sets[0], nil
}

// markMatches sets the places of the words of a block that have a pattern.
func markMatches(words, places, pattern []byte, to bitset) error {
	reader := placesReader{fields: fieldReader{rest: places}}
	at, word := 0, uint32(0) // words[at] is the 0 before the word of this number
	for {
		i := bytes.Index(words[at:], pattern)
		if i < 0 {
			return nil
		}
		// The pattern may begin with the 0 before the word, or in the word.
		if pattern[0] == 0 {
			word += uint32(bytes.Count(words[at:at+i], zero))
		} else {
			word += uint32(bytes.Count(words[at:at+i], zero)) - 1
		}
		if err := reader.markPlaces(word, to); err != nil {
			return err
		}
		in := at + i
		if pattern[0] == 0 {
			in++
		}
		next := bytes.IndexByte(words[in:], 0)
		if next < 0 {
			return nil
		}
		at = in + next
		word++
	}
}

var zero = []byte{0}
