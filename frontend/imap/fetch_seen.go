package imap

import (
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
		stored := storeSeen()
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

// storeThenSend leaves the responses to the pipeline, which first stores \Seen. With CONDSTORE they
// must have the new MODSEQ (RFC 7162 section 3.2.4), and only the commit assigns that.
func (f *fetcher) storeThenSend(uids mailstore.UIDSet, missing bool) error {
	unseen, err := f.findUnseen(uids)
	if err != nil {
		return err
	}
	if len(unseen) == 0 && f.s.pipeline == nil {
		return f.explainOmissions(f.sendBatches(uids), missing)
	}
	f.s.openPipeline().willReport(uids)
	storeSeen := f.queueSeen(unseen)
	f.c.finish = func() error {
		stored := storeSeen()
		f.stored = mailstore.UIDSetOf(stored.Changed)
		sendErr := f.sendBatches(uids)
		f.revertSeen(f.stored.Without(f.seen), stored.ModSeq)
		return f.explainOmissions(sendErr, missing)
	}
	return nil
}

// findUnseen returns the messages on which this FETCH must set \Seen.
func (f *fetcher) findUnseen(uids mailstore.UIDSet) (mailstore.UIDSet, error) {
	if !f.markSeen {
		return nil, nil
	}
	meter := f.s.budget.Meter(f.c.ctx)
	defer meter.Pay()
	var unseen mailstore.UIDSet
	err := f.c.forEachRow(uids, func(m *mailstore.Message) error {
		meter.Step()
		if m.Flags&mailstore.FlagSeen == 0 {
			unseen = unseen.Add(m.UID)
		}
		return nil
	})
	return unseen, err
}

// revertSeen removes \Seen from messages that could not be sent, unless they have changed since.
func (f *fetcher) revertSeen(uids mailstore.UIDSet, since mailstore.ModSeq) {
	if len(uids) == 0 {
		return
	}
	s := f.s
	change := commit.FlagChange{Mode: commit.Remove, Flags: mailstore.FlagSeen, UnchangedSince: &since}
	if _, err := s.srv.config().Commit.Store(f.c.ctx, s.box.owner, s.box.id, uids, change); err != nil {
		s.srv.log.Warn("imap: could not mark unsent messages as unread again", "err", err)
	}
}

// queueSeen queues the change that sets \Seen, and returns a function that waits for it. A failure
// is only a warning, so that the client can still read without a quorum.
func (f *fetcher) queueSeen(uids mailstore.UIDSet) (wait func() commit.StoreResult) {
	if len(uids) == 0 {
		return func() commit.StoreResult { return commit.StoreResult{} }
	}
	s := f.s
	p := s.openPipeline()
	p.willReport(uids)
	stored := p.batch.Store(s.box.owner, s.box.id, uids, seenChange)
	return func() commit.StoreResult {
		res, err := stored(f.c.ctx)
		s.stale = true
		if len(res.Changed) > 0 {
			s.recordOwnChange(res.ModSeq)
		}
		if err != nil {
			s.srv.stats.unavailable.Add(1)
			s.w.Status("*", goimap.StatusResponseTypeNo, goimap.ResponseCodeUnavailable, `\Seen could not be stored at this time`)
		}
		return res
	}
}
