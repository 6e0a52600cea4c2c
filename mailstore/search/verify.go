package search

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"altmail.se/altmail/mailstore"
)

// Verify opens an account's index. With read, every block must decrypt and the words
// must match the texts. With m, the texts must also match the messages. Faulty
// segments are passed to problem and dropped, so that a running node rebuilds them.
func (x *Index) Verify(
	ctx context.Context, id mailstore.AccountID, keys Keys, read bool, m MailAccount, problem func(what string),
) error {
	before := x.stats.dropped.Load()
	a, err := x.acquireAccount(id, keys, false)
	if err != nil {
		return err
	}
	if a == nil {
		return nil // the account has no index
	}
	defer x.releaseAccount(a)
	if n := x.stats.dropped.Load() - before; n > 0 {
		problem(fmt.Sprintf("account %s: %d segments of the search index are damaged", id, n))
	}
	if !read {
		return nil
	}
	segs := a.acquireSegments()
	defer a.releaseAll(segs)
	for _, s := range segs {
		err := s.verifyWords(ctx, m)
		if isDamage(err) {
			problem(fmt.Sprintf("account %s: segment %x of the search index: %v", id, s.num, err))
			a.dropDamaged(s, err)
			continue
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// verifyWords makes the words of the texts again and compares them.
func (s *segment) verifyWords(ctx context.Context, m MailAccount) error {
	words := newVocabulary()
	r := blockBufferPool.Get().(*blockBuffers)
	defer r.put()
	texts := newTextReader(s, r, context.Context.Err)
	var scratch []byte
	for i := range s.footer.docs {
		d := &s.footer.docs[i]
		if d.unknown {
			continue
		}
		text, err := texts.readText(ctx, d)
		if err != nil {
			return err
		}
		words.addText(uint32(headPlace(i)), text[:d.body])
		words.addText(uint32(bodyPlace(i)), text[d.body:])
		if m == nil {
			continue
		}
		want, body, err := m.Text(ctx, d.id, scratch[:0], MaxText)
		if err != nil {
			if ctx.Err() != nil {
				return err
			}
			continue // it is gone, or not here: there is nothing to compare with
		}
		scratch = want
		if body != int(d.body) || !bytes.Equal(want, text) {
			return damagedError(fmt.Sprintf("the text of message %s is another", d.id.EmailID()))
		}
	}
	return s.compareWords(r, words)
}

// compareWords checks that the segment's blocks of words hold exactly the given vocabulary.
func (s *segment) compareWords(r *blockBuffers, words *vocabulary) error {
	order := words.sortedTerms()
	var plain []byte
	for k := range s.footer.words {
		var taken int
		plain, taken = appendWords(plain[:0], words, order)
		order = order[taken:]
		b, err := s.readBlock(r, kindWords, k)
		if err != nil {
			return err
		}
		if !bytes.Equal(b, plain) {
			return damagedError("its words are not those of its texts")
		}
	}
	if len(order) > 0 {
		return damagedError("words are missing")
	}
	return nil
}

// sortedTerms returns the numbers of the terms in the order of the words.
func (v *vocabulary) sortedTerms() []uint32 {
	order := make([]uint32, len(v.terms))
	for i := range order {
		order[i] = uint32(i)
	}
	slices.SortFunc(order, func(x, y uint32) int { return bytes.Compare(v.word(&v.terms[x]), v.word(&v.terms[y])) })
	return order
}
