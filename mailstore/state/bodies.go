package state

import (
	"encoding/binary"
	"errors"
	"iter"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// Body describes a body that a group refers to. It is local, offloaded or lost (O7).
type Body struct {
	cluster.BodyRef
	Suffix uint64 // of its object in the bucket, or 0 if it is not offloaded
	Lost   bool   // no member has it, and none will
}

// IsLocal reports whether every member must hold the body.
func (b Body) IsLocal() bool { return b.Suffix == 0 && !b.Lost }

func (r *bodyRow) describeBody(id cluster.BodyID) Body {
	return Body{cluster.BodyRef{ID: id, Size: r.size}, r.suffix, r.lost}
}

// Body returns a body, if the applied state refers to it.
func (m *Mail) Body(id cluster.BodyID) (b Body, found bool, err error) {
	var row bodyRow
	found, err = m.db.Get(m.IDKey(nil, tabBody, id[:]), row.decode)
	return row.describeBody(id), found, err
}

// BodyReferenced reports whether the applied or the durable state references a node's copy of a
// body, which it does not for an offloaded one. false proves that nothing at or above the durable
// index does, even after a power loss. Only then may a body be reported as gone (R8) or freed (R11,
// O2).
func (m *Mail) BodyReferenced(id mailstore.BodyID) (bool, error) {
	// In this order: a body that dies meanwhile is found in fresh, or was
	// found in the rows.
	b, found, err := m.Body(id)
	if err != nil {
		return found, err
	}
	if found && b.Suffix == 0 {
		return true, nil
	}
	m.deadMu.Lock()
	defer m.deadMu.Unlock()
	_, fresh := m.fresh[id]
	return fresh, nil
}

// BodyLost reports whether a body is recorded as lost.
func (m *Mail) BodyLost(id mailstore.BodyID) (bool, error) {
	b, _, err := m.Body(id)
	return b.Lost, err
}

// AllBodiesAfter returns the bodies the group refers to, in the order of their ids, from the
// first after a given one. Each ranging reads one consistent state.
func (m *Mail) AllBodiesAfter(after cluster.BodyID) iter.Seq2[Body, error] {
	return func(yield func(Body, error) bool) {
		r := m.Read()
		going := true
		err := r.scanAfter(tabBody, after[:], func(k, v []byte) (bool, error) {
			var b bodyRow
			if err := b.decode(v); err != nil {
				return false, err
			}
			if len(k) != 32 {
				return false, machine.Corrupt("body key")
			}
			going = yield(b.describeBody(cluster.BodyID(k)), nil)
			return going, nil
		})
		err = errors.Join(err, r.Close())
		if err != nil && going {
			yield(Body{}, err)
		}
	}
}

// BodiesAfter is AllBodiesAfter for the local bodies.
func (m *Mail) BodiesAfter(after cluster.BodyID) iter.Seq2[cluster.BodyRef, error] {
	return func(yield func(cluster.BodyRef, error) bool) {
		for b, err := range m.AllBodiesAfter(after) {
			if err != nil {
				yield(cluster.BodyRef{}, err)
				return
			}
			if b.IsLocal() && !yield(b.BodyRef, nil) {
				return
			}
		}
	}
}

// LiveBodies calls fn for each local body, in the order of their ids.
func (m *Mail) LiveBodies(fn func(cluster.BodyRef) error) error {
	for ref, err := range m.BodiesAfter(cluster.BodyID{}) {
		if err != nil {
			return err
		}
		if err := fn(ref); err != nil {
			return err
		}
	}
	return nil
}

// scanAfter calls fn for a table's rows whose keys exceed after, until it returns false.
// The keys are without the table's prefix.
func (r *Reader) scanAfter(table byte, after []byte, fn func(k, v []byte) (bool, error)) error {
	prefix := r.TableKey(nil, table)
	it, err := r.Iter(append(r.IDKey(nil, table, after), 0), machine.Upper(prefix))
	if err != nil {
		return err
	}
	return machine.ScanIter(it, func(k, v []byte) (bool, error) { return fn(k[len(prefix):], v) })
}

// ContentKey names a content row.
type ContentKey struct {
	Account mailstore.AccountID
	ID      mailstore.ContentID
}

// ContentBodiesAfter calls fn with the body of each content row after the given one, by account
// and then by age, until fn returns false.
func (r *Reader) ContentBodiesAfter(after ContentKey, fn func(ContentKey, cluster.BodyRef) (bool, error)) error {
	var row ContentRow
	key := binary.BigEndian.AppendUint64(nil, uint64(after.Account))
	key = append(key, after.ID[:]...)
	return r.scanAfter(tabContent, key, func(k, v []byte) (bool, error) {
		if len(k) != 8+len(after.ID) {
			return false, machine.Corrupt("content key")
		}
		if err := row.decode(v); err != nil {
			return false, err
		}
		return fn(ContentKey{mailstore.AccountID(binary.BigEndian.Uint64(k)), mailstore.ContentID(k[8:])}, row.Body)
	})
}

// BodiesIn calls fn for each body that the viewed group refers to, local or
// offloaded, ascending.
func BodiesIn(v machine.RowView, fn func(cluster.BodyRef) error) error {
	return v.Rows([]byte{tabBody}, func(key, row []byte) (bool, error) {
		if key[0] != tabBody {
			return false, nil
		}
		if len(key) != 1+32 {
			return false, machine.Corrupt("body key")
		}
		var b bodyRow
		if err := b.decode(row); err != nil {
			return false, err
		}
		if b.lost {
			return true, nil
		}
		return true, fn(cluster.BodyRef{ID: cluster.BodyID(key[1:]), Size: b.size})
	})
}
