package directory

import (
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// TraitsRow describes an address for as long as an account has it or it is reserved.
type TraitsRow struct {
	Skeleton mailstore.Hash // the same for addresses that look alike
	Private  bool           // it is or was an alias that hides its owner
}

func (r *TraitsRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = append(b, r.Skeleton[:]...)
	return machine.PutBool(b, r.Private)
}

func (r *TraitsRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Skeleton = d.Hash()
	r.Private = d.Bool()
	return d.Done("traits")
}

func (r *TraitsRow) buildIndexKey(k *machine.Keys, hash []byte) []byte {
	return append(k.IDKey(nil, tabSkeleton, r.Skeleton[:]), hash...)
}

// putTraits stores the traits of an address that has none.
func (m *Machine) putTraits(t *machine.Tx, hash []byte, traits *pb.AddressTraits) error {
	if traits == nil {
		return nil
	}
	row := TraitsRow{Skeleton: mailstore.Hash(traits.Skeleton), Private: traits.Private}
	if _, err := t.Put(row.buildIndexKey(&m.Keys, hash), machine.Absent, nil); err != nil {
		return err
	}
	_, err := t.Put(m.IDKey(nil, tabTraits, hash), machine.Absent, row.encode(nil))
	return err
}

// makePublic ends the privacy of an address.
func (m *Machine) makePublic(t *machine.Tx, hash []byte) error {
	var row TraitsRow
	key := m.IDKey(nil, tabTraits, hash)
	at, _, err := t.Fetch(key, row.decode)
	if err != nil || !row.Private {
		return err
	}
	row.Private = false
	_, err = t.Put(key, at, row.encode(nil))
	return err
}

// dropUnusedTraits removes the traits of an address that has neither an account nor a reservation.
func (m *Machine) dropUnusedTraits(t *machine.Tx, hash []byte) error {
	for _, table := range []byte{tabAddress, tabReservation} {
		_, used, err := t.Fetch(m.IDKey(nil, table, hash), nil)
		if err != nil || used {
			return err
		}
	}
	var row TraitsRow
	key := m.IDKey(nil, tabTraits, hash)
	at, found, err := t.Fetch(key, row.decode)
	if err != nil || !found {
		return err
	}
	index := row.buildIndexKey(&m.Keys, hash)
	if err := t.Delete(index, t.Hash(index, nil)); err != nil {
		return err
	}
	return t.Delete(key, at)
}

// isAvailable reports whether an account may get an address. Nobody may have the address and no
// reservation may keep it from the account. If its traits say so, that also holds for other accounts'
// addresses that look like it.
func (m *Machine) isAvailable(
	t *machine.Tx, a mailstore.AccountID, hash []byte, traits *pb.AddressTraits,
) (bool, error) {
	_, taken, err := m.findAddressOwner(t, hash)
	if err != nil || taken {
		return false, err
	}
	reserved, err := m.isReservedForOther(t, a, hash)
	if err != nil || reserved {
		return false, err
	}
	if !traits.GetDistinct() {
		return true, nil
	}
	foreign := false
	prefix := m.IDKey(nil, tabSkeleton, traits.Skeleton)
	err = t.Scan(prefix, func(k, _ []byte) (bool, error) {
		owner, taken, err := m.findAddressOwner(t, k[len(prefix):])
		if err != nil {
			return false, err
		}
		reserved, err := m.isReservedForOther(t, a, k[len(prefix):])
		if err != nil {
			return false, err
		}
		foreign = reserved || (taken && owner != a)
		return !foreign, nil
	})
	return !foreign, err
}

// Traits returns the traits of an address that an account has or that is reserved.
func (r *Reader) Traits(h mailstore.Hash) (row TraitsRow, found bool, err error) {
	found, err = r.Get(r.IDKey(nil, tabTraits, h[:]), row.decode)
	return row, found, err
}

// ListLookAlikes returns the hashes of the addresses with a skeleton. They include those whose
// reservation has ended and is not purged yet.
func (r *Reader) ListLookAlikes(skeleton mailstore.Hash) (hashes []mailstore.Hash, err error) {
	err = r.Scan(r.IDKey(nil, tabSkeleton, skeleton[:]), func(k, _ []byte) error {
		if len(k) != len(mailstore.Hash{}) {
			return machine.Corrupt("skeleton key")
		}
		hashes = append(hashes, mailstore.Hash(k))
		return nil
	})
	return hashes, err
}

func (c *checker) checkTraits(r *Reader) error {
	rows := 0
	err := c.Scan(c.TableKey(nil, tabTraits), func(k, v []byte) error {
		var row TraitsRow
		if err := row.decode(v); err != nil {
			return err
		}
		rows++
		indexed, err := c.Get(row.buildIndexKey(&r.Keys, k), nil)
		if err != nil {
			return err
		}
		bound, err := c.Get(c.IDKey(nil, tabAddress, k), nil)
		if err != nil {
			return err
		}
		reserved, err := c.Get(c.IDKey(nil, tabReservation, k), nil)
		if err != nil {
			return err
		}
		c.Want(4, indexed, "an address is missing from the index of skeletons")
		c.Want(4, bound || reserved, "there are traits of an address that is neither in use nor reserved")
		return nil
	})
	if err != nil {
		return err
	}
	indexed, err := c.Count(c.TableKey(nil, tabSkeleton))
	if err != nil {
		return err
	}
	c.Want(4, indexed == rows, "table %#x has %d rows for %d addresses", tabSkeleton, indexed, rows)
	return nil
}
