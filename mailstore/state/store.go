package state

import (
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

const maxUID = 1<<32 - 1

// deliver stores a message for each recipient independently and reports a result for each. A
// delivery is never refused for quota in apply (H14).
func (m *Mail) deliver(t *machine.Tx, c *pb.Deliver) (*pb.Result, error) {
	for _, to := range c.To {
		stale, err := m.isFilterStale(t, to)
		if err != nil {
			return nil, err
		}
		if stale {
			return machine.Code(pb.Code_STALE), nil
		}
	}
	stored := make([]pb.Stored, len(c.To))
	res := &pb.Result{Stored: make([]*pb.Stored, len(c.To))}
	for i, to := range c.To {
		res.Stored[i] = &stored[i]
		if err := m.deliverTo(t, to, &stored[i]); err != nil {
			return nil, err
		}
	}
	return res, nil
}

// deliverTo stores a message for one recipient, and writes the result to out.
func (m *Mail) deliverTo(t *machine.Tx, to *pb.Deliver_To, out *pb.Stored) error {
	a, err := m.loadAccount(t, mailstore.AccountID(to.Account))
	if err != nil {
		return err
	}
	if a == nil {
		out.Code = pb.Code_NO_ACCOUNT
		return nil
	}
	if a.Closed {
		out.Code = pb.Code_GONE
		return nil
	}
	b, err := m.findBoxOrInbox(t, a, to.Mailbox)
	if err != nil {
		return err
	}
	if b == nil {
		out.Code = pb.Code_LIMIT
		return nil
	}
	known, err := m.isContentKnown(t, a, to.Message.Content.Id)
	if err != nil {
		return err
	}
	if known {
		// Delivered before, under an operation id that is forgotten by now.
		out.Code = pb.Code_EXISTS
		return nil
	}
	if to.Filtered != nil {
		return m.deliverFiltered(t, a, to, out)
	}
	seq := m.nextModSeq(a)
	uid, err := m.addMessage(t, a, b, to.Message, seq)
	if err != nil {
		return err
	}
	out.Mailbox = uint32(b.ID)
	out.UidValidity = b.UIDValidity
	out.Uid = uint32(uid)
	return m.traceDelivery(t, to, b.ID)
}

// findBoxOrInbox returns the mailbox that takes a delivery, or nil if not even INBOX has room.
func (m *Mail) findBoxOrInbox(t *machine.Tx, a *hotAccount, hash []byte) (*hotMailbox, error) {
	b, err := m.findBoxByHash(t, a.ID, hash)
	if err != nil {
		return nil, err
	}
	if b == nil || b.UIDNext == maxUID {
		b, err = m.loadMailbox(t, a.ID, Inbox)
		if err != nil {
			return nil, err
		}
	}
	if b == nil || b.UIDNext == maxUID || b.Exists == maxUID {
		return nil, nil
	}
	return b, nil
}

// findBoxByHash returns the mailbox whose name has the given hash, or nil if there is none.
func (m *Mail) findBoxByHash(t *machine.Tx, a mailstore.AccountID, hash []byte) (*hotMailbox, error) {
	if len(hash) == 0 {
		return nil, nil
	}
	inbox := m.boxes[boxKey{a, Inbox}]
	if inbox != nil && string(inbox.Hash[:]) == string(hash) {
		return inbox, nil
	}
	id, found, err := m.findMailboxID(t, a, hash)
	if err != nil || !found {
		return nil, err
	}
	return m.loadMailbox(t, a, id)
}

// findDestination returns the mailbox with a name hash or, without one, an id. It returns
// nil if there is none.
func (m *Mail) findDestination(t *machine.Tx, a mailstore.AccountID, id uint32, name []byte) (*hotMailbox, error) {
	if len(name) > 0 {
		return m.findBoxByHash(t, a, name)
	}
	return m.loadMailbox(t, a, mailstore.MailboxID(id))
}

// findMailboxID looks a mailbox up in the name index.
func (m *Mail) findMailboxID(
	t *machine.Tx, a mailstore.AccountID, hash []byte,
) (id mailstore.MailboxID, found bool, err error) {
	t.Key = m.HashKey(t.Key[:0], tabName, a, hash)
	found, err = t.Get(t.Key, func(v []byte) error {
		d := machine.Decoder{Rest: v}
		id = mailstore.MailboxID(d.Uint32())
		return d.Done("name")
	})
	return id, found, err
}

// isContentKnown reports whether the account has a content with the given id.
func (m *Mail) isContentKnown(t *machine.Tx, a *hotAccount, id []byte) (bool, error) {
	if string(id) > string(a.Newest[:]) {
		return false, nil
	}
	t.Key = m.HashKey(t.Key[:0], tabContent, a.ID, id)
	return t.Get(t.Key, nil)
}

// appendMessages adds messages to a mailbox, all or none.
func (m *Mail) appendMessages(t *machine.Tx, c *pb.Append) (*pb.Result, error) {
	a, code, err := m.loadActiveAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	b, err := m.findDestination(t, a.ID, c.Mailbox, c.MailboxName)
	if err != nil {
		return nil, err
	}
	if b == nil {
		return machine.Code(pb.Code_NO_MAILBOX), nil
	}
	from, old, code, err := m.findReplaced(t, b, c)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	code, err = m.checkAppend(t, a, b, c.Messages, old)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	var imp imported
	if len(c.SourceUids) > 0 {
		imp, code, err = m.checkImport(t, b, c)
		if err != nil {
			return nil, err
		}
		if code != pb.Code_OK {
			return machine.Code(code), nil
		}
	}

	seq := m.nextModSeq(a)
	res := &pb.Result{Modseq: uint64(seq), Mailbox: uint32(b.ID), UidValidity: b.UIDValidity}
	res.Stored, err = m.addAppended(t, a, b, c, seq)
	if err != nil {
		return nil, err
	}
	if len(c.SourceUids) > 0 {
		if err := m.putImported(t, b, imp, c.SourceUids[len(c.SourceUids)-1]); err != nil {
			return nil, err
		}
	}
	if len(old) > 0 {
		isDraft := old[0].Flags&mailstore.FlagDraft != 0
		if err := m.deleteMessages(t, a, from, old, seq, isDraft); err != nil {
			return nil, err
		}
		res.Expunged = command.EncodeUIDs(rangesOf(old))
	}
	return res, nil
}

// findReplaced returns the message that an Append to b replaces, if any, and its mailbox.
func (m *Mail) findReplaced(
	t *machine.Tx, b *hotMailbox, c *pb.Append,
) (from *hotMailbox, old []row, code pb.Code, err error) {
	if c.Replace == 0 {
		return nil, nil, pb.Code_OK, nil
	}
	from = b
	if c.ReplaceMailbox != 0 {
		from, err = m.loadMailbox(t, b.Account, mailstore.MailboxID(c.ReplaceMailbox))
		if err != nil {
			return nil, nil, 0, err
		}
		if from == nil {
			return nil, nil, pb.Code_NO_MAILBOX, nil
		}
	}
	old, err = m.selectMessages(t, from, []*pb.UIDRange{{First: c.Replace, Last: c.Replace}}, nil)
	if err != nil {
		return nil, nil, 0, err
	}
	if len(old) == 0 { // RFC 8508 section 3.5: a message that is gone is not replaced.
		return nil, nil, pb.Code_NO_SUCH, nil
	}
	return from, old, pb.Code_OK, nil
}

// addAppended adds the messages of an Append that has passed all checks.
func (m *Mail) addAppended(
	t *machine.Tx, a *hotAccount, b *hotMailbox, c *pb.Append, seq mailstore.ModSeq,
) ([]*pb.Stored, error) {
	var stored []*pb.Stored
	// gone holds the UIDs expunged at the source, which a client of the source may not know about yet.
	var gone []mailstore.Range
	for i, p := range c.Messages {
		if c.KeepUids {
			next := mailstore.UID(c.SourceUids[i])
			if next > b.UIDNext {
				gone = append(gone, mailstore.Range{First: b.UIDNext, Last: next - 1})
			}
			b.UIDNext = next
		}
		uid, err := m.addMessage(t, a, b, p, seq)
		if err != nil {
			return nil, err
		}
		stored = append(stored, &pb.Stored{UidValidity: b.UIDValidity, Uid: uint32(uid), Mailbox: uint32(b.ID)})
	}
	if len(gone) > 0 {
		if err := m.logVanished(t, b, gone, seq); err != nil {
			return nil, err
		}
	}
	return stored, nil
}

// checkAppend decides everything that can refuse an Append before it changes a
// row.
func (m *Mail) checkAppend(t *machine.Tx, a *hotAccount, b *hotMailbox, ps []*pb.Placed, old []row) (pb.Code, error) {
	var size uint64
	seen := make(map[string]bool, len(ps))
	for _, p := range ps {
		size += uint64(p.Content.Size)
		known, err := m.isContentKnown(t, a, p.Content.Id)
		if err != nil {
			return 0, err
		}
		if known || seen[string(p.Content.Id)] {
			return pb.Code_INVALID, nil
		}
		seen[string(p.Content.Id)] = true
	}
	if !canAddMessages(b, len(ps)) {
		return pb.Code_LIMIT, nil
	}
	if exceedsQuota(a, size, uint64(len(ps)), sumSizes(old), uint64(len(old))) {
		return pb.Code_OVER_QUOTA, nil
	}
	return m.checkKeywordLimit(t, a, func(yield func([]*pb.Keyword) bool) {
		for _, p := range ps {
			if !yield(p.Keywords) {
				return
			}
		}
	})
}

// canAddMessages reports whether a mailbox has UIDs left for n more messages.
func canAddMessages(b *hotMailbox, n int) bool {
	return uint64(b.UIDNext)+uint64(n) <= maxUID && uint64(b.Exists)+uint64(n) <= maxUID
}

// exceedsQuota reports whether adding and freeing the given amounts takes an account above its quota.
func exceedsQuota(a *hotAccount, addBytes, addMessages, freeBytes, freeMessages uint64) bool {
	return growsAbove(a.QuotaBytes, a.UsedBytes, addBytes, freeBytes) ||
		growsAbove(a.QuotaMessages, a.UsedMessages, addMessages, freeMessages)
}

// growsAbove reports whether a change raises the use and leaves it above a quota. A quota of 0
// means no limit.
func growsAbove(quota, used, added, freed uint64) bool {
	return quota != 0 && added > freed && used+added-freed > quota
}

// addMessage adds a new message with its content to a mailbox.
func (m *Mail) addMessage(
	t *machine.Tx, a *hotAccount, b *hotMailbox, p *pb.Placed, seq mailstore.ModSeq,
) (mailstore.UID, error) {
	c := p.Content
	thread, err := m.addContent(t, a, c)
	if err != nil {
		return 0, err
	}
	kw, err := m.registerKeywords(t, a, p.Keywords)
	if err != nil {
		return 0, err
	}
	row := MessageRow{
		UID:          b.UIDNext,
		ModSeq:       seq,
		Flags:        mailstore.Flags(p.Flags),
		Keywords:     kw,
		InternalDate: p.InternalDate,
		Zone:         p.Zone,
		SaveDate:     m.now(),
		Size:         c.Size,
		Content:      mailstore.ContentID(c.Id),
		Thread:       thread,
	}
	return row.UID, m.insertMessageRow(t, a, b, &row)
}

// addContent adds a new content with one reference, and returns its thread.
func (m *Mail) addContent(t *machine.Tx, a *hotAccount, c *pb.Content) (thread mailstore.ContentID, err error) {
	id := mailstore.ContentID(c.Id)
	thread, err = m.findThread(t, a.ID, id, c.Threads)
	if err != nil {
		return thread, err
	}
	if string(id[:]) > string(a.Newest[:]) {
		a.Newest = id
		m.markDirty(a)
	}
	if err := m.putContent(t, a.ID, c, thread); err != nil {
		return thread, err
	}
	return thread, m.refBody(t, mailstore.BodyID(c.Body), c.BodySize)
}

// insertMessageRow adds a message row under the mailbox's next UID.
func (m *Mail) insertMessageRow(t *machine.Tx, a *hotAccount, b *hotMailbox, row *MessageRow) error {
	b.UIDNext++
	b.HighestModSeq = row.ModSeq
	adjustCounters(b, row, 1)
	m.touchBox(b)
	a.UsedBytes += uint64(row.Size)
	a.UsedMessages++
	m.markDirty(a)
	t.Key = messageKey(&m.Keys, t.Key[:0], a.ID, b.ID, row.UID)
	t.Value = row.encode(t.Value[:0])
	if _, err := t.Put(t.Key, machine.Absent, t.Value); err != nil {
		return err
	}
	m.modSeqs.addMessage(boxKey{a.ID, b.ID}, row)
	m.recordEvent(a.ID, b.ID, row.ModSeq)
	return nil
}

// adjustCounters adds a message to a mailbox's counters if sign is 1, and subtracts it if sign is
// -1.
func adjustCounters(b *hotMailbox, row *MessageRow, sign int) {
	n := uint32(sign)
	size := uint64(int64(sign) * int64(row.Size))
	b.Exists += n
	b.Size += size
	if row.Flags&mailstore.FlagSeen == 0 {
		b.Unseen += n
	}
	if row.Flags&mailstore.FlagDeleted != 0 {
		b.Deleted += n
		b.DeletedSize += size
	}
}

// rangesOf returns the UIDs of ascending rows.
func rangesOf(rows []row) (s mailstore.UIDSet) {
	for i := range rows {
		s = s.Add(rows[i].UID)
	}
	return s
}

// sumSizes returns the bytes of the messages.
func sumSizes(rows []row) uint64 {
	var size uint64
	for i := range rows {
		size += uint64(rows[i].Size)
	}
	return size
}
