package server

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

// states holds the state machines of the groups on this node. It implements
// body.Liveness.
type states struct {
	mu   sync.RWMutex
	dir  *directory.Machine
	mail map[cluster.GroupID]*state.Mail
}

var _ body.Liveness = (*states)(nil)

// hooks receive the effects of applied entries.
type hooks struct {
	events    func([]mailstore.Event)
	dead      func(g cluster.GroupID, index uint64, ids []cluster.BodyID)
	queue     func(cluster.GroupID, []mailstore.Schedule)
	directory func()
}

// open opens the machine of a group.
func (s *states) open(db *machine.DB, g cluster.GroupID, h hooks) (cluster.Machine, error) {
	if g == cluster.Directory {
		d, err := directory.Open(db)
		if err != nil {
			return nil, err
		}
		d.OnChange = func(uint64) { h.directory() }
		s.mu.Lock()
		s.dir = d
		s.mu.Unlock()
		return d, nil
	}
	m, err := state.Open(db, g)
	if err != nil {
		return nil, err
	}
	m.OnEvents, m.OnQueue = h.events, h.queue
	m.OnDead = func(g cluster.GroupID, ids []mailstore.BodyID) {
		index, _ := m.Applied()
		h.dead(g, index, ids)
	}
	s.mu.Lock()
	s.mail[g] = m
	s.mu.Unlock()
	return m, nil
}

func (s *states) directory() *directory.Machine {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.dir
}

func (s *states) get(g cluster.GroupID) (*state.Mail, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	m, ok := s.mail[g]
	return m, ok
}

// Referenced implements body.Liveness.
func (s *states) Referenced(g cluster.GroupID, id cluster.BodyID) (bool, error) {
	m, ok := s.get(g)
	if !ok {
		return false, cluster.ErrStopped
	}
	return m.BodyReferenced(id)
}

// Applied implements body.Liveness.
func (s *states) Applied(g cluster.GroupID) uint64 {
	if g == cluster.Directory {
		index, _ := s.directory().Applied()
		return index
	}
	m, ok := s.get(g)
	if !ok {
		return 0
	}
	index, _ := m.Applied()
	return index
}

// DurableApplied implements body.Liveness.
func (s *states) DurableApplied(g cluster.GroupID) uint64 {
	if g == cluster.Directory {
		return s.directory().Durable()
	}
	m, ok := s.get(g)
	if !ok {
		return 0
	}
	return m.Durable()
}

// live iterates over the bodies a group refers to.
func (s *states) live(g cluster.GroupID) body.Live {
	if g == cluster.Directory {
		return func(cluster.BodyID) iter.Seq2[cluster.BodyRef, error] {
			return func(func(cluster.BodyRef, error) bool) {} // it has none
		}
	}
	return func(after cluster.BodyID) iter.Seq2[cluster.BodyRef, error] {
		m, ok := s.get(g)
		if !ok {
			return func(yield func(cluster.BodyRef, error) bool) { yield(cluster.BodyRef{}, cluster.ErrStopped) }
		}
		return m.BodiesAfter(after)
	}
}

// arrived returns cluster.ErrUnavailable while some group's state is still to be
// fetched, because that group would appear to have no accounts.
func (s *states) arrived() error {
	s.mu.RLock()
	groups := slices.AppendSeq([]cluster.GroupID{cluster.Directory}, maps.Keys(s.mail))
	s.mu.RUnlock()
	for _, g := range groups {
		if s.Applied(g) == 0 {
			return fmt.Errorf("%w: the state of group %s has not arrived at this node yet", cluster.ErrUnavailable, g)
		}
	}
	return nil
}

// check runs the consistency check of every machine, and checks every body they refer to.
func (s *states) check(ctx context.Context, bodies *bodyCheck) (*adminpb.CheckResponse, error) {
	out := &adminpb.CheckResponse{}
	add := func(g cluster.GroupID, ps []machine.Problem) {
		for _, p := range ps {
			out.Problems = append(out.Problems, fmt.Sprintf("group %s: rule %d: %s", g, p.Rule, p.What))
		}
	}
	s.mu.RLock()
	dir := s.dir
	mail := make(map[cluster.GroupID]*state.Mail, len(s.mail))
	for g, m := range s.mail {
		mail[g] = m
	}
	s.mu.RUnlock()
	ps, err := dir.Check(ctx)
	if err != nil {
		return nil, err
	}
	add(cluster.Directory, ps)
	var accounts []directory.AccountRow
	rd := dir.Read()
	err = rd.Accounts(func(a *directory.AccountRow) error {
		accounts = append(accounts, *a)
		return nil
	})
	if err := errors.Join(err, rd.Close()); err != nil {
		return nil, err
	}
	for g, m := range mail {
		ps, err := m.Check(ctx)
		if err != nil {
			return nil, err
		}
		add(g, ps)
		for ref, err := range m.BodiesAfter(cluster.BodyID{}) {
			if err != nil {
				return nil, err
			}
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			out.Bodies++
			what, err := bodies.checkBody(ctx, g, ref.ID)
			if err != nil {
				return nil, err
			}
			if what != "" {
				out.Problems = append(out.Problems, fmt.Sprintf("group %s: body %s %s", g, ref.ID, what))
			}
		}
	}
	for _, a := range accounts {
		if st := lookup.Status(a.Status); st != lookup.Active && st != lookup.Suspended {
			continue
		}
		m, ok := mail[a.Group]
		if !ok {
			continue
		}
		r := m.Read()
		row, found, err := r.Account(a.ID)
		var boxes []state.MailboxRow
		if err == nil {
			boxes, err = r.Mailboxes(a.ID)
		}
		if err := errors.Join(err, r.Close()); err != nil {
			return nil, err
		}
		if !found {
			out.Problems = append(out.Problems, fmt.Sprintf("group %s: account %s is not in its mail group", a.Group, a.ID))
			continue
		}
		out.Accounts++
		out.Mailboxes += uint64(len(boxes))
		out.Messages += row.UsedMessages
	}
	return out, nil
}

// Check checks the stores of a stopped node. With read, it also reads every body.
func (d *Data) Check(ctx context.Context, read bool) (_ *adminpb.CheckResponse, err error) {
	cfg, ring := d.cfg, d.Ring
	o, err := openOffline(cfg, ring, d.Local.Identity().Groups)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, o.close()) }()
	out, err := o.states.check(ctx, &bodyCheck{bodies: o.bodies, live: &o.states, read: read})
	if err != nil {
		return nil, err
	}
	index, err := search.Open(cryptfs.New(vfs.Default, ring.Files()), searchDir(cfg), search.Options{Text: fulltext.Version})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, index.Close()) }()
	return out, o.states.checkIndex(ctx, index, ring, nil, read, out)
}
