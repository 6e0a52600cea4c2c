package state

import (
	"math"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// dropContents removes the visible, hidden and preserved messages that have one of the contents. Unlike
// Expunge it hides nothing, because a restore uses it for messages whose bodies no longer exist.
// Messages of deleted mailboxes that Purge has not reached yet stay.
func (m *Mail) dropContents(t *machine.Tx, c *pb.DropContents) (*pb.Result, error) {
	a, code, err := m.loadUnclosedAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	err = m.Flush(t)
	if err != nil {
		return nil, err
	}
	boxes, err := m.listMailboxIDs(t, a.ID)
	if err != nil {
		return nil, err
	}
	contents := map[mailstore.ContentID]bool{}
	for _, id := range c.Contents {
		contents[mailstore.ContentID(id)] = true
	}
	for _, box := range boxes {
		err := m.dropVisible(t, a, box, contents)
		if err != nil {
			return nil, err
		}
	}
	err = m.changeHidden(t, a.ID, func(h *hidden) error {
		for _, id := range c.Contents {
			err := h.dropCopies(mailstore.ContentID(id))
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	_, err = m.dropPreserved(t, a, math.MaxInt, func(id mailstore.ContentID) bool { return contents[id] })
	return machine.Code(pb.Code_OK), err
}

// dropVisible removes the messages of one mailbox that have one of the contents.
func (m *Mail) dropVisible(
	t *machine.Tx, a *hotAccount, box mailstore.MailboxID, contents map[mailstore.ContentID]bool,
) error {
	b, err := m.loadMailbox(t, a.ID, box)
	if err != nil {
		return err
	}
	all := []*pb.UIDRange{{First: 1, Last: uint32(maxUID)}}
	for {
		rows, err := m.selectMessages(t, b, all, func(r *MessageRow) bool { return contents[r.Content] })
		if err != nil || len(rows) == 0 {
			return err
		}
		err = m.removeMessages(t, a, b, rows, m.nextModSeq(a))
		if err != nil {
			return err
		}
		for i := range rows {
			err := m.dropContent(t, a.ID, rows[i].Content)
			if err != nil {
				return err
			}
		}
	}
}

// dropCopies removes the hidden messages that have a content.
func (h *hidden) dropCopies(content mailstore.ContentID) error {
	copies, _, _, err := h.readCopies(content)
	if err != nil {
		return err
	}
	for _, id := range copies.ids {
		err := h.dropMessage(id)
		if err != nil {
			return err
		}
	}
	return nil
}
