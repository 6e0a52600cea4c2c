package search

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/cluster/boundary"
	"altmail.se/altmail/mailstore"
)

// updateUnlessBroken is updateAccount within a boundary. After a panic the account has no index
// until the node restarts, because deleted mail could not be erased from it (P6). Its searches
// read the messages.
func (in *Indexer) updateUnlessBroken(ctx context.Context, id mailstore.AccountID, all bool) error {
	if !in.broken[id] {
		err := boundary.Run(boundary.Search, func() error { return in.updateAccount(ctx, id, all) })
		if !boundary.IsPanic(err) {
			return err
		}
		in.broken[id] = true
		delete(in.known, id)
	}
	return in.x.Remove(id)
}

// updateAccount brings one account up to date. With all, it compares every message, not only the
// changed ones.
func (in *Indexer) updateAccount(ctx context.Context, id mailstore.AccountID, all bool) error {
	if !in.x.isIndexed(id) {
		delete(in.known, id)
		return nil
	}
	m, err := in.mail.Account(ctx, id)
	if errors.Is(err, mailstore.ErrNoAccount) {
		delete(in.known, id)
		return in.x.Remove(id)
	}
	if err != nil {
		return err
	}
	p := in.known[id]
	if p == nil {
		p = &progress{}
		in.known[id] = p
		all = true
	}
	p.changed = true
	a, err := in.x.acquireAccount(id, m.Keys(), true)
	if err != nil {
		return err
	}
	defer in.x.releaseAccount(a)
	a.change.Lock()
	defer a.change.Unlock()
	return in.updateSegments(ctx, a, m, p, all)
}

// updateSegments indexes an account's new messages and, with all, erases its deleted ones. a.change
// is held.
func (in *Indexer) updateSegments(ctx context.Context, a *account, m MailAccount, p *progress, all bool) error {
	since := p.through
	if all {
		since = 0
	}
	begun := time.Now()
	todo, gone, through, err := a.findUnindexed(m, since, p.waiting)
	if err != nil {
		return err
	}
	if all && len(gone) > 0 {
		if err := in.eraseDeleted(ctx, a, m.Keys(), gone); err != nil {
			return err
		}
	}
	if all {
		p.swept, p.changed = begun, false
	}

	p.behind = len(todo)
	if len(todo) < in.o.Batch {
		p.through, p.waiting = through, todo
		if !p.retry.IsZero() {
			p.retry = time.Now().Add(in.o.Retry)
		}
		return nil
	}
	waiting, readErr, err := in.indexMessages(ctx, a, m, p, todo)
	if err != nil {
		return err
	}
	p.through, p.waiting = through, waiting
	p.retry = time.Time{}
	if readErr != nil {
		in.x.log.Info("some mail is indexed later", "err", readErr)
		p.retry = time.Now().Add(in.o.Retry)
	}
	return in.mergeSmallSegments(ctx, a, m.Keys())
}

// mergeSmallSegments merges an account's segments for as long as there are enough of one size.
func (in *Indexer) mergeSmallSegments(ctx context.Context, a *account, keys Keys) error {
	dropNone := func(*segment, int) bool { return false }
	for {
		list := a.segmentsToMerge()
		if list == nil {
			return nil
		}
		if err := in.checkDiskSpace(); err != nil {
			return err
		}
		if err := a.mergeSegments(ctx, list, keys, &in.build, dropNone, in.yieldCPU); err != nil {
			return err
		}
		in.x.stats.merged.Add(1)
	}
}

// dead lists the segments that hold documents of deleted messages, each with its live documents.
type dead map[*segment]bitset

// findUnindexed finds unindexed contents among the waiting messages and those changed after
// since. If since is 0, it also finds documents that have no message.
func (a *account) findUnindexed(
	m MailAccount, since mailstore.ModSeq, waiting []mailstore.ContentID,
) (todo []mailstore.ContentID, gone dead, through mailstore.ModSeq, err error) {
	a.mu.Lock()
	segs := a.segs // nobody else changes it but to drop a segment
	a.mu.Unlock()
	live := make([]bitset, len(segs))
	for i, s := range segs {
		live[i] = newBits(len(s.footer.docs))
	}
	seen := map[mailstore.ContentID]struct{}{}
	guess := 0 // the segment of the previous message, which often has the next one too
	// markOrQueue marks a content's document as live, or adds the content to todo if it has none.
	markOrQueue := func(id mailstore.ContentID) {
		for k := range segs {
			i := (guess + k) % len(segs)
			if n, ok := segs[i].findDocument(id); ok {
				live[i].set(uint64(n))
				guess = i
				return
			}
		}
		if _, ok := seen[id]; !ok {
			seen[id] = struct{}{}
			todo = append(todo, id)
		}
	}
	through, err = m.Contents(since, func(id mailstore.ContentID) error {
		markOrQueue(id)
		return nil
	})
	if err != nil {
		return nil, nil, 0, err
	}
	if since > 0 {
		for _, id := range waiting {
			markOrQueue(id)
		}
		return todo, nil, through, nil
	}

	gone = dead{}
	for i, s := range segs {
		for n := range s.footer.docs {
			if !live[i].has(n) {
				gone[s] = live[i]
				break
			}
		}
	}
	return todo, gone, through, nil
}

