package imap

import (
	"altmail.se/altmail/frontend/imap/imapwire"
	"altmail.se/altmail/mailstore"
)

// partial returns the messages of a set that the PARTIAL modifier of UID FETCH selects
// (RFC 9394 section 3.3).
func (c *call) partial(uids mailstore.UIDSet, p imapwire.Partial) (mailstore.UIDSet, error) {
	if !c.uid() {
		return nil, bad("PARTIAL requires UID FETCH")
	}
	list := &c.s.box.list
	from, to := p.Of(c.s.box.count(uids))
	if from == to {
		return nil, nil
	}
	_, rest := list.cut(uids, uint32(from))
	head, _ := list.cut(rest, uint32(to-from))
	return head, nil
}
