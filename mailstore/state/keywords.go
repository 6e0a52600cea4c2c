package state

import (
	"iter"
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// findKeyword finds a keyword in the account's registry.
func (m *Mail) findKeyword(t *machine.Tx, a mailstore.AccountID, hash []byte) (id uint16, found bool, err error) {
	t.Key = m.HashKey(t.Key[:0], tabKeywordHash, a, hash)
	found, err = t.Get(t.Key, func(v []byte) error {
		d := machine.Decoder{Rest: v}
		id = uint16(d.Uint32())
		return d.Done("keyword")
	})
	return id, found, err
}

// checkKeywordLimit answers LIMIT when registering the keywords would overflow the
// account's registry.
func (m *Mail) checkKeywordLimit(t *machine.Tx, a *hotAccount, lists iter.Seq[[]*pb.Keyword]) (pb.Code, error) {
	var fresh map[string]bool
	for ks := range lists {
		for _, k := range ks {
			_, found, err := m.findKeyword(t, a.ID, k.Hash)
			if err != nil {
				return 0, err
			}
			if !found {
				if fresh == nil {
					fresh = make(map[string]bool)
				}
				fresh[string(k.Hash)] = true
			}
		}
	}
	if int(a.Keywords)+len(fresh) > MaxKeywordsPerAccount {
		return pb.Code_LIMIT, nil
	}
	return pb.Code_OK, nil
}

// registerKeywords returns the ids of keywords, ascending, and registers new ones
// while there is room: a delivery goes without the rest. The result is valid
// until the next call.
func (m *Mail) registerKeywords(t *machine.Tx, a *hotAccount, ks []*pb.Keyword) ([]uint16, error) {
	m.kw = m.kw[:0]
	for _, k := range ks {
		id, found, err := m.findKeyword(t, a.ID, k.Hash)
		if err != nil {
			return nil, err
		}
		if !found {
			if a.Keywords >= MaxKeywordsPerAccount {
				continue
			}
			id = a.Keywords
			a.Keywords++
			m.markDirty(a)
			t.Key = m.HashKey(t.Key[:0], tabKeywordHash, a.ID, k.Hash)
			if _, err := t.Put(t.Key, machine.Absent, machine.PutUint(nil, uint64(id))); err != nil {
				return nil, err
			}
			t.Key = keywordKey(&m.Keys, t.Key[:0], a.ID, id)
			if _, err := t.Put(t.Key, machine.Absent, slices.Concat(k.Hash, k.Sealed)); err != nil {
				return nil, err
			}
		}
		if at, dup := slices.BinarySearch(m.kw, id); !dup {
			m.kw = slices.Insert(m.kw, at, id)
		}
	}
	return m.kw, nil
}
