package body

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
)

// ListKeys returns the first half of the id of each body of a group on this node, whether or not
// the state refers to it. It blocks the group meanwhile, so it is meant for a stopped node.
func (s *Store) ListKeys(group cluster.GroupID) [][16]byte {
	g := s.findGroup(group)
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	keys := make([][16]byte, 0, g.tab.n)
	for i := range g.tab.shards {
		for _, slot := range g.tab.shards[i].slots {
			if slot.p.seq != 0 {
				keys = append(keys, slot.k)
			}
		}
	}
	return keys
}

// ReadByKey returns the body whose id begins with k. It returns mailstore.ErrDamaged if the disk does
// not supply the right bytes.
func (s *Store) ReadByKey(group cluster.GroupID, k [16]byte) (data []byte, err error) {
	var id cluster.BodyID
	copy(id[:], k[:])
	h, err := s.Open(group, id)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, h.Close()) }()
	data = make([]byte, h.Size())
	if _, err := io.ReadFull(io.NewSectionReader(h, 0, h.Size()), data); err != nil {
		return nil, fmt.Errorf("%w: %w", mailstore.ErrDamaged, err)
	}
	if keyOf(sha256.Sum256(data)) != k {
		return nil, mailstore.ErrDamaged
	}
	return data, nil
}
