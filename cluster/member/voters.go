package member

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode"

	"altmail.se/altmail/cluster"
)

// This file chooses the voters of a group. See "Voters and sites" in docs/design/replication.md.

const (
	// MaxVoters is how many members vote in a group at most. The others are standbys.
	MaxVoters = 5
	// minVoters is the fewest that survive a failure. Only the operator takes a group below that.
	minVoters = 3
	// takeoverAfter is how long a voter must be silent to lose its vote. A restart takes less.
	takeoverAfter = 15 * time.Second
)

// SiteLevel is the feature level from which sites count. An older leader would give every node a vote.
const SiteLevel = 3

// CheckSite returns an error unless a site's name is empty or valid. It admits no capitals, so that one
// place is not taken for two.
func CheckSite(site string) error {
	isForbidden := func(r rune) bool { return !unicode.IsLower(r) && !unicode.IsDigit(r) && r != '-' }
	if len(site) > 63 || strings.ContainsFunc(site, isForbidden) {
		return errors.New("a site's name has up to 63 lower-case letters, digits and hyphens, such as oslo")
	}
	return nil
}

// chooseVoters returns the nodes that should vote. Without sites, every voter stays, and others are added
// up to MaxVoters. With sites, the votes are spread over them, and a lost node gives up its vote.
func (c Census) chooseVoters() map[cluster.NodeID]bool {
	candidates := c.selectNodes(func(s CensusEntry) bool { return s.Stays && (s.Voter || s.isReady) })
	slices.SortStableFunc(candidates, func(a, b CensusEntry) int {
		return cmp.Or(putFirst(a.isPreferred, b.isPreferred), putFirst(a.Leads, b.Leads), putFirst(a.Voter, b.Voter))
	})
	count := MaxVoters
	if c.HasSites() {
		alive := candidates.selectNodes(func(s CensusEntry) bool { return !s.isLost }).spreadOverSites()
		candidates = slices.Concat(alive, candidates.selectNodes(func(s CensusEntry) bool { return s.isLost }))
		// Four nodes in two sites survive one failure either way. With a lost fifth voter, each change
		// still reaches both sites.
		keepsLost := len(alive) == MaxVoters-1 && len(alive.countBySite()) < minVoters
		hasFive := len(alive) >= MaxVoters || (keepsLost && len(candidates) >= MaxVoters)
		if !hasFive || candidates[:MaxVoters].isLopsided() {
			count = minVoters
		}
	}
	chosen := map[cluster.NodeID]bool{}
	for _, s := range candidates[:min(count, len(candidates))] {
		chosen[s.Node] = true
	}
	return chosen
}

// putFirst orders true before false.
func putFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// nameSite returns the site of a node. One that names none counts as a site of its own.
func (s CensusEntry) nameSite() string { return cmp.Or(s.Site, "/"+s.Node.String()) }

// spreadOverSites returns the first node of each site, then the second of each, and so on.
func (c Census) spreadOverSites() Census {
	seen := map[string]int{}
	turn := map[cluster.NodeID]int{}
	for _, s := range c {
		turn[s.Node] = seen[s.nameSite()]
		seen[s.nameSite()]++
	}
	return slices.SortedStableFunc(slices.Values(c), func(a, b CensusEntry) int { return turn[a.Node] - turn[b.Node] })
}

func (c Census) countBySite() map[string]int {
	sizes := map[string]int{}
	for _, s := range c {
		sizes[s.nameSite()]++
	}
	return sizes
}

// isLopsided reports whether one site has most of the nodes, although there are enough sites to lose one.
func (c Census) isLopsided() bool {
	sizes := c.countBySite()
	return len(sizes) >= minVoters && slices.Max(slices.Collect(maps.Values(sizes))) > len(c)/2
}

// takeCensus describes a group that runs here. A node's own word for its site is newer than the member
// store's.
func (m *Manager) takeCensus(r Replica, nodes []Node, reports map[cluster.NodeID]NodeReport) (Census, error) {
	servers, err := r.Servers()
	if err != nil {
		return nil, err
	}
	c := TakeCensus(r.ID(), servers, nodes, reports)
	if m.Levels.Level(cluster.Directory) >= SiteLevel {
		for i := range c {
			if c[i].Runs {
				c[i].Site = reports[c[i].Node].Site
			}
		}
	}
	// Mail groups follow the directory's choice, so that the same failures matter to all groups.
	dir, ok := m.Host.Replica(cluster.Directory)
	if !ok || !c.HasSites() {
		return c, nil
	}
	inDirectory, err := dir.Servers()
	if err != nil {
		return nil, err
	}
	for i := range c {
		c[i].isPreferred = hasReplica(listVoters(inDirectory), c[i].Node)
	}
	return c, nil
}

// recordSites writes the sites that the nodes report to the member store, where they outlast a node's
// failure. The leader of the directory does that.
func (m *Manager) recordSites(ctx context.Context, nodes []Node, reports map[cluster.NodeID]NodeReport) error {
	dir, ok := m.Host.Replica(cluster.Directory)
	if !ok || !dir.IsLeader() || m.Levels.Level(cluster.Directory) < SiteLevel {
		return nil
	}
	for _, n := range nodes {
		report, runs := reports[n.ID]
		if !runs || report.Site == n.Site {
			continue
		}
		if err := m.changeNode(ctx, n.ID, func(n *Node) { n.Site = report.Site }); err != nil {
			return err
		}
		m.Log.Info("recorded a node's site", "name", n.Name, "site", report.Site)
	}
	return nil
}

// changeNode changes the newest record of a member. It returns cluster.ErrNotMember if there is none.
func (m *Manager) changeNode(ctx context.Context, id cluster.NodeID, change func(*Node)) error {
	if err := m.Store.Sync(ctx); err != nil {
		return err
	}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return err
	}
	n, ok := findNode(nodes, id)
	if !ok {
		return cluster.ErrNotMember
	}
	before := n
	change(&n)
	if reflect.DeepEqual(n, before) {
		return nil
	}
	return m.Store.PutNode(ctx, n, false)
}
