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
	a, err := m.accountRow(t, mailstore.AccountID(c.Account))
	switch {
	case err != nil:
		return nil, err
	case a == nil:
		return machine.Code(pb.Code_NO_ACCOUNT), nil
	case a.Closed:
		return machine.Code(pb.Code_GONE), nil
	}
	n := uint64(0)
	for _, it := range c.Items {
		row := ContentRow{ID: mailstore.ContentID(it.Content)}
		old := machine.Absent
		key := m.HashKey(nil, tabContent, a.ID, it.Content)
		found, err := t.Get(key, func(v []byte) error {
			old = t.Hash(key, v)
			return row.decode(slices.Clone(v))
		})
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
