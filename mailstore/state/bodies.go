package state

import (
	"fmt"
	"iter"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// BodiesAfter returns the bodies the group refers to, except those recorded as
// lost, in the order of their ids, from the first after a given one. Each
// ranging reads one consistent state.
func (m *Mail) BodiesAfter(after cluster.BodyID) iter.Seq2[cluster.BodyRef, error] {
	return func(yield func(cluster.BodyRef, error) bool) {
		r := m.Read()
		prefix := r.TableKey(nil, tabBody)
		it, err := r.Iter(append(r.IDKey(nil, tabBody, after[:]), 0), machine.Upper(prefix))
		if err != nil {
			if cerr := r.Close(); cerr != nil {
				err = fmt.Errorf("%w; %w", err, cerr)
			}
			yield(cluster.BodyRef{}, err)
			return
		}
		going := true
		for ok := it.First(); ok && going && err == nil; ok = it.Next() {
			var v []byte
			if v, err = it.ValueAndErr(); err != nil {
				break
			}
			var b bodyRow
			if err = b.decode(v); err != nil {
				break
			}
			k := it.Key()[len(prefix):]
			if len(k) != 32 {
				err = machine.Corrupt("body key")
				break
			}
			if !b.lost {
				going = yield(cluster.BodyRef{ID: mailstore.BodyID(k), Size: b.size}, nil)
			}
		}
		err = machine.CloseIter(it, err)
		if cerr := r.Close(); err == nil {
			err = cerr
		}
		if err != nil && going {
			yield(cluster.BodyRef{}, err)
		}
	}
}

// BodiesIn calls fn for each body that the viewed group refers to, except those
// recorded as lost, ascending.
func BodiesIn(v machine.RowView, fn func(cluster.BodyRef) error) error {
	return v.Rows([]byte{tabBody}, func(key, row []byte) (bool, error) {
		if key[0] != tabBody {
			return false, nil
		}
		if len(key) != 1+32 {
			return false, machine.Corrupt("body key")
		}
		var b bodyRow
		if err := b.decode(row); err != nil || b.lost {
			return true, err
		}
		return true, fn(cluster.BodyRef{ID: cluster.BodyID(key[1:]), Size: b.size})
	})
}
