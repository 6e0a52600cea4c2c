package state

import (
	"encoding/binary"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// jumpCounters raises every counter that clients remember, in one step, past every value that the
// lost history may have used (R23). It is the first command after a loss, and its cost does not
// matter.
func (m *Mail) jumpCounters(t *machine.Tx, c *pb.Jump) (*pb.Result, error) {
	if err := m.Flush(t); err != nil {
		return nil, err
	}
	var accounts []mailstore.AccountID
	err := t.Scan(m.TableKey(nil, tabAccount), func(k, _ []byte) (bool, error) {
		if len(k) != machine.PrefixLen+1+8 {
			return false, machine.Corrupt("account key")
		}
		accounts = append(accounts, mailstore.AccountID(binary.BigEndian.Uint64(k[machine.PrefixLen+1:])))
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	for _, id := range accounts {
		if err := m.jumpAccount(t, id, c); err != nil {
			return nil, err
		}
	}
	// The lost history may have delivered these entries already.
	return machine.Code(pb.Code_OK), m.holdAll(t, 0, mailstore.HoldRestored)
}

func (m *Mail) jumpAccount(t *machine.Tx, id mailstore.AccountID, c *pb.Jump) error {
	a, err := m.loadAccount(t, id)
	if err != nil {
		return err
	}
	if a == nil || a.Closed {
		return nil
	}
	a.ModSeq += mailstore.ModSeq(c.Modseqs)
	a.NextMailbox = saturatingAdd(a.NextMailbox, c.Uids)
	a.NextValidity = saturatingAdd(a.NextValidity, c.Uids/validityShare)
	a.List += c.Modseqs
	seq := m.nextModSeq(a)
	boxes, err := m.listMailboxIDs(t, id)
	if err != nil {
		return err
	}
	for _, mb := range boxes {
		b, err := m.loadMailbox(t, id, mb)
		if err != nil {
			return err
		}
		b.UIDNext = mailstore.UID(saturatingAdd(uint32(b.UIDNext), c.Uids))
		b.HighestModSeq = seq
		m.touchBox(b)
		m.recordEvent(id, mb, seq)
	}
	return nil
}
