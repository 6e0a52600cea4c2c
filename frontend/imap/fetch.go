package imap

import (
	"errors"
	"slices"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// How many messages are looked up at a time. A view of the state is never held
// while something is sent, so these bound what one batch keeps in memory.
const (
	rowBatch     = 1000
	summaryBatch = 250
)

// Limits, in bytes, of the body data requested in one batch or by a single message.
// Larger messages are streamed.
const (
	bodyBatch = 256 << 10
	maxBody   = 2560 << 10
)

// need is how much of a message a FETCH must read.
type need uint8

const (
	needRow     need = iota // flags, numbers, dates
	needSummary             // ENVELOPE, BODYSTRUCTURE, usual header fields
	needBody
)

// fetcher is one FETCH in execution.
type fetcher struct {
	c        *call
	s        *clientSession
	atts     []imapwire.FetchAtt
	need     need
	markSeen bool

	rows []mailstore.Message // looked up and not in a batch yet
	// Results of the batches sent so far.
	seen                      mailstore.UIDSet // messages to be marked \Seen
	unknownEncoding, expunged bool
	damaged                   error // why messages were left out
}

// fetchNeed maps items to the data they need; unlisted items need only the row.
// Extensions add to it, and to fetchBatch.appendRowItem or appendSummaryItem.
var fetchNeed = map[imapwire.FetchItem]need{
	imapwire.FetchEnvelope:      needSummary,
	imapwire.FetchBody:          needSummary,
	imapwire.FetchBodyStructure: needSummary,
	imapwire.FetchPreview:       needSummary, // and the notes, or a small body
	imapwire.FetchPreviewLazy:   needSummary,
	imapwire.FetchSection:       needBody,
	imapwire.FetchBinary:        needBody,
	imapwire.FetchBinarySize:    needBody,
}

// cmdFetch implements RFC 9051 section 6.4.5.
func cmdFetch(c *call) error {
	q := c.args.Fetch()
	if err := c.args.End(); err != nil {
		return err
	}
	s := c.s
	if q.Vanished || q.ChangedSince != nil || q.Partial != nil {
		// These look at more than the messages of the set.
		if err := s.finishPipeline(); err != nil {
			return err
		}
	}
	if q.Vanished {
		if err := c.reportVanishedEarlier(&q); err != nil {
			return err
		}
	}

	f := fetcher{c: c, s: s}
	if err := f.planItems(&q); err != nil {
		return err
	}
	uids, missing, err := c.resolveFetchSet(&q)
	if err != nil {
		return err
	}
	var since mailstore.ModSeq
	if q.ChangedSince != nil {
		since = mailstore.ModSeq(*q.ChangedSince)
	}
	if since == 0 {
		uids = c.applyMessageLimit(uids) // otherwise sendBatches applies it to the changed messages
	}

	err = f.sendBatches(uids, since)
	if errors.Is(err, cluster.ErrNotHere) && !isFatal(err) {
		f.warnOfOmission()
	}
	if err != nil {
		return err
	}
	if len(f.seen) == 0 && s.pipeline == nil {
		return f.explainOmissions(missing)
	}
	storeSeen := f.queueSeen()
	f.atts, f.rows = nil, nil
	c.finish = func() error {
		storeSeen()
		return f.explainOmissions(missing)
	}
	return nil
}

// resolveFetchSet is resolveSet for the set of a FETCH, narrowed by its PARTIAL modifier.
func (c *call) resolveFetchSet(q *imapwire.Fetch) (uids mailstore.UIDSet, missing bool, err error) {
	uids, missing, err = c.resolveSet(q.Set)
	if err != nil {
		return nil, false, err
	}
	if q.Partial == nil {
		return uids, missing, nil
	}
	uids, err = c.selectPartial(uids, *q.Partial)
	if err != nil {
		return nil, false, err
	}
	if q.ChangedSince == nil && c.s.exceedsMessageLimit(uids) {
		return nil, false, c.s.tooMany() // RFC 9738 section 3.1: that many were asked for
	}
	return uids, missing, nil
}

// warnOfOmission sends an untagged NO if a header was asked for as fetchmail does. With it,
// fetchmail 6.4.37 skips the message until its next poll. After only a tagged NO it gives up, and
// never reaches later mail. A temporary error must not stall a client for good (H28).
func (f *fetcher) warnOfOmission() {
	for _, a := range f.atts {
		if a.Section != nil && a.Section.Name == "RFC822.HEADER" {
			f.s.w.Status("*", goimap.StatusResponseTypeNo, "", "A message cannot be read")
			return
		}
	}
}

// explainOmissions returns the error for the messages that were not sent. missing is set if
// one was known to be expunged.
func (f *fetcher) explainOmissions(missing bool) error {
	c := f.c
	switch {
	case f.damaged != nil:
		f.warnOfOmission()
		return f.damaged
	case f.unknownEncoding:
		return message.ErrUnknownEncoding
	case missing || (f.expunged && !c.isUIDCommand()):
		// A FETCH of an expunged message ends with EXPUNGEISSUED (H23). The other messages were sent
		// (RFC 2180 section 4.1.2).
		return c.expungeIssued()
	}
	return nil
}

// planItems sets the items to send, including the implied ones, and what they need.
func (f *fetcher) planItems(q *imapwire.Fetch) error {
	// Items without a section are answered once, however often they are named.
	f.atts = q.Atts[:0]
	for _, a := range q.Atts {
		if !slices.Contains(f.atts, a) {
			f.atts = append(f.atts, a)
		}
	}

	if q.ChangedSince != nil || f.hasItem(imapwire.FetchModSeq) {
		if err := f.s.enableCondstoreInOrder(); err != nil {
			return err
		}
	}
	if f.s.condStore && q.ChangedSince != nil && !f.hasItem(imapwire.FetchModSeq) {
		// RFC 7162 section 3.1.4.1.
		f.atts = append(f.atts, imapwire.FetchAtt{Item: imapwire.FetchModSeq})
	}
	if f.c.isUIDCommand() && !f.s.uidonly && !f.hasItem(imapwire.FetchUID) {
		// RFC 9051 section 6.4.9; a UIDFETCH response begins with it.
		f.atts = append([]imapwire.FetchAtt{{Item: imapwire.FetchUID}}, f.atts...)
	}

	for _, a := range f.atts {
		f.need = max(f.need, findNeed(a))
	}
	if slices.ContainsFunc(f.atts, setsSeen) {
		// RFC 4314 section 4: not without the right.
		f.markSeen = !f.s.box.readOnly && f.s.box.rights.Has(mailstore.RightSeen)
	}
	return nil
}

func (f *fetcher) hasItem(item imapwire.FetchItem) bool {
	return slices.ContainsFunc(f.atts, func(a imapwire.FetchAtt) bool { return a.Item == item })
}

// findNeed returns how much of a message must be read for an item.
func findNeed(a imapwire.FetchAtt) need {
	if a.Item == imapwire.FetchSection && isHeader(a.Section) {
		return needSummary
	}
	return fetchNeed[a.Item]
}

// setsSeen reports whether fetching an item counts as reading the message.
func setsSeen(a imapwire.FetchAtt) bool {
	return a.Section != nil && !a.Section.Peek && a.Item != imapwire.FetchBinarySize
}

// sendBatches sends the requested data in batches.
func (f *fetcher) sendBatches(uids mailstore.UIDSet, since mailstore.ModSeq) error {
	if since > 0 {
		// Use the MODSEQ index to read only changed messages.
		v := f.s.box.owner.Read()
		defer v.Close()
		ch, err := v.Since(f.s.box.id, since)
		v.Close()
		if errors.Is(err, mailstore.ErrNoMailbox) {
			return errBoxGone
		}
		if err != nil {
			return err
		}
		if since > ch.HighestModSeq {
			return nil
		}
		uids = f.c.applyMessageLimit(uids.Intersect(ch.Changed))
	}
	next := func() (*fetchBatch, int64, bool, error) { return f.nextBatch(&uids) }
	return inOrder(&f.s.srv.ahead, next, (*fetchBatch).buildResponses, f.sendBatch)
}

// nextBatch creates the next batch. It leaves lookups to the workers where possible.
func (f *fetcher) nextBatch(uids *mailstore.UIDSet) (b *fetchBatch, octets int64, last bool, err error) {
	b = f.newBatch()
	size := rowBatch
	if f.need == needSummary {
		size = summaryBatch
	}
	if f.need < needBody && len(f.rows) == 0 {
		b.uids, *uids = f.s.box.list.cutRanges(*uids, uint32(size))
		return b, int64(size) << 10, len(*uids) == 0, nil
	}
	if len(f.rows) == 0 && len(*uids) > 0 {
		f.rows = nil // batches have the old ones
		*uids, err = f.s.box.readRows(&f.rows, *uids, rowBatch)
		if err != nil {
			return b, 0, true, err
		}
	}
	n := 0
	for n < min(len(f.rows), size) {
		if f.need >= needBody && octets >= bodyBatch {
			break
		}
		estimate := f.estimateBytes(&f.rows[n])
		if n > 0 && octets+estimate > maxBody {
			break
		}
		octets += estimate
		n++
	}
	b.rows, f.rows = f.rows[:n:n], f.rows[n:]
	b.later, b.found = f.rows, true
	b.streamed = f.need == needBody && octets > maxBody
	if b.streamed {
		octets = bodyBatch
	}
	return b, octets, len(f.rows) == 0 && len(*uids) == 0, nil
}

// estimateBytes estimates the number of bytes requested from a message.
func (f *fetcher) estimateBytes(m *mailstore.Message) int64 {
	if f.need < needBody {
		return 1 << 10
	}
	n := int64(1 << 10)
	for i := range f.atts {
		if sec := f.atts[i].Section; sec != nil {
			k := int64(m.Size)
			if sec.Partial {
				k = min(k, int64(min(sec.Length, 1<<40)))
			}
			n += k
		}
	}
	return n
}

// sendBatch sends a batch, adds its results to those of the command, and recycles it.
func (f *fetcher) sendBatch(b *fetchBatch) error {
	s := f.s
	if err := b.writeResponses(s.w); err != nil {
		return err
	}
	if err := s.w.Err(); err != nil {
		return &connError{err}
	}
	for _, r := range b.seen {
		f.seen = f.seen.AddRange(r)
	}
	f.unknownEncoding = f.unknownEncoding || b.unknownEncoding
	f.expunged = f.expunged || b.expunged
	f.damaged = chooseOmission(f.damaged, b.damaged)
	s.box.shown = max(s.box.shown, b.shown)
	b.reset()
	batches.Put(b)
	return f.c.ctx.Err()
}

// writeResponses writes the responses that are in memory, and then builds and writes those that did
// not fit.
func (b *fetchBatch) writeResponses(w *imapwire.Writer) error {
	for {
		if len(b.out.b) > 0 {
			if _, err := w.Write(b.out.b); err != nil {
				return &connError{err}
			}
		}
		if b.err != nil {
			return b.err
		}
		if b.streamed {
			if err := b.streamFirstRow(); err != nil {
				return err
			}
		}
		if len(b.rows) == 0 && len(b.uids) == 0 {
			return nil
		}
		b.buildResponses()
	}
}

// collectRows reads up to max messages of the ranges of a mailbox, and returns the
// ranges that are left.
func collectRows(v *lookup.View, box mailstore.MailboxID, rows *[]mailstore.Message, uids mailstore.UIDSet, max int) (mailstore.UIDSet, error) {
	out := (*rows)[:0]
	err := v.Messages(box, uids, func(m *mailstore.Message) error {
		out = append(out, *m)
		if len(out) == max {
			return errStop
		}
		return nil
	})
	*rows = out
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return nil, errBoxGone
	}
	if !errors.Is(err, errStop) {
		return nil, err
	}
	return uids.After(out[len(out)-1].UID), nil
}

