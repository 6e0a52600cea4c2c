package state

import (
	"encoding/binary"
	"fmt"
	"slices"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// row is a message row together with its hash.
type row struct {
	MessageRow
	at machine.Sum
}

// selectMessages returns the messages of a mailbox within ranges that keep accepts. A nil keep
// accepts all. It stops at MaxAffected+1 messages, so that the caller can detect too many.
func (m *Mail) selectMessages(
	t *machine.Tx, b *hotMailbox, ranges []*pb.UIDRange, keep func(*MessageRow) bool,
) ([]row, error) {
	out := make([]row, 0, min(command.DecodeUIDs(ranges).Count(), uint64(b.Exists), MaxAffected))
	err := m.scanMessages(t, b, ranges, func(k, v []byte) (bool, error) {
		out = append(out, row{at: t.Hash(k, v)})
		r := &out[len(out)-1]
		r.UID = mailstore.UID(uidOfKey(k))
		if err := r.decode(v); err != nil {
			return false, err
		}
		if keep != nil && !keep(&r.MessageRow) {
			out = out[:len(out)-1]
		}
		return len(out) <= MaxAffected, nil
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// uidOfKey returns the UID with which the key of a message row ends.
func uidOfKey(k []byte) uint32 { return binary.BigEndian.Uint32(k[len(k)-4:]) }

// scanMessages calls fn for the message rows of a mailbox within ranges, until it returns false.
func (m *Mail) scanMessages(
	t *machine.Tx, b *hotMailbox, ranges []*pb.UIDRange, fn func(k, v []byte) (bool, error),
) error {
	if len(ranges) == 1 && ranges[0].First == ranges[0].Last {
		// The common case is cheaper without an iterator.
		key := messageKey(&m.Keys, nil, b.Account, b.ID, mailstore.UID(ranges[0].First))
		_, err := t.Get(key, func(v []byte) error {
			_, err := fn(key, v)
			return err
		})
		return err
	}
	prefix := mailboxKey(&m.Keys, nil, tabMessage, b.Account, b.ID)
	it, err := t.Iter(prefix, machine.Upper(prefix))
	if err != nil {
		return err
	}
	at := uint32(0) // the UID at which the iterator stands, or 0 before the first seek
	for _, r := range ranges {
		if r.First >= uint32(b.UIDNext) {
			break
		}
		if at < r.First {
			it.SeekGE(messageKey(&m.Keys, nil, b.Account, b.ID, mailstore.UID(r.First)))
		}
		more, err := scanUpToUID(it, r.Last, fn)
		if err != nil {
			return machine.CloseIter(it, err)
		}
		if !more {
			break
		}
		at = uidOfKey(it.Key())
	}
	return machine.CloseIter(it, nil)
}

// scanUpToUID calls fn for the message rows from the iterator's position up to the UID last. more
// is true if the iterator then stands on a later row, and false if the rows ended or fn returned
// false.
func scanUpToUID(it machine.Iterator, last uint32, fn func(k, v []byte) (bool, error)) (more bool, err error) {
	for ; it.Valid(); it.Next() {
		k := it.Key()
		if uidOfKey(k) > last {
			return true, nil
		}
		v, err := it.ValueAndErr()
		if err != nil {
			return false, err
		}
		more, err := fn(k, v)
		if err != nil || !more {
			return false, err
		}
	}
	return false, nil
}

// storeFlags changes flags where they differ. A STORE that changes nothing
// gives no new MODSEQ.
func (m *Mail) storeFlags(t *machine.Tx, c *pb.StoreFlags) (*pb.Result, error) {
	a, b, code, err := m.openBox(t, c.Account, c.Mailbox)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	rs, err := m.selectMessages(t, b, c.Uids, nil)
	if err != nil {
		return nil, err
	}
	if len(rs) > MaxAffected {
		return machine.Code(pb.Code_LIMIT), nil
	}
	res := &pb.Result{Modseq: uint64(a.ModSeq), Mailbox: uint32(b.ID), UidValidity: b.UIDValidity}
	if c.UnchangedSince != nil {
		rs, res.Modified = splitModified(rs, *c.UnchangedSince)
	}
	if len(rs) == 0 {
		return res, nil
	}
	kw, code, err := m.storeKeywords(t, a, c)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}

	seq := mailstore.ModSeq(0) // taken at the first change
	var changed mailstore.UIDSet
	for i := range rs {
		r := &rs[i]
		flags, words := computeStoredFlags(c, &r.MessageRow, kw)
		if flags == r.Flags && slices.Equal(words, r.Keywords) {
			continue
		}
		if seq == 0 {
			seq = m.nextModSeq(a)
		}
		if err := m.rewriteFlags(t, a.ID, b, r, seq, flags, words); err != nil {
			return nil, err
		}
		changed = changed.Add(r.UID)
	}
	res.Changed = command.EncodeUIDs(changed)
	if seq != 0 {
		b.HighestModSeq = seq
		m.touchBox(b)
		m.recordEvent(a.ID, b.ID, seq)
		res.Modseq = uint64(seq)
	}
	return res, nil
}

// splitModified separates the messages that have changed after a modification sequence. A STORE
// leaves them alone and lists them (RFC 7162 section 3.1.3). It reuses the array of rs.
func splitModified(rs []row, since uint64) (unchanged []row, modified []uint32) {
	unchanged = slices.DeleteFunc(rs, func(r row) bool {
		if uint64(r.ModSeq) <= since {
			return false
		}
		modified = append(modified, uint32(r.UID))
		return true
	})
	return unchanged, modified
}

// storeKeywords resolves the keywords of a STORE. Removing one that nobody
// ever set needs no registration.
func (m *Mail) storeKeywords(t *machine.Tx, a *hotAccount, c *pb.StoreFlags) ([]uint16, pb.Code, error) {
	if c.KeepKeywords {
		return nil, pb.Code_OK, nil
	}
	if c.Mode == pb.StoreFlags_REMOVE {
		m.kw = m.kw[:0]
		for _, k := range c.Keywords {
			id, found, err := m.findKeyword(t, a.ID, k.Hash)
			if err != nil {
				return nil, 0, err
			}
			if found {
				m.kw = append(m.kw, id)
			}
		}
		slices.Sort(m.kw)
		return m.kw, pb.Code_OK, nil
	}
	code, err := m.checkKeywordLimit(t, a, func(yield func([]*pb.Keyword) bool) { yield(c.Keywords) })
	if err != nil || code != pb.Code_OK {
		return nil, code, err
	}
	kw, err := m.registerKeywords(t, a, c.Keywords)
	return kw, pb.Code_OK, err
}

// computeStoredFlags is applyFlags, except for the flags and keywords that the command must keep. kw
// holds the ids of the command's keywords.
func computeStoredFlags(c *pb.StoreFlags, r *MessageRow, kw []uint16) (mailstore.Flags, []uint16) {
	flags, words := applyFlags(c.Mode, r.Flags, r.Keywords, mailstore.Flags(c.Flags), kw)
	keep := mailstore.Flags(c.Keep)
	flags = (flags &^ keep) | (r.Flags & keep)
	if c.KeepKeywords {
		return flags, r.Keywords
	}
	return flags, words
}

// applyFlags returns the flags and keywords a message has after a STORE.
func applyFlags(
	mode pb.StoreFlags_Mode, f mailstore.Flags, kw []uint16, by mailstore.Flags, byKw []uint16,
) (mailstore.Flags, []uint16) {
	switch mode {
	case pb.StoreFlags_ADD:
		if len(byKw) == 0 {
			return f | by, kw
		}
		all := slices.Concat(kw, byKw)
		slices.Sort(all)
		return f | by, slices.Compact(all)
	case pb.StoreFlags_REMOVE:
		if len(byKw) == 0 || len(kw) == 0 {
			return f &^ by, kw
		}
		return f &^ by, slices.DeleteFunc(slices.Clone(kw), func(k uint16) bool {
			_, found := slices.BinarySearch(byKw, k)
			return found
		})
	default:
		return by, byKw
	}
}

// rewriteFlags rewrites a message row with new flags and modification sequence.
func (m *Mail) rewriteFlags(
	t *machine.Tx, a mailstore.AccountID, b *hotMailbox, r *row, seq mailstore.ModSeq, f mailstore.Flags,
	kw []uint16,
) error {
	m.modSeqs.removeMessage(boxKey{a, b.ID}, &r.MessageRow)
	adjustCounters(b, &r.MessageRow, -1)
	r.Flags = f
	r.Keywords = kw
	r.ModSeq = seq
	adjustCounters(b, &r.MessageRow, 1)
	m.modSeqs.addMessage(boxKey{a, b.ID}, &r.MessageRow)
	t.Key = messageKey(&m.Keys, t.Key[:0], a, b.ID, r.UID)
	t.Value = r.encode(t.Value[:0])
	_, err := t.Put(t.Key, r.at, t.Value)
	return err
}

// expungeMessages removes messages. Whether \Deleted is set is decided here, where the
// order of changes is known, never by the proposer (H16).
func (m *Mail) expungeMessages(t *machine.Tx, c *pb.Expunge) (*pb.Result, error) {
	a, b, code, err := m.openBox(t, c.Account, c.Mailbox)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	res := &pb.Result{Modseq: uint64(a.ModSeq), Mailbox: uint32(b.ID), UidValidity: b.UIDValidity}
	if !c.Any && b.Deleted == 0 {
		return res, nil
	}
	rs, err := m.selectMessages(t, b, c.Uids, func(r *MessageRow) bool {
		return c.Any || r.Flags&mailstore.FlagDeleted != 0
	})
	if err != nil {
		return nil, err
	}
	if len(rs) > MaxAffected {
		return machine.Code(pb.Code_LIMIT), nil
	}
	if len(rs) == 0 {
		return res, nil
	}
	seq := m.nextModSeq(a)
	res.Modseq = uint64(seq)
	res.Expunged = command.EncodeUIDs(rangesOf(rs))
	return res, m.deleteMessages(t, a, b, rs, seq, false)
}

// removeMessages takes messages out of a mailbox under one modification sequence. The
// caller drops their references to contents, or hands them on.
func (m *Mail) removeMessages(t *machine.Tx, a *hotAccount, b *hotMailbox, rs []row, seq mailstore.ModSeq) error {
	for i := range rs {
		r := &rs[i]
		t.Key = messageKey(&m.Keys, t.Key[:0], a.ID, b.ID, r.UID)
		if err := t.Delete(t.Key, r.at); err != nil {
			return err
		}
		m.modSeqs.removeMessage(boxKey{a.ID, b.ID}, &r.MessageRow)
		adjustCounters(b, &r.MessageRow, -1)
		a.UsedBytes -= uint64(r.Size)
		a.UsedMessages--
	}
	b.HighestModSeq = seq
	m.markDirty(a)
	m.touchBox(b)
	m.recordEvent(a.ID, b.ID, seq)
	return m.recordExpunge(t, b, rs, seq)
}

// recordExpunge logs the UIDs expunged at seq and merges old log rows (H23).
func (m *Mail) recordExpunge(t *machine.Tx, b *hotMailbox, rs []row, seq mailstore.ModSeq) error {
	return m.logVanished(t, b, rangesOf(rs), seq)
}

// logVanished is recordExpunge for UIDs that need not have had a message here.
func (m *Mail) logVanished(t *machine.Tx, b *hotMailbox, uids []mailstore.Range, seq mailstore.ModSeq) error {
	v := vanishedRow{time: m.now(), ranges: uids}
	t.Key = mailboxModSeqKey(&m.Keys, t.Key[:0], tabVanished, b.Account, b.ID, seq)
	t.Value = v.encode(t.Value[:0])
	if _, err := t.Put(t.Key, machine.Absent, t.Value); err != nil {
		return err
	}
	for range 2 {
		more, err := m.mergeVanished(t, b)
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// mergeVanished merges the two oldest log rows that are neither full nor recent, under
// the later one's modification sequence. A reader between the two may then receive
// UIDs that it already knows are gone, which RFC 7162 section 3.2.10.1 allows.
func (m *Mail) mergeVanished(t *machine.Tx, b *hotMailbox) (bool, error) {
	var rows [2]vanishedRow
	var keys [2][]byte
	var sums [2]machine.Sum
	n := 0
	from := mailboxModSeqKey(&m.Keys, nil, tabVanished, b.Account, b.ID, b.full)
	it, err := t.Iter(from, machine.Upper(mailboxKey(&m.Keys, nil, tabVanished, b.Account, b.ID)))
	if err != nil {
		return false, err
	}
	size := 0
	err = machine.ScanIter(it, func(k, v []byte) (bool, error) {
		if err := rows[n].decode(v); err != nil {
			return false, err
		}
		size += len(v)
		keys[n] = slices.Clone(k)
		sums[n] = t.Hash(k, v)
		n++
		return n < len(rows), nil
	})
	if err != nil {
		return false, err
	}
	if n < 2 || rows[1].time+vanishedAge > m.now() {
		return false, nil
	}
	if size > vanishedRowMax {
		// The first row is full: later merges begin with the second.
		k := keys[1]
		b.full = mailstore.ModSeq(binary.BigEndian.Uint64(k[len(k)-8:]))
		m.touchBox(b)
		return true, nil
	}
	rows[1].ranges = mailstore.MergeRanges(slices.Concat(rows[0].ranges, rows[1].ranges))
	if err := t.Delete(keys[0], sums[0]); err != nil {
		return false, err
	}
	t.Value = rows[1].encode(t.Value[:0])
	if _, err := t.Put(keys[1], sums[1], t.Value); err != nil {
		return false, err
	}
	return true, nil
}

// copyMessages atomically adds messages to another mailbox. With move it removes them from the
// source in the same step (RFC 6851 section 3.3).
func (m *Mail) copyMessages(t *machine.Tx, c *pb.Copy) (*pb.Result, error) {
	a, b, code, err := m.openBox(t, c.Account, c.Mailbox)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	to, err := m.findDestination(t, a.ID, c.Target, c.TargetName)
	if err != nil {
		return nil, err
	}
	if to == nil {
		return machine.Code(pb.Code_NO_MAILBOX), nil
	}
	rs, err := m.selectMessages(t, b, c.Uids, nil)
	if err != nil {
		return nil, err
	}
	if len(rs) > MaxAffected || !canAddMessages(to, len(rs)) {
		return machine.Code(pb.Code_LIMIT), nil
	}
	res := &pb.Result{Modseq: uint64(a.ModSeq), Mailbox: uint32(to.ID), UidValidity: to.UIDValidity}
	if len(rs) == 0 {
		return res, nil
	}
	fits, err := m.hasRoomForCopies(t, a, c, rs)
	if err != nil {
		return nil, err
	}
	if !fits {
		return machine.Code(pb.Code_OVER_QUOTA), nil
	}

	seq := m.nextModSeq(a)
	res.Modseq = uint64(seq)
	res.Stored, err = m.addCopies(t, a, to, c, rs, seq)
	if err != nil {
		return nil, err
	}
	if err := m.recordLessons(t, a.ID, b.SpecialUse, to.SpecialUse, rs); err != nil {
		return nil, err
	}
	if c.Move {
		res.Expunged = command.EncodeUIDs(rangesOf(rs))
		if err := m.removeMessages(t, a, b, rs, seq); err != nil {
			return nil, fmt.Errorf("move: %w", err)
		}
	}
	return res, nil
}

// trashQuotas is how many times its quota an account may use after a copy to the trash. That lets a
// client without MOVE delete all mail of a full account at once. Copies take no space for bodies.
const trashQuotas = 2

// hasRoomForCopies reports whether an account's quota allows a Copy of the given messages.
func (m *Mail) hasRoomForCopies(t *machine.Tx, a *hotAccount, c *pb.Copy, sources []row) (bool, error) {
	size := sumSizes(sources)
	count := uint64(len(sources))
	if c.Move || !exceedsQuota(a, size, count, 0, 0) {
		return true, nil
	}
	if !c.ToTrash {
		return false, nil
	}
	bytesFit := a.QuotaBytes == 0 || (a.UsedBytes+size-1)/trashQuotas < a.QuotaBytes
	countFits := a.QuotaMessages == 0 || (a.UsedMessages+count-1)/trashQuotas < a.QuotaMessages
	if bytesFit && countFits {
		return true, nil
	}
	// A lowered quota may be far below the use. Each message then still gets one copy.
	for i := range sources {
		isShared, err := t.Get(m.HashKey(nil, tabContentRefs, a.ID, sources[i].Content[:]), nil)
		if err != nil || isShared {
			return false, err
		}
	}
	return true, nil
}

// addCopies adds the messages of a Copy that has passed all checks to the mailbox to.
func (m *Mail) addCopies(
	t *machine.Tx, a *hotAccount, to *hotMailbox, c *pb.Copy, sources []row, seq mailstore.ModSeq,
) ([]*pb.Stored, error) {
	stored := make([]pb.Stored, len(sources))
	results := make([]*pb.Stored, len(sources))
	for i := range sources {
		copied := sources[i].MessageRow
		copied.UID = to.UIDNext
		copied.ModSeq = seq
		copied.SaveDate = m.now()
		copied.Flags &^= mailstore.Flags(c.Drop)
		if c.DropKeywords {
			copied.Keywords = nil
		}
		if err := m.insertMessageRow(t, a, to, &copied); err != nil {
			return nil, err
		}
		stored[i] = pb.Stored{
			UidValidity: to.UIDValidity,
			Uid:         uint32(copied.UID),
			Mailbox:     uint32(to.ID),
			Source:      uint32(sources[i].UID),
		}
		results[i] = &stored[i]
	}
	if !c.Move { // a moved message takes over the reference of its source
		if _, err := m.refContents(t, a.ID, sources, 1); err != nil {
			return nil, err
		}
	}
	return results, nil
}
