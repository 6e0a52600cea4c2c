package search

import (
	"bytes"
	"slices"
)

// result is what is known about one needle in one segment. A segment never changes, so it stays true.
// Its sets are shared between goroutines. A document is added to hits before it leaves unchecked.
type result struct {
	hits bitset
	// unchecked has the documents whose words allow the needle in a zone, and whose text was not read yet.
	unchecked [zones]bitset
}

// MaxQueries is the number of different texts for which a segment keeps its results. A result takes
// up to three bits for each document.
const MaxQueries = 64

// keptResult is a result with the key of its needle.
type keptResult struct {
	key    needleKey
	result *result
}

// findKeptResult returns the result for a needle, or nil if there is none.
func (s *segment) findKeptResult(key needleKey) *result {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.results, func(kept keptResult) bool { return kept.key == key })
	if i < 0 {
		return nil
	}
	kept := s.results[i]
	copy(s.results[1:], s.results[:i])
	s.results[0] = kept
	return kept.result
}

// keepResult keeps a result in place of the least recently used one. If another goroutine was first, it
// returns that one's result.
func (s *segment) keepResult(key needleKey, r *result) *result {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, kept := range s.results {
		if kept.key == key {
			return kept.result
		}
	}
	older := s.results[:min(len(s.results), MaxQueries-1)]
	s.results = slices.Insert(older, 0, keptResult{key: key, result: r})
	return r
}

// findResult returns the kept result for a needle, or else makes it from the word lists.
func (r *segmentReader) findResult(n *needle) (*result, error) {
	if kept := r.seg.findKeptResult(n.key); kept != nil {
		return kept, nil
	}
	res := new(result)
	for z := n.firstZone(); z < zones; z++ {
		docs, err := r.inZone(z).findCandidates(n.patterns)
		if err != nil {
			return nil, err
		}
		if docs.countMembers() == 0 {
			continue
		}
		if res.hits == nil {
			res.hits = newBits(len(r.seg.footer.docs))
		}
		if n.exact {
			res.hits.addAll(docs)
		} else {
			res.unchecked[z] = docs
		}
	}
	return r.seg.keepResult(n.key, res), nil
}

// listPossible returns the documents that have the needle or may have it.
func (res *result) listPossible() bitset {
	docs := make(bitset, len(res.hits))
	for _, unchecked := range res.unchecked {
		docs.addAll(unchecked)
	}
	docs.addAll(res.hits)
	return docs
}

// hasNeedle reports whether a document has the needle. It reads the text if the words do not decide that.
func (r *segmentReader) hasNeedle(n *needle, res *result, doc int) (bool, error) {
	for z := range zones {
		if !res.unchecked[z].hasMember(doc) || res.hits.hasMember(doc) {
			continue
		}
		if err := r.inZone(z).checkTexts(n, res, doc); err != nil {
			return false, err
		}
	}
	return res.hits.hasMember(doc), nil
}

// checkTexts looks for the needle in all unchecked texts of the block that has the given document.
func (r *zoneReader) checkTexts(n *needle, res *result, doc int) error {
	docs := r.seg.footer.docs
	number := docs[doc].texts[r.zone].block
	block, err := r.readBlock(partText, int(number))
	if err != nil {
		return err
	}
	first := doc
	for first > 0 && docs[first-1].texts[r.zone].block == number {
		first--
	}
	unchecked := res.unchecked[r.zone]
	for i := first; i < len(docs) && docs[i].texts[r.zone].block == number; i++ {
		if !unchecked.hasMember(i) {
			continue
		}
		if bytes.Contains(docs[i].texts[r.zone].cutFrom(block), n.text) {
			res.hits.addShared(i)
		}
		unchecked.removeShared(i)
	}
	return nil
}

// wordBlocksPerText is about how many blocks of words are searched in the time of one block of texts.
const wordBlocksPerText = 3

// findCandidates returns documents that include all whose words match the patterns. With one pattern,
// it returns exactly those.
func (r *zoneReader) findCandidates(patterns []pattern) (bitset, error) {
	count := len(r.seg.footer.docs)
	docs := newBits(count)
	if len(patterns) == 0 {
		for doc := range count {
			docs.addMember(uint64(doc))
		}
		return docs, nil
	}
	for i, p := range patterns {
		blocks, err := r.findWordBlocks(p.rows)
		if err != nil {
			return nil, err
		}
		if i > 0 && docs.countMembers()*wordBlocksPerText < len(blocks) {
			continue // it is less work to read the texts
		}
		matches, err := r.findMatches(blocks, p.bytes)
		if err != nil {
			return nil, err
		}
		if i > 0 {
			matches.intersectWith(docs)
		}
		docs = matches
		if docs.countMembers() == 0 {
			break
		}
	}
	return docs, nil
}

// findMatches returns the documents that have a word with the pattern in one of the blocks.
func (r *zoneReader) findMatches(blocks []int, pattern []byte) (bitset, error) {
	docs := newBits(len(r.seg.footer.docs))
	var matches []uint32
	for _, number := range blocks {
		words, err := r.readWords(number)
		if err != nil {
			return nil, err
		}
		matches = appendMatchingWords(matches[:0], words, pattern)
		if len(matches) == 0 {
			continue
		}
		places, err := r.readBlock(partPlaces, number)
		if err != nil {
			return nil, err
		}
		if err := markPlaces(places, matches, docs); err != nil {
			return nil, err
		}
	}
	return docs, nil
}

// appendMatchingWords appends the numbers of the words that have a pattern. See expandWords for words.
func appendMatchingWords(dst []uint32, words, pattern []byte) []uint32 {
	zeros := 0 // before words[at]
	for at := 0; ; {
		i := bytes.Index(words[at:], pattern)
		if i < 0 {
			return dst
		}
		// The pattern may begin with the 0 before the word, or in the word.
		inside := at + i
		if pattern[0] == 0 {
			inside++
		}
		zeros += bytes.Count(words[at:inside], zero)
		dst = append(dst, uint32(zeros-1))
		at = inside + bytes.IndexByte(words[inside:], 0)
	}
}

var zero = []byte{0}
