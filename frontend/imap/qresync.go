package imap

import (
	"slices"
	"strconv"

	goimap "github.com/emersion/go-imap/v2"

	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// maxVanished bounds the ranges in one VANISHED response, to respect the line length
// of RFC 7162 section 4.
const maxVanished = 350

// reportVanished writes VANISHED responses (RFC 7162 section 3.2.10).
func (s *clientSession) reportVanished(earlier bool, rs mailstore.UIDSet) {
	for part := range slices.Chunk(rs, maxVanished) {
		out := append(s.w.Buf(), "* VANISHED "...)
		if earlier {
			out = append(out, "(EARLIER) "...)
		}
		for i, r := range part {
			if i > 0 {
				out = append(out, ',')
			}
			out = strconv.AppendUint(out, uint64(r.First), 10)
			if r.Last != r.First {
				out = append(out, ':')
				out = strconv.AppendUint(out, uint64(r.Last), 10)
			}
		}
		s.w.SetBuf(append(out, "\r\n"...))
	}
}

// announcedModSeq returns the modification sequence up to which all changes were announced.
// The expunges in gone are not yet announced.
func (b *view) announcedModSeq() mailstore.ModSeq {
	known := b.modseq
	if len(b.gone) > 0 {
		known = b.goneFrom
	}
	if b.mutedFrom != 0 {
		known = min(known, b.mutedFrom)
	}
	return known
}

// recordUnannounced records that a change after since will never be announced.
func (b *view) recordUnannounced(since mailstore.ModSeq) {
	if b.mutedFrom == 0 {
		b.mutedFrom = since
	}
}

// finishCommand runs before a tagged response. At that point a client assumes that it is up
// to date with the highest MODSEQ it has seen, unless it gets HIGHESTMODSEQ (RFC 7162
// sections 3.2 and 6). That is wrong if expunges are held back or a FETCH saw
// unannounced changes, so finishCommand then sends the safe value.
func (s *clientSession) finishCommand() {
	b := s.box
	if !s.condStore {
		return
	}
	safe := b.announcedModSeq()
	switch {
	case b.shown > safe:
		s.reportHighestModSeq(safe)
		b.lowered = true
	case b.lowered && len(b.gone) == 0:
		s.reportHighestModSeq(safe)
		b.lowered = false
	}
	b.shown = 0
}

func (s *clientSession) reportHighestModSeq(n mailstore.ModSeq) {
	s.w.Status("*", goimap.StatusResponseTypeOK, withArgs(codeHighestModSeq, "%d", n), "Highest")
}

// reportResync sends the changes since the client last saw the newly opened mailbox (RFC
// 7162 section 3.2.5). d comes from the same view as the rest of the response.
func (c *call) reportResync(q *imapwire.QResync, d *lookup.Since) error {
	s := c.s
	b := s.box
	changed, vanished := d.Changed, d.Vanished
	if q.Known != nil {
		known := uidRanges(q.Known)
		changed, vanished = changed.Intersect(known), vanished.Intersect(known)
	}
	s.reportVanished(true, vanished.After(b.matchedUID(q)))
	cur := cursor{list: &b.list}
	return c.forEachRow(changed, func(m *mailstore.Message) error {
		// Messages changed since the view was closed are sent in their current state.
		// Later expunges are announced after this command.
		if seq := cur.seq(m.UID); seq != 0 {
			s.reportFlags(seq, m, true, false)
		}
		return s.w.Err()
	})
}

// matchedUID returns the UID up to which the client knows every expunge, by its
// samples of sequence numbers (RFC 7162 section 3.2.5.2). Samples after one
// that is wrong are not looked at.
func (b *view) matchedUID(q *imapwire.QResync) (up mailstore.UID) {
	uids := q.MatchUIDs
	k := uint32(0) // numbers of uids[0] that were used
	for _, r := range q.MatchSeqs {
		for seq := r.First; seq <= min(r.Last, b.list.n); seq++ {
			if len(uids) == 0 {
				return up
			}
			u := mailstore.UID(uids[0].First + k)
			if b.list.at(seq) != u {
				return up
			}
			up = u
			k++
			if uids[0].First+k-1 == uids[0].Last {
				uids, k = uids[1:], 0
			}
		}
		if r.Last > b.list.n {
			return up
		}
	}
	return up
}

// reportVanishedEarlier answers the VANISHED modifier of UID FETCH (RFC 7162 section 3.2.6).
func (c *call) reportVanishedEarlier(q *imapwire.Fetch) error {
	s := c.s
	switch {
	case !c.isUIDCommand():
		return bad("VANISHED requires UID FETCH")
	case !s.qresync:
		return bad("VANISHED needs ENABLE QRESYNC")
	case q.ChangedSince == nil:
		return bad("VANISHED needs CHANGEDSINCE")
	}
	// Announce pending expunges first, so VANISHED (EARLIER) names no message that is
	// still in the client's view.
	if err := s.announceChanges(announce{expunge: true, uid: true, force: true}); err != nil {
		return err
	}
	b := s.box
	v := s.box.owner.Read()
	defer v.Close()
	d, err := v.Since(b.id, mailstore.ModSeq(*q.ChangedSince))
	v.Close()
	if err != nil {
		return err
	}
	var asked mailstore.UIDSet
	if q.Set.Saved {
		asked = b.saved
	} else {
		asked = uidRanges(q.Set.Resolve(uint32(b.next - 1)))
	}
	// Omit messages that arrived and vanished without being announced.
	asked = asked.Intersect(mailstore.UIDSet{{First: 1, Last: b.next - 1}})
	var out mailstore.UIDSet
	for _, r := range d.Vanished.Intersect(asked) {
		// Those expunged right now are announced after this command.
		b.list.each(r, func(u mailstore.UID) {
			if r.First < u {
				out = append(out, mailstore.Range{First: r.First, Last: u - 1})
			}
			r.First = u + 1
		})
		if r.First <= r.Last && r.First != 0 {
			out = append(out, r)
		}
	}
	s.reportVanished(true, out)
	return nil
}

// uidRanges takes ranges as Resolve gives them.
func uidRanges(rs []imapwire.NumRange) mailstore.UIDSet {
	out := make(mailstore.UIDSet, len(rs))
	for i, r := range rs {
		out[i] = mailstore.Range{First: mailstore.UID(r.First), Last: mailstore.UID(r.Last)}
	}
	return out
}

// compareAfterInstall compares the client's view with the current messages after an install, which
// feed events cannot bridge. Sessions survive an install (R20). It returns the missing UIDs. It
// returns false if the client must start over, because a UID exists that was announced as expunged
// or was skipped.
func (b *view) compareAfterInstall(uids []mailstore.UID, next mailstore.UID) (missing mailstore.UIDSet, ok bool) {
	if next < b.next {
		return nil, false // UIDs might mean other messages
	}
	hasUnknown := false
	b.list.each(mailstore.Range{First: 1, Last: 1<<32 - 1}, func(u mailstore.UID) {
		for len(uids) > 0 && uids[0] < u {
			uids = uids[1:]
			hasUnknown = true
		}
		if len(uids) == 0 || uids[0] != u {
			missing = missing.Add(u)
			return
		}
		uids = uids[1:]
		hasUnknown = hasUnknown || b.isGone(u)
	})
	return missing, !hasUnknown && (len(uids) == 0 || uids[0] >= b.next)
}