// readRows is collectRows with a view of its own.
func (b *view) readRows(rows *[]mailstore.Message, uids mailstore.UIDSet, max int) (mailstore.UIDSet, error) {
	v := b.owner.Read()
	defer v.Close()
	return collectRows(v, b.id, rows, uids, max)
}

// forEachRow calls fn for the messages in the ranges, without a view open.
func (c *call) forEachRow(uids mailstore.UIDSet, fn func(*mailstore.Message) error) error {
	var rows []mailstore.Message
	for len(uids) > 0 {
		rest, err := c.s.box.readRows(&rows, uids, rowBatch)
		if err != nil {
			return err
		}
		uids = rest
		for i := range rows {
			if err := fn(&rows[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// seenChange is the flag change caused by reading a message.
var seenChange = commit.FlagChange{Mode: commit.Add, Flags: mailstore.FlagSeen}

// queueSeen queues the change that sets \Seen on the fetched messages (RFC 9051 section 6.4.5),
// and returns a function that waits for it. The new flags are sent when the command ends.
// Without a quorum the client can still read.
func (f *fetcher) queueSeen() (wait func()) {
	if len(f.seen) == 0 {
		return func() {}
	}
	s := f.s
	p := s.openPipeline()
	p.willReport(f.seen)
	stored := p.batch.Store(s.box.owner, s.box.id, f.seen, seenChange)
	return func() {
		res, err := stored(f.c.ctx)
		s.stale = true
		if len(res.Changed) > 0 {
			s.recordOwnChange(res.ModSeq)
		}
		if err != nil {
			s.srv.stats.unavailable.Add(1)
			s.w.Status("*", goimap.StatusResponseTypeNo, goimap.ResponseCodeUnavailable, `\Seen could not be stored at this time`)
		}
	}
}
