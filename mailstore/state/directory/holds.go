package directory

import (
	"encoding/binary"
	"errors"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// HoldRow keeps a former address from other accounts. Only its keyed hash is stored.
type HoldRow struct {
	Account mailstore.AccountID // the former owner
	End     uint64              // state time in ms
}

func (r *HoldRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(r.Account))
	return machine.PutUint(b, r.End)
}

func (r *HoldRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Account = mailstore.AccountID(d.Uint())
	r.End = d.Uint()
	return d.Done("hold")
}

func (r *HoldRow) listIndexKeys(k *machine.Keys, hash []byte) [][]byte {
	return [][]byte{append(k.NumberKey(nil, tabHoldEnd, r.End), hash...), k.HashKey(nil, tabAccHold, r.Account, hash)}
}

// isHeldFrom reports whether a hold keeps an address from an account.
func (m *Machine) isHeldFrom(t *machine.Tx, a mailstore.AccountID, hash []byte) (bool, error) {
	var row HoldRow
	found, err := t.Get(m.IDKey(nil, tabHold, hash), row.decode)
	return found && row.End > m.EntryTime() && row.Account != a, err
}

// putHold holds an address for some milliseconds, or not at all for 0.
func (m *Machine) putHold(t *machine.Tx, a mailstore.AccountID, hash []byte, ms uint64) error {
	err := m.dropHold(t, hash)
	if err != nil || ms == 0 {
		return err
	}
	row := HoldRow{Account: a, End: m.EntryTime() + ms}
	for _, key := range row.listIndexKeys(&m.Keys, hash) {
		if _, err := t.Put(key, machine.Absent, nil); err != nil {
			return err
		}
	}
	_, err = t.Put(m.IDKey(nil, tabHold, hash), machine.Absent, row.encode(nil))
	return err
}

// dropHold removes the hold of an address, if it has one.
func (m *Machine) dropHold(t *machine.Tx, hash []byte) error {
	var row HoldRow
	key := m.IDKey(nil, tabHold, hash)
	at, found, err := t.Fetch(key, row.decode)
	if err != nil || !found {
		return err
	}
	for _, index := range row.listIndexKeys(&m.Keys, hash) {
		if err := t.Delete(index, t.Hash(index, nil)); err != nil {
			return err
		}
	}
	if err := t.Delete(key, at); err != nil {
		return err
	}
	return m.dropUnusedTraits(t, hash)
}

// purgeHolds removes up to limit holds that have ended, and reports whether there are more.
func (m *Machine) purgeHolds(t *machine.Tx, limit int) (more bool, err error) {
	prefix := m.TableKey(nil, tabHoldEnd)
	err = t.Scan(prefix, func(k, _ []byte) (bool, error) {
		k = k[len(prefix):]
		if len(k) != 8+16 {
			return false, machine.Corrupt("hold key")
		}
		if binary.BigEndian.Uint64(k) > m.EntryTime() {
			return false, nil
		}
		limit--
		if limit < 0 {
			more = true
			return false, nil
		}
		return true, m.dropHold(t, k[8:])
	})
	return more, err
}

// Hold returns the hold of an address, which may have ended.
func (r *Reader) Hold(h mailstore.Hash) (row HoldRow, found bool, err error) {
	found, err = r.Get(r.IDKey(nil, tabHold, h[:]), row.decode)
	return row, found, err
}

// CountHolds returns the number of an account's former addresses that are held.
func (r *Reader) CountHolds(a mailstore.AccountID) (int, error) {
	return r.Count(r.AccountKey(nil, tabAccHold, a))
}

func (r *Reader) hasEndedHold() (ended bool, err error) {
	now, err := r.Time()
	if err != nil {
		return false, err
	}
	err = r.Scan(r.TableKey(nil, tabHoldEnd), func(k, _ []byte) error {
		ended = len(k) == 8+16 && binary.BigEndian.Uint64(k) <= now
		return errStopScan
	})
	if errors.Is(err, errStopScan) {
		return ended, nil
	}
	return false, err
}

func (c *checker) checkHolds(r *Reader) error {
	holds := 0
	err := c.Scan(c.TableKey(nil, tabHold), func(k, v []byte) error {
		var row HoldRow
		if err := row.decode(v); err != nil {
			return err
		}
		holds++
		for _, key := range row.listIndexKeys(&r.Keys, k) {
			found, err := c.Get(key, nil)
			if err != nil {
				return err
			}
			c.Want(4, found, "account %s: a hold is missing from an index", row.Account)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, table := range []byte{tabHoldEnd, tabAccHold} {
		n, err := c.Count(c.TableKey(nil, table))
		if err != nil {
			return err
		}
		c.Want(4, n == holds, "table %#x has %d rows for %d holds", table, n, holds)
	}
	return nil
}
