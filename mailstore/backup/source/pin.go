package source

// This file takes the views of a session. Each replica of a node lags by itself, so views that are
// taken together are not of one moment. Only a read index orders a view after another.

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/machine"
)

// maxRepins bounds how often a session pins the mail groups again.
const maxRepins = 20

var errHandoffs = fmt.Errorf("%w: delayed mail is passing between the mail groups; pull again", cluster.ErrUnavailable)

// handoffKey names a handoff in the group that keeps it.
type handoffKey struct {
	group cluster.GroupID
	id    [16]byte
}

// pinMailGroups takes views that hold all mail that was acknowledged before the call.
//
// A handoff carries a message to another group (H1). If one ends between the read indexes and the
// views, its message may be in neither group. So the groups are pinned until a round has ended none
// of the first round's handoffs. The read indexes of that round cover each delivery whose handoff
// is missing from its views.
func (s *Server) pinMailGroups(ctx context.Context, x *session) error {
	waiting, err := s.replaceMailViews(ctx, x)
	if err != nil {
		return err
	}
	for range maxRepins {
		open, err := s.replaceMailViews(ctx, x)
		if err != nil {
			return err
		}
		before := len(waiting)
		maps.DeleteFunc(waiting, func(key handoffKey, _ bool) bool { return !open[key] })
		if len(waiting) == before {
			return nil
		}
	}
	return errHandoffs
}

// replaceMailViews gives a session new views of the mail groups, after a read index of each. It
// returns the handoffs that are open in them.
func (s *Server) replaceMailViews(ctx context.Context, x *session) (map[handoffKey]bool, error) {
	err := x.release()
	x.groups = nil
	if err != nil {
		return nil, err
	}
	groups := s.c.Groups.Mail()
	for _, id := range groups {
		err := s.syncGroup(ctx, id)
		if err != nil {
			return nil, err
		}
	}
	open := map[handoffKey]bool{}
	for _, id := range groups {
		p, err := s.pinGroup(id)
		if err != nil {
			return nil, err
		}
		x.groups = append(x.groups, p)
		handoffs, err := state.ListHandoffsIn(p.view)
		if err != nil {
			return nil, fmt.Errorf("list the handoffs of group %s: %w", id, err)
		}
		for _, handoff := range handoffs {
			open[handoffKey{id, handoff}] = true
		}
	}
	return open, nil
}

// pinDirectory takes the last view of a session. An account gets a key before anything is sealed
// under it, and keeps its former keys, so this directory opens all that the mail groups hold. It may
// include the opening or erasure of an account that its mail group lacks. A restore resolves that.
func (s *Server) pinDirectory(ctx context.Context, x *session) error {
	err := s.syncGroup(ctx, cluster.Directory)
	if err != nil {
		return err
	}
	// A root key may come or go meanwhile, so the ring is read before and after.
	x.roots = s.c.Ring.Roots()
	p, err := s.pinGroup(cluster.Directory)
	if err != nil {
		return err
	}
	x.groups = slices.Insert(x.groups, 0, p)
	x.current = s.c.Ring.CurrentRoot()
	maps.Copy(x.roots, s.c.Ring.Roots())
	return s.checkAllPinned(x.groups)
}

// checkAllPinned fails if the directory lists another group that may have accounts. That group
// was added a moment ago, or has not started here; the puller tries again.
func (s *Server) checkAllPinned(groups []*pinned) error {
	r := s.c.Directory.Read()
	ready, err := r.Groups()
	if err := errors.Join(err, r.Close()); err != nil {
		return err
	}
	for _, id := range ready {
		if !slices.ContainsFunc(groups, func(p *pinned) bool { return p.id == id }) {
			return notHere(id)
		}
	}
	return nil
}

func (s *Server) pinGroup(id cluster.GroupID) (*pinned, error) {
	m, ok := s.c.Machine(id)
	if !ok {
		return nil, notHere(id)
	}
	v, err := m.View()
	if err != nil {
		return nil, err
	}
	rv, ok := v.(machine.RowView)
	if !ok {
		return nil, errors.Join(fmt.Errorf("a view of type %T", v), v.Close())
	}
	return &pinned{id: id, view: rv, level: m.Level(), sum: sha256.New()}, nil
}

// syncGroup waits until this node has applied all of a group's acknowledged changes.
func (s *Server) syncGroup(ctx context.Context, id cluster.GroupID) error {
	g, ok := s.c.Groups.Group(id)
	if !ok {
		return notHere(id)
	}
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return g.ReadIndex(ctx)
}

func notHere(id cluster.GroupID) error {
	return fmt.Errorf("%w: group %s is not on this node", cluster.ErrUnavailable, id)
}
