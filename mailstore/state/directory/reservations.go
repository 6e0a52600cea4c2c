package directory

import (
	"encoding/binary"
	"errors"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// ReservationRow keeps a former address from other accounts. Only its keyed hash is stored.
type ReservationRow struct {
	Account mailstore.AccountID // the former owner
	End     uint64              // state time in ms
}

func (r *ReservationRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(r.Account))
	return machine.PutUint(b, r.End)
}

func (r *ReservationRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Account = mailstore.AccountID(d.Uint())
	r.End = d.Uint()
	return d.Done("reservation")
}

func (r *ReservationRow) listIndexKeys(k *machine.Keys, hash []byte) [][]byte {
	return [][]byte{append(k.NumberKey(nil, tabReservationEnd, r.End), hash...), k.HashKey(nil, tabAccReservation, r.Account, hash)}
}

// isReservedForOther reports whether a reservation keeps an address from an account.
func (m *Machine) isReservedForOther(t *machine.Tx, a mailstore.AccountID, hash []byte) (bool, error) {
	var row ReservationRow
	found, err := t.Get(m.IDKey(nil, tabReservation, hash), row.decode)
	return found && row.End > m.EntryTime() && row.Account != a, err
}

// putReservation reserves an address for some milliseconds, or not at all for 0.
func (m *Machine) putReservation(t *machine.Tx, a mailstore.AccountID, hash []byte, ms uint64) error {
	err := m.dropReservation(t, hash)
	if err != nil || ms == 0 {
		return err
	}
	row := ReservationRow{Account: a, End: m.EntryTime() + ms}
	for _, key := range row.listIndexKeys(&m.Keys, hash) {
		if _, err := t.Put(key, machine.Absent, nil); err != nil {
			return err
		}
	}
	_, err = t.Put(m.IDKey(nil, tabReservation, hash), machine.Absent, row.encode(nil))
	return err
}

// dropReservation removes the reservation of an address, if it has one.
func (m *Machine) dropReservation(t *machine.Tx, hash []byte) error {
	var row ReservationRow
	key := m.IDKey(nil, tabReservation, hash)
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

// purgeReservations removes up to limit reservations that have ended, and reports whether there are
// more.
func (m *Machine) purgeReservations(t *machine.Tx, limit int) (more bool, err error) {
	prefix := m.TableKey(nil, tabReservationEnd)
	err = t.Scan(prefix, func(k, _ []byte) (bool, error) {
		k = k[len(prefix):]
		if len(k) != 8+16 {
			return false, machine.Corrupt("reservation key")
		}
		if binary.BigEndian.Uint64(k) > m.EntryTime() {
			return false, nil
		}
		limit--
		if limit < 0 {
			more = true
			return false, nil
		}
		return true, m.dropReservation(t, k[8:])
	})
	return more, err
}

// Reservation returns the reservation of an address, which may have ended.
func (r *Reader) Reservation(h mailstore.Hash) (row ReservationRow, found bool, err error) {
	found, err = r.Get(r.IDKey(nil, tabReservation, h[:]), row.decode)
	return row, found, err
}

// CountReservations returns the number of an account's former addresses that are reserved.
func (r *Reader) CountReservations(a mailstore.AccountID) (int, error) {
	return r.Count(r.AccountKey(nil, tabAccReservation, a))
}

func (r *Reader) hasEndedReservation() (ended bool, err error) {
	now, err := r.Time()
	if err != nil {
		return false, err
	}
	err = r.Scan(r.TableKey(nil, tabReservationEnd), func(k, _ []byte) error {
		ended = len(k) == 8+16 && binary.BigEndian.Uint64(k) <= now
		return errStopScan
	})
	if errors.Is(err, errStopScan) {
		return ended, nil
	}
	return false, err
}

func (c *checker) checkReservations(r *Reader) error {
	reservations := 0
	err := c.Scan(c.TableKey(nil, tabReservation), func(k, v []byte) error {
		var row ReservationRow
		if err := row.decode(v); err != nil {
			return err
		}
		reservations++
		for _, key := range row.listIndexKeys(&r.Keys, k) {
			found, err := c.Get(key, nil)
			if err != nil {
				return err
			}
			c.Want(4, found, "account %s: a reservation is missing from an index", row.Account)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, table := range []byte{tabReservationEnd, tabAccReservation} {
		n, err := c.Count(c.TableKey(nil, table))
		if err != nil {
			return err
		}
		c.Want(4, n == reservations, "table %#x has %d rows for %d reservations", table, n, reservations)
	}
	return nil
}
