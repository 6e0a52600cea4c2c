package search

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/mailstore"
)

// accountJob is one piece of the indexer's work on an account.
type accountJob struct {
	in       *Indexer
	account  *account
	mail     MailAccount
	progress *progress
	pace     *pacer
}

// workOnAccount calls work within a boundary. After a panic the account has no index until the node
// restarts, because deleted mail could not be erased from it (P6). Its searches read the messages.
// The index of an account that is gone or locked is removed too.
func (in *Indexer) workOnAccount(ctx context.Context, id mailstore.AccountID, work func(*accountJob) error) error {
	if !in.x.isDisabled(id) {
		err := boundary.Run(boundary.Search, func() error { return in.runJob(ctx, id, work) })
		if boundary.IsPanic(err) {
			in.x.disableAccount(id)
		} else if !errors.Is(err, mailstore.ErrNoAccount) {
			return err
		}
		in.forgetAccount(id)
	}
	return in.x.Remove(id)
}

func (in *Indexer) forgetAccount(id mailstore.AccountID) {
	delete(in.known, id)
	in.queue = slices.DeleteFunc(in.queue, func(queued mailstore.AccountID) bool { return queued == id })
}

// runJob opens an account and calls work.
func (in *Indexer) runJob(ctx context.Context, id mailstore.AccountID, work func(*accountJob) error) error {
	if !in.x.IsIndexed(id) {
		in.forgetAccount(id)
		return nil
	}
	m, err := in.mail.Account(ctx, id)
	if err != nil {
		return err
	}
	if in.known[id] == nil {
		in.known[id] = &progress{changed: true}
	}
	a, err := in.x.acquireAccount(id, m.Keys(), true)
	if err != nil {
		return err
	}
	defer in.x.releaseAccount(a)
	pace := &pacer{ctx: ctx, tick: func() { in.yieldCPU(ctx) }}
	if err := pace.pauseWork(); err != nil {
		return err
	}
	return work(&accountJob{in: in, account: a, mail: m, progress: in.known[id], pace: pace})
}

// compareAccount queues the account if it has a batch of messages to index. With all, it compares every
// message, not only the changed ones, and erases the deleted ones.
func (j *accountJob) compareAccount(all bool) error {
	p := j.progress
	p.changed = true
	all = all || p.swept.IsZero()
	if p.queued && !all {
		return nil // it is compared at its turn
	}
	segs, _ := j.account.acquireSegments()
	defer j.account.releaseAll(segs)
	if all {
		p.through = 0
	}
	begun := time.Now()
	diff, err := j.compareMessages(segs)
	if err != nil {
		return err
	}
	if all {
		if err := j.eraseDeleted(segs, diff.live); err != nil {
			return err
		}
		p.swept = begun
		p.changed = false
		p.listed = false
	}
	p.behind = len(diff.unindexed)
	if p.queued {
		return nil
	}
	if len(diff.unindexed) >= j.in.o.Batch {
		p.queued = true
		j.in.queue = append(j.in.queue, j.account.id)
		return nil
	}
	p.through = diff.through
	p.waiting = diff.unindexed
	if !p.retry.IsZero() {
		p.retry = time.Now().Add(j.in.o.Retry)
	}
	return j.listLargeMailboxes()
}

// indexAccount indexes the account's new messages until the deadline. If that finishes them, it clears
// progress.queued.
func (j *accountJob) indexAccount(deadline time.Time) error {
	if err := j.in.checkDiskSpace(); err != nil {
		return err
	}
	segs, _ := j.account.acquireSegments()
	defer j.account.releaseAll(segs)
	diff, err := j.compareMessages(segs)
	if err != nil {
		return err
	}
	p := j.progress
	p.behind = len(diff.unindexed)
	// In this order segments do not overlap, and the state is read front to back.
	slices.SortFunc(diff.unindexed, func(x, y mailstore.ContentID) int {
		j.pace.countStep()
		return compareContents(x, y)
	})
	tried, _ := slices.BinarySearchFunc(diff.unindexed, p.resume, compareContents)
	turn, err := j.indexMessages(diff.unindexed[tried:], deadline)
	if err != nil {
		return err
	}
	if err := j.mergeSmallSegments(); err != nil {
		return err
	}
	if len(turn.left) > 0 {
		p.resume = turn.left[0]
		return nil
	}
	p.resume = mailstore.ContentID{}
	p.queued = false
	p.through = diff.through
	p.waiting = slices.Concat(diff.unindexed[:tried], turn.unread)
	p.retry = time.Time{}
	if len(p.waiting) > 0 {
		j.in.x.log.Info("some mail is indexed later", "messages", len(p.waiting), "err", turn.readErr)
		p.retry = time.Now().Add(j.in.o.Retry)
	}
	return j.listLargeMailboxes()
}

