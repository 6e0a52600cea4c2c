package search

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"hash/maphash"
	"slices"
)

// vocabulary collects the words of one zone of a segment, and the documents that have them.
type vocabulary struct {
	seed  maphash.Seed
	slots []slot
	terms []term
	arena []byte
	// uses has the different terms of each document, one document after the other.
	uses []uint32
	ends []int // by document: where its terms end in uses
}

// slot is an entry of the vocabulary's hash table.
type slot struct {
	hash uint32
	term uint32 // index in terms plus one, or 0 if the slot is free
}

// term is a word, which lies in the vocabulary's arena.
type term struct {
	off   uint32
	size  uint32
	last  uint32 // the last document that has it
	count uint32 // of the documents that have it
}

func newVocabulary() *vocabulary {
	return &vocabulary{seed: maphash.MakeSeed(), slots: make([]slot, 1<<12)}
}

func (v *vocabulary) wordOf(t *term) []byte { return v.arena[t.off : t.off+t.size] }

// addDocument adds the words of the next document.
func (v *vocabulary) addDocument(text []byte, pace *pacer) {
	doc := uint32(len(v.ends))
	eachWord(text, func(word []byte) {
		index := v.findOrAddTerm(word)
		t := &v.terms[index]
		if t.count == 0 || t.last != doc {
			t.last = doc
			t.count++
			v.uses = append(v.uses, index)
		}
		pace.countStep()
	})
	v.ends = append(v.ends, len(v.uses))
}

// findOrAddTerm returns the index of a word in v.terms.
func (v *vocabulary) findOrAddTerm(word []byte) uint32 {
	hash := uint32(maphash.Bytes(v.seed, word))
	mask := uint32(len(v.slots) - 1)
	i := hash & mask
	for ; v.slots[i].term != 0; i = (i + 1) & mask {
		s := v.slots[i]
		if s.hash == hash && bytes.Equal(v.wordOf(&v.terms[s.term-1]), word) {
			return s.term - 1
		}
	}
	v.terms = append(v.terms, term{off: uint32(len(v.arena)), size: uint32(len(word))})
	v.arena = append(v.arena, word...)
	v.slots[i] = slot{hash: hash, term: uint32(len(v.terms))}
	if len(v.terms)*4 > len(v.slots)*3 {
		v.growTable()
	}
	return uint32(len(v.terms) - 1)
}

func (v *vocabulary) growTable() {
	old := v.slots
	v.slots = make([]slot, 2*len(old))
	mask := uint32(len(v.slots) - 1)
	for _, s := range old {
		if s.term == 0 {
			continue
		}
		i := s.hash & mask
		for v.slots[i].term != 0 {
			i = (i + 1) & mask
		}
		v.slots[i] = s
	}
}

// sortKey is a term with the first bytes of its word, which decide most comparisons.
type sortKey struct {
	prefix uint64
	term   uint32
}

// sortTerms returns the terms in the order of their words.
func (v *vocabulary) sortTerms(pace *pacer) []sortKey {
	keys := make([]sortKey, len(v.terms))
	for i := range keys {
		var prefix [8]byte
		copy(prefix[:], v.wordOf(&v.terms[i]))
		keys[i] = sortKey{prefix: binary.BigEndian.Uint64(prefix[:]), term: uint32(i)}
		pace.countStep()
	}
	slices.SortFunc(keys, func(x, y sortKey) int {
		pace.countStep()
		if x.prefix != y.prefix {
			return cmp.Compare(x.prefix, y.prefix)
		}
		return bytes.Compare(v.wordOf(&v.terms[x.term]), v.wordOf(&v.terms[y.term]))
	})
	return keys
}

// listPlaces returns the ascending documents of each term. Those of term i end at places[ends[i]].
func (v *vocabulary) listPlaces(pace *pacer) (places, ends []uint32) {
	ends = make([]uint32, len(v.terms))
	total := uint32(0)
	for i := range v.terms {
		ends[i] = total
		total += v.terms[i].count
	}
	places = make([]uint32, total)
	start := 0
	for doc, end := range v.ends {
		for _, index := range v.uses[start:end] {
			places[ends[index]] = uint32(doc)
			ends[index]++
			pace.countStep()
		}
		start = end
	}
	return places, ends
}

// blockSink takes the plain bytes of the next block of a part. It must not keep them.
type blockSink func(p part, plain []byte) error

// encodeBlocks passes the blocks of words, those of their places and the pages of their filter to put.
func (v *vocabulary) encodeBlocks(pace *pacer, put blockSink) error {
	order := v.sortTerms(pace)
	allPlaces, ends := v.listPlaces(pace)
	var columns []bitset
	var words, packed, places []byte
	for len(order) > 0 {
		words = append(words[:0], 0)
		packed = packed[:0]
		places = places[:0]
		var previous []byte
		for len(order) > 0 && len(words) < wordsBlock && len(places) < placesBlock {
			index := order[0].term
			order = order[1:]
			t := &v.terms[index]
			word := v.wordOf(t)
			words = append(words, word...)
			words = append(words, 0)
			packed = appendWord(packed, word, previous)
			previous = word
			places = appendPlaces(places, allPlaces[ends[index]-t.count:ends[index]])
		}
		columns = append(columns, newFilterColumn(words))
		if err := put(partWords, packed); err != nil {
			return err
		}
		if err := put(partPlaces, places); err != nil {
			return err
		}
	}
	for _, page := range encodeFilter(columns, pace) {
		if err := put(partFilter, page); err != nil {
			return err
		}
	}
	return nil
}
