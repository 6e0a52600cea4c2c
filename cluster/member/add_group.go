package member

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"altmail.se/altmail/cluster"
)

// MaxMailGroups is the most mail groups that a cluster can have.
const MaxMailGroups = 256

// AddGroup adds the mail group g and returns its number when it is ready for accounts: every
// member holds it, with all voters and at the directory's feature level. For g = 0, it
// finishes the group that is forming, or else adds the next one. A group that is ready already
// is no error. AddGroup calls report whenever it waits for something else.
//
// Only this call makes a group ready, so after an error the next call continues with the same
// group. It returns cluster.ErrRefused if g is not the next number, if there are MaxMailGroups,
// or while a clock is wrong.
func (m *Manager) AddGroup(
	ctx context.Context, g cluster.GroupID, report func(g cluster.GroupID, waitsFor string) error,
) (cluster.GroupID, error) {
	g, ready, err := m.beginGroup(ctx, g)
	if err != nil {
		return g, err
	}
	if ready {
		return g, nil
	}
	if err := m.awaitGroupReady(ctx, g, report); err != nil {
		return g, err
	}
	if err := m.Store.PutGroup(ctx, g); err != nil {
		return g, err
	}
	m.Log.Info("mail group added", "group", g)
	return g, nil
}

// awaitGroupReady waits until a forming group can take accounts. It calls report whenever the
// group waits for something else.
func (m *Manager) awaitGroupReady(
	ctx context.Context, g cluster.GroupID, report func(cluster.GroupID, string) error,
) error {
	last := "the nodes to start the group"
	if err := report(g, last); err != nil {
		return err
	}
	var err error // ends the polling
	waitErr := m.pollUntil(ctx, func() bool {
		var what string
		what, err = m.describeForming(ctx, g)
		if err != nil || what == "" {
			return true
		}
		if what != last && ctx.Err() == nil {
			last = what
			err = report(g, what)
		}
		return err != nil
	})
	return errors.Join(err, waitErr)
}

// beginGroup chooses the group of AddGroup, and lists it as forming unless it is listed.
func (m *Manager) beginGroup(ctx context.Context, g cluster.GroupID) (_ cluster.GroupID, ready bool, err error) {
	if err := m.Store.Sync(ctx); err != nil {
		return g, false, err
	}
	// In this order, a group that becomes ready meanwhile is in both lists.
	forming, err := m.Store.FormingGroups()
	if err != nil {
		return g, false, err
	}
	groups, err := m.Store.Groups()
	if err != nil {
		return g, false, err
	}
	dir, hosted := m.Host.Replica(cluster.Directory)
	if len(groups) == 0 || !hosted || m.Local.Identity().Seed != nil {
		return g, false, fmt.Errorf("%w: the cluster is still being created", cluster.ErrUnavailable)
	}
	next := slices.Max(groups) + 1
	if len(forming) > 0 {
		next = slices.Min(slices.Collect(maps.Keys(forming)))
	}
	if g == 0 {
		g = next
	}
	switch {
	case slices.Contains(groups, g):
		return g, true, nil
	case forming[g] != nil:
		return g, false, nil
	case g != next:
		return g, false, fmt.Errorf("%w: the next group is %s, not %s", cluster.ErrRefused, next, g)
	case g > MaxMailGroups:
		return g, false, fmt.Errorf("%w: a cluster has at most %d mail groups", cluster.ErrRefused, MaxMailGroups)
	}
	// The group's time starts at a node's clock and never goes back (H21).
	if problems := ClockProblems(m.Reports(ctx)); len(problems) > 0 {
		return g, false, fmt.Errorf("%w: %s", cluster.ErrRefused, problems[0].Text)
	}
	// The directory's voters have just shown that they have a majority.
	servers, err := dir.Servers()
	if err != nil {
		return g, false, err
	}
	var voters []cluster.NodeID
	for _, s := range servers {
		if s.Voter {
			voters = append(voters, s.Node)
		}
	}
	return g, false, m.Store.BeginGroup(ctx, g, voters)
}

// describeForming returns what a forming group waits for, or "" if it can take accounts.
func (m *Manager) describeForming(ctx context.Context, g cluster.GroupID) (string, error) {
	nodes, err := m.Store.Nodes()
	if err != nil {
		return "", err
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return n.Leaving })
	r, hosted := m.Host.Replica(g)
	if !hosted {
		return "the nodes to start the group", nil
	}
	// The level is read first, so that a node that has reached own.Applied has that level.
	level := m.Levels.Level(g)
	own := r.Report()
	servers, err := r.Servers()
	if err != nil {
		return "", err
	}
	reports := m.Reports(ctx)
	for _, n := range nodes {
		if _, answers := reports[n.ID]; !answers {
			return fmt.Sprintf("node %s to answer; start it, or if it is lost: altmail cluster evict %[1]s", n.Name), nil
		}
	}
	if _, led := r.Leader(); !led {
		return "the group to elect a leader", nil
	}
	for _, n := range nodes {
		gr, _ := reports[n.ID].FindGroup(g)
		at := slices.IndexFunc(servers, func(s Server) bool { return s.ID == gr.ServerID })
		if at < 0 || !hasCaughtUp(gr, own) || gr.Applied < own.Applied {
			return fmt.Sprintf("node %s to join the group", n.Name), nil
		}
	}
	census, err := m.takeCensus(r, nodes, reports)
	if err != nil {
		return "", err
	}
	chosen := census.chooseVoters()
	if slices.ContainsFunc(census, func(s CensusEntry) bool { return s.Voter != chosen[s.Node] }) || len(servers) > len(nodes) {
		return "the group to update its voters", nil
	}
	if want := m.Levels.Level(cluster.Directory); level < want {
		return fmt.Sprintf("the group to reach feature level %d", want), nil
	}
	return "", nil
}

// hostFormingGroups starts the groups that are being added.
func (m *Manager) hostFormingGroups(ctx context.Context) error {
	forming, err := m.Store.FormingGroups()
	if err != nil {
		return err
	}
	maps.DeleteFunc(forming, func(g cluster.GroupID, _ []cluster.NodeID) bool {
		_, hosted := m.Host.Replica(g)
		return hosted
	})
	if len(forming) == 0 {
		return nil
	}
	// A node that replays old entries must not take a group with mail for a new one.
	if err := m.Store.Sync(ctx); err != nil {
		return err
	}
	forming, err = m.Store.FormingGroups()
	if err != nil {
		return err
	}
	for g, voters := range forming {
		err = errors.Join(err, m.Host.EnsureGroup(g, voters...))
	}
	return err
}

// awaitFormingGroups waits until the members that answer run the groups that are being added,
// so that the risk of a removal can be judged for those too.
func (m *Manager) awaitFormingGroups(ctx context.Context) error {
	forming, err := m.Store.FormingGroups()
	if err != nil {
		return err
	}
	if len(forming) == 0 {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	allRun := func() bool {
		for id, report := range m.Reports(limited) {
			for g, voters := range forming {
				gr, _ := report.FindGroup(g)
				mustRun := id == m.Self || slices.Contains(voters, id)
				if mustRun && gr.Applied == 0 {
					return false
				}
			}
		}
		return true
	}
	// After the timeout, the caller's check names the group that lacks voters.
	if err := m.pollUntil(limited, allRun); err != nil {
		return ctx.Err()
	}
	return nil
}