// listLargeMailboxes makes the listings that the first search at this node would have to wait for.
// It does so once after each comparison of all messages; searches extend the listings.
func (j *accountJob) listLargeMailboxes() error {
	segs, version := j.account.acquireSegments()
	defer j.account.releaseAll(segs)
	if j.progress.listed || countDocuments(segs) < MinNarrowed {
		return nil
	}
	boxes, err := j.mail.Mailboxes()
	if err != nil {
		return err
	}
	// If there is no room for all listings, the last one is kept, so the largest comes last.
	slices.SortFunc(boxes, func(x, y *Mailbox) int { return cmp.Compare(x.Messages, y.Messages) })
	l := &lookup{account: j.account, segs: segs, version: version, reader: segmentReader{pace: j.pace}}
	for _, box := range boxes {
		if box.Messages < MinNarrowed || !l.canKeepListing(box) {
			continue
		}
		if _, err := l.findListing(box); err != nil {
			return err
		}
		if err := j.pace.pauseWork(); err != nil {
			return err
		}
	}
	j.progress.listed = true
	return nil
}

// difference is the result of comparing messages with segments.
type difference struct {
	unindexed []mailstore.ContentID
	live      []bitset // by segment: the documents of the messages that were compared
	through   mailstore.ModSeq
}

// compareMessages compares the waiting messages and those changed after progress.through with the
// segments. If that is 0, it compares all messages.
func (j *accountJob) compareMessages(segs []*segment) (difference, error) {
	diff := difference{live: make([]bitset, len(segs))}
	for i, s := range segs {
		diff.live[i] = newBits(len(s.footer.docs))
	}
	seen := map[mailstore.ContentID]bool{}
	locator := documentLocator{segs: segs}
	compare := func(id mailstore.ContentID) error {
		j.pace.countStep()
		if seg, doc, ok := locator.findDocument(id); ok {
			diff.live[seg].addMember(uint64(doc))
		} else if !seen[id] {
			seen[id] = true
			diff.unindexed = append(diff.unindexed, id)
		}
		return nil
	}
	since := j.progress.through
	through, err := j.mail.Contents(since, compare)
	if err != nil {
		return difference{}, err
	}
	if since == 0 && through > 0 {
		// A message that was moved meanwhile may have been missed, and would count as deleted.
		through, err = j.mail.Contents(through, compare)
		if err != nil {
			return difference{}, err
		}
	}
	diff.through = through
	if since == 0 {
		return diff, nil
	}
	for _, id := range j.progress.waiting {
		if err := compare(id); err != nil {
			return difference{}, err
		}
	}
	return diff, nil
}

// eraseDeleted rewrites the segments that hold other documents than the live ones.
func (j *accountJob) eraseDeleted(segs []*segment, live []bitset) error {
	for i, s := range segs {
		if live[i].countMembers() == len(s.footer.docs) {
			continue
		}
		if err := j.eraseFromSegment(s, live[i]); err != nil {
			return err
		}
		j.account.dropListings()
	}
	return nil
}

// eraseFromSegment rewrites a segment with its live documents. Erasure must not wait for disk space, so
// without space it removes the segment; the other messages are indexed again later.
func (j *accountJob) eraseFromSegment(s *segment, live bitset) error {
	out := []*segment{s}
	if j.in.checkDiskSpace() != nil {
		defer j.in.x.reportGaps(j.account.id)
		return j.account.removeSegments(out)
	}
	j.in.build.reset()
	if err := j.collectSegment(s, live.hasMember); err != nil {
		return err
	}
	if err := j.writeCollected(out); err != nil {
		return err
	}
	j.in.x.stats.rewritten.Add(1)
	return nil
}

// mergeSmallSegments merges the account's segments for as long as there are enough of one size.
func (j *accountJob) mergeSmallSegments() error {
	for {
		merged, err := j.mergeOnce()
		if err != nil || !merged {
			return err
		}
		j.in.x.stats.merged.Add(1)
	}
}

// mergeOnce makes one segment of some small ones, and reports whether there were enough.
func (j *accountJob) mergeOnce() (bool, error) {
	segs, _ := j.account.acquireSegments()
	defer j.account.releaseAll(segs)
	list := selectSegmentsToMerge(segs)
	if list == nil {
		return false, nil
	}
	if err := j.in.checkDiskSpace(); err != nil {
		return false, err
	}
	j.in.build.reset()
	for _, s := range list {
		if err := j.collectSegment(s, func(int) bool { return true }); err != nil {
			return false, err
		}
	}
	return true, j.writeCollected(list)
}

