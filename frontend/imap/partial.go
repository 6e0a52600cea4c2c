package imap

import (
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
)

// selectPartial returns the messages of a set that the PARTIAL modifier of UID FETCH selects
// (RFC 9394 section 3.3).
func (c *call) selectPartial(uids mailstore.UIDSet, p imapwire.Partial) (mailstore.UIDSet, error) {
	if !c.isUIDCommand() {
		return nil, bad("PARTIAL requires UID FETCH")
	}
	list := &c.s.box.list
	from, to := p.Of(c.s.box.countKnown(uids))
	if from == to {
		return nil, nil
	}
	_, rest := list.cutRanges(uids, uint32(from))
	head, _ := list.cutRanges(rest, uint32(to-from))
	return head, nil
}
