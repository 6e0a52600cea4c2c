package imap

import (
	"context"
	"slices"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// A FETCH that sets \Seen has the new flags in the response with the data (RFC 9051 section 6.4.5),
// because libraries take a second response for another message. See "Reading sets \Seen" in
// docs/design/imap.md.

// seenChange is the flag change caused by reading a message.
var seenChange = commit.FlagChange{Mode: commit.Add, Flags: mailstore.FlagSeen}

// sentFlags is what a FETCH response has said about a message that it made \Seen.
type sentFlags struct {
	uid      mailstore.UID
	flags    mailstore.Flags
	keywords []string
	modseq   mailstore.ModSeq
}

// planSeenItems sets the items for the messages that become \Seen. The added ones precede the data,
// where scripts look for them.
func (f *fetcher) planSeenItems() {
	var items []imapwire.FetchItem
	if f.s.condStore && !f.s.uidonly {
		items = append(items, imapwire.FetchUID)
	}
	items = append(items, imapwire.FetchFlags)
	if f.s.condStore {
		items = append(items, imapwire.FetchModSeq)
	}
	var added []imapwire.FetchAtt
	for _, item := range slices.DeleteFunc(items, f.hasItem) {
		added = append(added, imapwire.FetchAtt{Item: item})
	}
	data := slices.IndexFunc(f.atts, func(a imapwire.FetchAtt) bool { return a.Section != nil })
	f.seenAtts = slices.Concat(f.atts[:data], added, f.atts[data:])
}

// becomesSeen reports whether this FETCH sets \Seen on a message.
func (f *fetcher) becomesSeen(m *mailstore.Message) bool {
	if f.s.condStore {
		return f.stored.Contains(m.UID)
	}
	return f.markSeen && m.Flags&mailstore.FlagSeen == 0
}

// chooseItems returns the items to send for a message.
func (f *fetcher) chooseItems(m *mailstore.Message) []imapwire.FetchAtt {
	if f.becomesSeen(m) {
		return f.seenAtts
	}
	return f.atts
}

// predictFlags returns the flags that a message has after this FETCH.
func (f *fetcher) predictFlags(m *mailstore.Message) mailstore.Flags {
	if f.markSeen && !f.s.condStore {
		return m.Flags | mailstore.FlagSeen
	}
	return m.Flags
}

// recordAnswered notes that the response for a message is complete.
func (b *fetchBatch) recordAnswered(m *mailstore.Message) {
	if b.f.becomesSeen(m) {
		b.seen = append(b.seen, sentFlags{uid: m.UID, flags: b.f.predictFlags(m), keywords: m.Keywords, modseq: m.ModSeq})
	}
}

// recordSeen notes that responses with \Seen were sent.
func (f *fetcher) recordSeen(responses []sentFlags) {
	box := f.s.box
	for _, sent := range responses {
		if box.sentFlags == nil {
			box.sentFlags = map[mailstore.UID]sentFlags{}
		}
		box.sentFlags[sent.uid] = sent
		f.seen = f.seen.Add(sent.uid)
	}
}

// hasSentFlags reports whether a FETCH has already sent all that an announcement would say.
func (s *clientSession) hasSentFlags(m *mailstore.Message) bool {
	sent, ok := s.box.sentFlags[m.UID]
	if !ok || (s.condStore && sent.modseq != m.ModSeq) {
		return false
	}
	return sent.flags == m.Flags && slices.Equal(sent.keywords, m.Keywords)
}

// sendThenStore sends the responses at once, and leaves it to the pipeline to store \Seen.
func (f *fetcher) sendThenStore(uids mailstore.UIDSet, missing bool) error {
	sendErr := f.sendBatches(uids)
	if isFatal(sendErr) || (len(f.seen) == 0 && f.s.pipeline == nil) {
		return f.explainOmissions(sendErr, missing)
	}
	f.rows = nil
	storeSeen := f.queueSeen(f.seen)
	f.c.finish = func() error {
		stored := storeSeen(f.c.ctx)
		if err := f.correctFlags(f.seen.Without(mailstore.UIDSetOf(stored.Changed))); err != nil {
			return err
		}
		return f.explainOmissions(sendErr, missing)
	}
	return nil
}

// correctFlags sends the flags of those messages that have not become \Seen after all.
func (f *fetcher) correctFlags(uids mailstore.UIDSet) error {
	cur := cursor{list: &f.s.box.list}
	return f.c.forEachRow(uids, func(m *mailstore.Message) error {
		if seq := cur.seq(m.UID); seq != 0 && m.Flags&mailstore.FlagSeen == 0 {
			f.s.reportFlags(seq, m, true, false)
		}
		return nil
	})
}

// seenWindow is a part of a FETCH whose messages become \Seen in one commit, just before they are sent.
// Its size is about that of the sockets' buffers, so few more messages are in doubt after a crash.
type seenWindow struct {
	unseen mailstore.UIDSet
	octets int64 // of the responses from its first unread message on
}

// storeThenSend leaves the responses to the pipeline, which first stores \Seen. With CONDSTORE they
// must have the new MODSEQ (RFC 7162 section 3.2.4), and only the commit assigns that.
func (f *fetcher) storeThenSend(uids mailstore.UIDSet, missing bool) error {
	windows, err := f.planSeenWindows(uids)
	if err != nil {
		return err
	}
	first := windows[0]
	if len(first.unseen) == 0 && f.s.pipeline == nil {
		return f.explainOmissions(f.sendBatches(uids), missing)
	}
	p := f.s.openPipeline()
	p.willReport(uids)
	p.owed += first.octets
	f.c.storeSeen = f.queueSeen(first.unseen)
	f.c.finish = func() error {
		return f.explainOmissions(f.sendWindows(uids, f.c.storeSeen(f.c.ctx), windows[1:]), missing)
	}
	return nil
}

// planSeenWindows divides the messages on which this FETCH must set \Seen. It returns at least one
// window, which is empty if there are none.
func (f *fetcher) planSeenWindows(uids mailstore.UIDSet) ([]seenWindow, error) {
	if !f.markSeen {
		return []seenWindow{{}}, nil
	}
	meter := f.s.budget.Meter(f.c.ctx)
	defer meter.Pay()
	var full []seenWindow
	var last seenWindow
	err := f.c.forEachRow(uids, func(m *mailstore.Message) error {
		meter.Step()
		if m.Flags&mailstore.FlagSeen == 0 {
			if last.octets > maxPipelineOctets {
				full = append(full, last)
				last = seenWindow{}
			}
			last.unseen = last.unseen.Add(m.UID)
		}
		if len(last.unseen) > 0 {
			last.octets += f.estimateBytes(m)
		}
		return nil
	})
	return append(full, last), err
}

// sendWindows sends the messages. stored is the commit of the first window, and later has the others.
func (f *fetcher) sendWindows(uids mailstore.UIDSet, stored commit.StoreResult, later []seenWindow) error {
	for _, next := range later {
		if f.cannotStore { // each further try would wait for a majority again
			break
		}
		before := uids.Intersect(mailstore.UIDSet{{First: 1, Last: next.unseen[0].First - 1}})
		if err := f.sendStored(before, stored); err != nil {
			return err
		}
		if err := f.s.w.Flush(); err != nil {
			return &connError{err}
		}
		uids = uids.Without(before)
		box := f.s.box
		stored = f.recordStored(f.s.srv.config().Commit.Store(f.c.ctx, box.owner, box.id, next.unseen, seenChange))
	}
	return f.sendStored(uids, stored)
}

// sendStored sends the messages of one window after its commit.
func (f *fetcher) sendStored(uids mailstore.UIDSet, stored commit.StoreResult) error {
	f.stored = mailstore.UIDSetOf(stored.Changed)
	sendErr := f.sendBatches(uids)
	f.s.revertSeen(f.c.ctx, f.stored.Without(f.seen), stored.ModSeq)
	return sendErr
}

// revertSeen removes \Seen from messages that could not be sent, unless they have changed since.
// It also works when ctx has ended, as it has when the node stops.
func (s *clientSession) revertSeen(ctx context.Context, uids mailstore.UIDSet, since mailstore.ModSeq) {
	if len(uids) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	change := commit.FlagChange{Mode: commit.Remove, Flags: mailstore.FlagSeen, UnchangedSince: &since}
	if _, err := s.srv.config().Commit.Store(ctx, s.box.owner, s.box.id, uids, change); err != nil {
		s.srv.log.Warn("imap: could not mark unsent messages as unread again", "err", err)
	}
}

// queueSeen queues the change that sets \Seen, and returns a function that waits for it.
func (f *fetcher) queueSeen(uids mailstore.UIDSet) (wait func(context.Context) commit.StoreResult) {
	if len(uids) == 0 {
		return func(context.Context) commit.StoreResult { return commit.StoreResult{} }
	}
	s := f.s
	p := s.openPipeline()
	p.willReport(uids)
	stored := p.batch.Store(s.box.owner, s.box.id, uids, seenChange)
	return func(ctx context.Context) commit.StoreResult { return f.recordStored(stored(ctx)) }
}

// recordStored takes the outcome of storing \Seen, and returns its result. A failure is only a warning,
// so that the client can still read without a quorum.
func (f *fetcher) recordStored(res commit.StoreResult, err error) commit.StoreResult {
	s := f.s
	s.stale = true
	if len(res.Changed) > 0 {
		s.recordOwnChange(res.ModSeq)
	}
	if err != nil {
		f.cannotStore = true
		s.srv.stats.unavailable.Add(1)
		s.w.Status("*", goimap.StatusResponseTypeNo, goimap.ResponseCodeUnavailable, `\Seen could not be stored at this time`)
	}
	return res
}