// collectSegment adds those documents of a segment to the builder for which keep returns true.
func (j *accountJob) collectSegment(s *segment, keep func(doc int) bool) error {
	b := &j.in.build
	err := s.readDocuments(j.pace, func(doc int, texts [zones][]byte) error {
		d := &s.footer.docs[doc]
		switch {
		case !keep(doc):
		case d.unknown:
			b.addUnknown(d.id)
		default:
			b.grow()
			off := len(b.text)
			b.text = append(b.text, texts[zoneHeader]...)
			b.text = append(b.text, texts[zoneBody]...)
			b.addDocument(d.id, off, len(texts[zoneHeader]))
		}
		return nil
	})
	if isDamage(err) {
		j.account.dropDamaged(s, err)
	}
	return err
}

// turnResult is the outcome of an account's turn.
type turnResult struct {
	left    []mailstore.ContentID // the messages that were not tried
	unread  []mailstore.ContentID // those that could not be read
	readErr error                 // the last such failure
}

// indexMessages writes segments for some messages. It stops at the deadline, but not before it has tried
// one batch, and not if less than one is left.
func (j *accountJob) indexMessages(ids []mailstore.ContentID, deadline time.Time) (turnResult, error) {
	j.in.build.reset()
	batch := j.in.o.Batch
	prefetcher, _ := j.mail.(Prefetcher)
	var turn turnResult
	for i, id := range ids {
		if i >= batch && len(ids)-i >= batch && time.Now().After(deadline) {
			turn.left = ids[i:]
			break
		}
		if prefetcher != nil && i%prefetchEvery == 0 {
			prefetcher.Prefetch(j.pace.ctx, ids[i:])
		}
		if err := j.collectMessage(id); err != nil {
			turn.unread = append(turn.unread, id)
			turn.readErr = err
		}
		if err := j.pace.pauseWork(); err != nil {
			return turn, err
		}
		if !j.in.build.isFull() {
			continue
		}
		if err := j.writeNewSegment(); err != nil {
			return turn, err
		}
	}
	return turn, j.writeNewSegment()
}

// collectMessage adds a message's text to the builder. After an error the message must be tried again.
func (j *accountJob) collectMessage(id mailstore.ContentID) error {
	b := &j.in.build
	b.grow()
	off := len(b.text)
	var text []byte
	var body int
	begun := time.Now()
	err := boundary.Run(boundary.Search, func() (err error) {
		text, body, err = j.mail.Text(j.pace.ctx, id, b.text, MaxText)
		return err
	})
	if err := j.discountBucketWait(id, time.Since(begun)); err != nil {
		return err
	}
	switch {
	case errors.Is(err, ErrTooLong), boundary.IsPanic(err):
		// The message is not tried again, and each search reads it.
		b.addUnknown(id)
		return nil
	case errors.Is(err, mailstore.ErrExpunged):
		j.progress.behind--
		return nil
	case err != nil:
		return err
	}
	b.text = text
	b.addDocument(id, off, body)
	return nil
}

// discountBucketWait counts at most one slice of work for reading a message from the bucket.
func (j *accountJob) discountBucketWait(id mailstore.ContentID, took time.Duration) error {
	prefetcher, ok := j.mail.(Prefetcher)
	if !ok || took <= workSlice {
		return nil
	}
	offloaded, err := prefetcher.IsOffloaded(id)
	if offloaded {
		j.in.discountWait(took - workSlice)
	}
	return err
}

// writeNewSegment writes the messages in the builder as a segment, if there are any.
func (j *accountJob) writeNewSegment() error {
	count := len(j.in.build.docs)
	if count == 0 {
		return nil
	}
	if err := j.in.checkDiskSpace(); err != nil {
		return err
	}
	if err := j.writeCollected(nil); err != nil {
		return err
	}
	j.in.x.stats.indexed.Add(uint64(count))
	j.progress.behind -= count
	return nil
}

// writeCollected replaces the segments in out by the documents in the builder, and empties the builder.
func (j *accountJob) writeCollected(out []*segment) error {
	b := &j.in.build
	defer b.reset()
	if len(b.docs) == 0 {
		return j.account.removeSegments(out)
	}
	replaces := make([]uint64, len(out))
	for i, s := range out {
		replaces[i] = s.num
	}
	keys := j.mail.Keys()
	file, err := b.encodeSegment(keys, j.in.x.opts.Text, replaces, newSeeds(), j.pace)
	if err != nil {
		return err
	}
	begun := time.Now()
	err = j.account.commitSegment(file, keys, out)
	j.in.discountWait(time.Since(begun)) // mostly for the disk
	return err
}