// eraseDeleted rewrites the segments that hold documents of deleted messages. Erasure must
// not wait for disk space, so without space it removes the segments; their other
// messages are indexed again later.
func (in *Indexer) eraseDeleted(ctx context.Context, a *account, keys Keys, gone dead) error {
	for s, live := range gone {
		if in.checkDiskSpace() != nil {
			if err := a.replaceSegments([]*segment{s}, nil, false); err != nil {
				return err
			}
			a.x.reportGaps(a.id)
			continue
		}
		drop := func(_ *segment, doc int) bool { return !live.has(doc) }
		if err := a.mergeSegments(ctx, []*segment{s}, keys, &in.build, drop, in.yieldCPU); err != nil {
			return err
		}
		in.x.stats.rewritten.Add(1)
	}
	return nil
}

// indexMessages writes segments for the messages in todo. It returns those that must wait, because
// the account's turn is over or because they could not be read. readErr is the last such failure.
func (in *Indexer) indexMessages(
	ctx context.Context, a *account, m MailAccount, p *progress, todo []mailstore.ContentID,
) (waiting []mailstore.ContentID, readErr, err error) {
	if err := in.checkDiskSpace(); err != nil {
		return nil, nil, err
	}
	in.build.reset()
	prefetcher, _ := m.(Prefetcher)
	begun := time.Now()
	for i, id := range todo {
		rest := todo[i:]
		if time.Since(begun) > maxTurn && len(rest) >= in.o.Batch { // other accounts get their turn
			in.retryAccounts(map[mailstore.AccountID]bool{a.id: false})
			waiting = append(waiting, rest...)
			break
		}
		if prefetcher != nil && i%prefetchEvery == 0 {
			prefetcher.Prefetch(ctx, rest)
		}
		if err := in.yieldCPU(ctx); err != nil {
			return nil, nil, err
		}
		if err := in.collectMessage(ctx, m, p, id); err != nil {
			if ctx.Err() != nil {
				return nil, nil, err
			}
			waiting = append(waiting, id)
			readErr = err
		}
		if in.build.isFull() {
			if err := in.writeCollected(a, m, p); err != nil {
				return nil, nil, err
			}
		}
	}
	if err := in.writeCollected(a, m, p); err != nil {
		return nil, nil, err
	}
	return waiting, readErr, nil
}

// collectMessage adds a message's text to the builder. After an error the message must be tried again.
func (in *Indexer) collectMessage(ctx context.Context, m MailAccount, p *progress, id mailstore.ContentID) error {
	b := &in.build
	b.grow()
	off := len(b.text)
	var text []byte
	var body int
	err := boundary.Run(boundary.Search, func() (err error) {
		text, body, err = m.Text(ctx, id, b.text, MaxText)
		return err
	})
	switch {
	case errors.Is(err, ErrTooLong), boundary.IsPanic(err):
		// The message is not tried again, and each search reads it.
		b.addUnknown(id)
		return nil
	case errors.Is(err, mailstore.ErrExpunged):
		p.behind--
		return nil
	case err != nil:
		return err
	}
	b.text = text
	b.addDocument(id, off, body)
	return nil
}

// writeCollected writes the messages in the builder as a segment, and empties the builder.
func (in *Indexer) writeCollected(a *account, m MailAccount, p *progress) error {
	count := len(in.build.docs)
	if count == 0 {
		return nil
	}
	if err := in.checkDiskSpace(); err != nil {
		return err
	}
	if err := a.commitBuilder(&in.build, m.Keys(), nil); err != nil {
		return err
	}
	in.x.stats.indexed.Add(uint64(count))
	p.behind -= count
	in.build.reset()
	return nil
}
