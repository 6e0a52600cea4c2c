// Package states holds the state machines of the groups on one node, whether it runs or not.
package states

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

// Set holds the state machines of the groups on this node. It implements
// body.Liveness and is safe for concurrent use.
type Set struct {
	dir *directory.Machine // always the same, so that other parts can keep it

	mu   sync.RWMutex
	mail map[cluster.GroupID]*state.Mail
}

var _ body.Liveness = (*Set)(nil)

// New returns a Set without mail groups. The directory's machine need not be open yet.
func New(dir *directory.Machine) *Set {
	return &Set{dir: dir, mail: map[cluster.GroupID]*state.Mail{}}
}

// Add adds the machine of a mail group, or replaces it.
func (s *Set) Add(m *state.Mail) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mail[m.Group()] = m
}

// Open opens and adds the machine of a group, for a caller that does not follow its changes.
func (s *Set) Open(db *machine.DB, g cluster.GroupID) (cluster.Machine, error) {
	if g == cluster.Directory {
		if err := s.dir.Open(db); err != nil {
			return nil, err
		}
		return s.dir, nil
	}
	m, err := state.Open(db, g)
	if err != nil {
		return nil, err
	}
	s.Add(m)
	return m, nil
}

// Directory returns the machine of the directory group. It may be kept at any time, but not be
// read before it is open.
func (s *Set) Directory() *directory.Machine { return s.dir }

// Mail returns the machine of a mail group, if it is open.
func (s *Set) Mail(g cluster.GroupID) (*state.Mail, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	m, ok := s.mail[g]
	return m, ok
}

// Referenced implements body.Liveness.
func (s *Set) Referenced(g cluster.GroupID, id cluster.BodyID) (bool, error) {
	m, ok := s.Mail(g)
	if !ok {
		return false, cluster.ErrStopped
	}
	return m.BodyReferenced(id)
}

// FindBody is state.Mail.Body for any group on this node.
func (s *Set) FindBody(g cluster.GroupID, id cluster.BodyID) (b state.Body, found bool, err error) {
	m, ok := s.Mail(g)
	if !ok {
		return b, false, cluster.ErrStopped
	}
	return m.Body(id)
}

// Applied implements body.Liveness.
func (s *Set) Applied(g cluster.GroupID) uint64 {
	if g == cluster.Directory {
		index, _ := s.Directory().Applied()
		return index
	}
	m, ok := s.Mail(g)
	if !ok {
		return 0
	}
	index, _ := m.Applied()
	return index
}

// DurableApplied implements body.Liveness.
func (s *Set) DurableApplied(g cluster.GroupID) uint64 {
	if g == cluster.Directory {
		return s.Directory().Durable()
	}
	m, ok := s.Mail(g)
	if !ok {
		return 0
	}
	return m.Durable()
}

// Live iterates over the bodies a group refers to.
func (s *Set) Live(g cluster.GroupID) body.Live {
	if g == cluster.Directory {
		return func(cluster.BodyID) iter.Seq2[cluster.BodyRef, error] {
			return func(func(cluster.BodyRef, error) bool) {} // it has none
		}
	}
	return func(after cluster.BodyID) iter.Seq2[cluster.BodyRef, error] {
		m, ok := s.Mail(g)
		if !ok {
			return func(yield func(cluster.BodyRef, error) bool) { yield(cluster.BodyRef{}, cluster.ErrStopped) }
		}
		return m.BodiesAfter(after)
	}
}

// ListForming returns the mail groups that are being added and hold no mail yet.
func (s *Set) ListForming() ([]cluster.GroupID, error) {
	r := s.dir.Read()
	forming, err := r.FormingGroups()
	return slices.Collect(maps.Keys(forming)), errors.Join(err, r.Close())
}

// CheckArrived returns cluster.ErrUnavailable while some group's state is still to be
// fetched, because that group would appear to have no accounts.
func (s *Set) CheckArrived() error {
	s.mu.RLock()
	groups := slices.AppendSeq([]cluster.GroupID{cluster.Directory}, maps.Keys(s.mail))
	s.mu.RUnlock()
	forming, err := s.ListForming()
	if err != nil {
		return err
	}
	for _, g := range groups {
		if s.Applied(g) == 0 && !slices.Contains(forming, g) {
			return fmt.Errorf("%w: the state of group %s has not arrived at this node yet", cluster.ErrUnavailable, g)
		}
	}
	return nil
}

// ListMail returns the machines of the open mail groups.
func (s *Set) ListMail() map[cluster.GroupID]*state.Mail {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return maps.Clone(s.mail)
}

// ListMailGroups returns the open mail groups in ascending order.
func (s *Set) ListMailGroups() []cluster.GroupID { return slices.Sorted(maps.Keys(s.ListMail())) }

// ListReady returns the mail groups that take accounts.
func (s *Set) ListReady() ([]cluster.GroupID, error) {
	r := s.Directory().Read()
	groups, err := r.Groups()
	return groups, errors.Join(err, r.Close())
}

// CountMessages returns the number of messages in a mail group. It reads one row per account.
func (s *Set) CountMessages(g cluster.GroupID) (messages uint64, err error) {
	m, ok := s.Mail(g)
	if !ok {
		return 0, nil
	}
	r := m.Read()
	err = r.Accounts(func(row *state.AccountRow) error {
		messages += row.UsedMessages
		return nil
	})
	return messages, errors.Join(err, r.Close())
}
