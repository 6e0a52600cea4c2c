package lookup

import (
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state"
)

// Since lists a mailbox's changes after a modification sequence. Unlike Changes it
// holds only UIDs, so it suits mailboxes of any size.
type Since struct {
	// HighestModSeq and UIDNext are those of the view.
	HighestModSeq mailstore.ModSeq
	UIDNext       mailstore.UID
	// Changed are the messages with a greater MODSEQ, new ones included.
	Changed mailstore.UIDSet
	// Vanished are the UIDs expunged since; a superset is allowed for the
	// distant past (RFC 7162 section 3.2.6).
	Vanished mailstore.UIDSet
	// Reset is set if the mailbox never had the modification sequence, or lost it.
	// Changed then holds all messages, and Vanished all other UIDs up to UIDNext.
	Reset bool
}

// Since returns what changed in a mailbox after a modification sequence, or
// mailstore.ErrNoMailbox. All ranges are sorted, merged and disjoint.
func (v *View) Since(id mailstore.MailboxID, since mailstore.ModSeq) (Since, error) {
	var c Since
	if _, err := v.readAccountRow(); err != nil {
		return c, err
	}
	box, ok, err := v.r.Mailbox(v.a.id, id)
	if err != nil {
		return c, err
	}
	if !ok {
		return c, mailstore.ErrNoMailbox
	}
	c.HighestModSeq = box.HighestModSeq
	c.UIDNext = box.UIDNext
	lost, err := v.jumpedAfter(&box, since)
	if err != nil {
		return c, err
	}
	if since > box.HighestModSeq || lost {
		c.Reset = true
		uids, err := v.r.UIDs(v.a.id, id)
		if err != nil {
			return c, err
		}
		c.Vanished = listGaps(uids, c.UIDNext)
		c.Changed = mailstore.UIDSetOf(uids)
		return c, nil
	}
	if since == box.HighestModSeq {
		return c, nil
	}
	uids, err := v.r.ChangedUIDs(v.a.id, id, since, state.Latest)
	if err != nil {
		return c, err
	}
	c.Changed = mailstore.UIDSetOf(uids)
	c.Vanished, err = v.r.Vanished(v.a.id, id, since, state.Latest)
	return c, err
}

// listGaps returns the UIDs below end that are missing from an ascending list.
func listGaps(uids []mailstore.UID, end mailstore.UID) (gaps mailstore.UIDSet) {
	next := mailstore.UID(1)
	for _, u := range uids {
		if u > next {
			gaps = append(gaps, mailstore.Range{First: next, Last: u - 1})
		}
		next = u + 1 // 0 after the greatest UID
	}
	if next != 0 && next < end {
		gaps = append(gaps, mailstore.Range{First: next, Last: end - 1})
	}
	return gaps
}

// jumped is a distance between modification sequences that only a jump makes. A restore or recovery
// advances them by 1<<32, past every value that may have been used (R23).
const jumped = 1 << 31

// jumpedAfter reports whether the counters jumped right after a modification sequence. A
// client that presents it may have seen lost changes that no row records.
func (v *View) jumpedAfter(box *state.MailboxRow, since mailstore.ModSeq) (bool, error) {
	if since >= box.HighestModSeq || box.HighestModSeq-since < jumped {
		return false, nil
	}
	lost := true
	err := v.r.Changed(v.a.id, box.ID, since, state.Latest, func(row *state.MessageRow) error {
		if row.ModSeq-since < jumped {
			lost = false
		}
		return nil
	})
	return lost, err
}

// Keywords returns the keywords that messages of the account have or had, as
// they were first spelled, oldest first.
func (v *View) Keywords() ([]string, error) {
	if _, err := v.readAccountRow(); err != nil {
		return nil, err
	}
	rows, err := v.r.Keywords(v.a.id)
	if err != nil {
		return nil, err
	}
	out := make([]string, len(rows))
	for i := range rows {
		out[i], err = v.a.openKeyword(&rows[i])
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// openKeyword returns the text of a keyword, from the cache if the hash still matches.
func (a *Account) openKeyword(row *state.KeywordRow) (string, error) {
	a.mu.RLock()
	w, ok := a.words[row.ID]
	a.mu.RUnlock()
	if ok && w.hash == row.Hash {
		return w.text, nil
	}
	text, err := a.keys.OpenKeyword(row.Hash, row.Sealed)
	if err != nil {
		return "", err
	}
	a.mu.Lock()
	a.words[row.ID] = keyword{row.Hash, text}
	a.mu.Unlock()
	return text, nil
}
