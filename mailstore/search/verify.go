package search

import (
	"bytes"
	"context"
	"fmt"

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
	segs, _ := a.acquireSegments()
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

// verifyWords makes the word lists of the texts again and compares them.
func (s *segment) verifyWords(ctx context.Context, m MailAccount) error {
	pace := &pacer{ctx: ctx}
	words := [zones]*vocabulary{newVocabulary(), newVocabulary()}
	err := s.readDocuments(pace, func(doc int, texts [zones][]byte) error {
		for z, text := range texts {
			words[z].addDocument(text, pace)
		}
		if m == nil || s.footer.docs[doc].unknown {
			return nil
		}
		return compareTexts(ctx, m, s.footer.docs[doc].id, texts)
	})
	if err != nil {
		return err
	}
	r := newSegmentReader(s, pace)
	defer r.releaseBuffers()
	for z := range zones {
		if err := r.inZone(z).compareWords(words[z]); err != nil {
			return err
		}
	}
	return nil
}

// compareTexts checks that a document's texts are those of its message.
func compareTexts(ctx context.Context, m MailAccount, id mailstore.ContentID, texts [zones][]byte) error {
	size := len(texts[zoneHeader]) + len(texts[zoneBody])
	want, body, err := m.Text(ctx, id, make([]byte, 0, size), MaxText)
	if err != nil {
		return ctx.Err() // the message is gone, or not here: there is nothing to compare with
	}
	if !bytes.Equal(want[:body], texts[zoneHeader]) || !bytes.Equal(want[body:], texts[zoneBody]) {
		return damagedError(fmt.Sprintf("the text of message %s is another", id.EmailID()))
	}
	return nil
}

// compareWords checks that the zone's words, places and filter are exactly those of a vocabulary.
func (r *zoneReader) compareWords(words *vocabulary) error {
	var next [parts]int
	err := words.encodeBlocks(r.pace, func(p part, want []byte) error {
		if next[p] == r.countBlocks(p) {
			return damagedError("words are missing")
		}
		got, err := r.readBlock(p, next[p])
		if err != nil {
			return err
		}
		next[p]++
		if !bytes.Equal(got, want) {
			return damagedError("its words are not those of its texts")
		}
		return nil
	})
	if err != nil {
		return err
	}
	if next[partWords] != r.countBlocks(partWords) {
		return damagedError("it has more words than its texts")
	}
	return nil
}
