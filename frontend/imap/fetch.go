package imap

import (
	"errors"
	"slices"
	"time"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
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
	seenAtts []imapwire.FetchAtt // atts for a message that becomes \Seen
	stored   mailstore.UIDSet    // messages that were marked \Seen before their responses
	// cannotStore is set once storing \Seen has failed.
	cannotStore bool
	// readsWhole is set if an item covers all of the body.
	readsWhole bool
	// forecast names the messages that the next commands will probably read.
	forecast lookup.Forecast

	rows []mailstore.Message // looked up and not in a batch yet
	// Results of the batches sent so far.
	seen                      mailstore.UIDSet // messages that were sent as newly \Seen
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
	if q.ChangedSince != nil && *q.ChangedSince > 0 {
		uids, err = s.box.selectChanged(uids, mailstore.ModSeq(*q.ChangedSince))
		if err != nil {
			return err
		}
	}
	uids = c.applyMessageLimit(uids)
	if f.need == needBody && len(uids) > 0 {
		span := mailstore.Range{First: uids[0].First, Last: uids[len(uids)-1].Last}
		f.forecast = s.box.reads.RecordRead(time.Now(), &s.box.list, span)
	}
	if s.condStore {
		return f.storeThenSend(uids, missing)
	}
	return f.sendThenStore(uids, missing)
}

// selectChanged returns those of uids that have changed after since. It reads only the MODSEQ index.
func (b *view) selectChanged(uids mailstore.UIDSet, since mailstore.ModSeq) (mailstore.UIDSet, error) {
	v := b.owner.Read()
	defer v.Close()
	ch, err := v.Since(b.id, since)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return nil, errBoxGone
	}
	if err != nil {
		return nil, err
	}
	if since > ch.HighestModSeq {
		return nil, nil
	}
	return uids.Intersect(ch.Changed), nil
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

// explainOmissions returns the error for the messages that were not sent. sendErr is the result of
// sendBatches, and missing is set if a message was known to be expunged.
func (f *fetcher) explainOmissions(sendErr error, missing bool) error {
	c := f.c
	switch {
	case sendErr != nil:
		if errors.Is(sendErr, cluster.ErrNotHere) && !isFatal(sendErr) {
			f.warnOfOmission()
		}
		return sendErr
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
	f.readsWhole = slices.ContainsFunc(f.atts, coversBody)
	if slices.ContainsFunc(f.atts, setsSeen) {
		// RFC 4314 section 4: not without the right.
		f.markSeen = !f.s.box.readOnly && f.s.box.rights.Has(mailstore.RightSeen)
		f.planSeenItems()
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

// coversBody reports whether an item needs all that follows the header.
func coversBody(a imapwire.FetchAtt) bool {
	return a.Section != nil && !a.Section.Partial && len(a.Section.Path) == 0 && !isHeader(a.Section)
}

// setsSeen reports whether fetching an item counts as reading the message.
func setsSeen(a imapwire.FetchAtt) bool {
	return a.Section != nil && !a.Section.Peek && a.Item != imapwire.FetchBinarySize
}

// sendBatches sends the requested data in batches.
func (f *fetcher) sendBatches(uids mailstore.UIDSet) error {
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
	if len(*uids) == 0 {
		b.forecast = f.forecast
	}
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
	err := b.writeResponses(s.w)
	if err := s.w.Err(); err != nil {
		return &connError{err}
	}
	// The responses before an error were sent.
	f.recordSeen(b.seen)
	s.box.shown = max(s.box.shown, b.shown)
	if err != nil {
		return err
	}
	f.unknownEncoding = f.unknownEncoding || b.unknownEncoding
	f.expunged = f.expunged || b.expunged
	f.damaged = chooseOmission(f.damaged, b.damaged)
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
