package state

import (
	"bytes"
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// resealMail replaces sealed keys and summaries. The messages do not change, so it
// assigns no MODSEQ and also works in a frozen account.
func (m *Mail) resealMail(t *machine.Tx, c *pb.ResealMail) (*pb.Result, error) {
	a, code, err := m.loadUnclosedAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	n := uint64(0)
	for _, it := range c.Items {
		row := ContentRow{ID: mailstore.ContentID(it.Content)}
		key := m.HashKey(nil, tabContent, a.ID, it.Content)
		old, found, err := t.Fetch(key, func(v []byte) error { return row.decode(slices.Clone(v)) })
		if err != nil {
			return nil, err
		}
		if !found || !bytes.Equal(row.WrappedKey, it.OldKey) {
			continue
		}
		row.WrappedKey = it.WrappedKey
		row.Summary = it.Summary
		if _, err := t.Put(key, old, row.encode(nil)); err != nil {
			return nil, err
		}
		n++
	}
	if n > 0 {
		// Make holders of derived data, such as the full-text index, recheck the account's
		// keys.
		m.recordEvent(a.ID, 0, a.ModSeq)
	}
	return &pb.Result{Version: n}, nil
}
