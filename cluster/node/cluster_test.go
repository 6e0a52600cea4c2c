package node

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/group/grouptest"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/testkit"
)

const (
	testRoundTrip = 20 * time.Millisecond
	testLevel     = 3
	mostMembers   = 9
)

var testGroups = []cluster.GroupID{cluster.Directory, 1, 2}

// testCluster runs real groups and their membership on a simulated network and clock.
type testCluster struct {
	t       *testing.T
	net     *grouptest.Net
	members []*testMember
	sites   []string // of the first members

	mu sync.Mutex
	// onStep, if set, is called with a leader that is about to log a change of the members.
	onStep func(leader *testMember)
}

// testMember is a node of a testCluster.
type testMember struct {
	c        *testCluster
	row      member.Node
	dir      string
	disk     *vfs.MemFS // of the journal
	local    *member.Local
	machines map[cluster.GroupID]*grouptest.Machine

	// These belong to its process.
	isRunning bool
	peers     *grouptest.Node
	journal   *journal.Journal
	node      *Node
	manager   *member.Manager
}

// newTestCluster returns a cluster with a number of voters. The first one leads all groups.
func newTestCluster(t *testing.T, voters int, sites ...string) *testCluster {
	c := &testCluster{t: t, net: grouptest.NewMemoryNet(), sites: sites}
	t.Cleanup(func() {
		c.cutPower(c.members...)
		<-time.After(time.Minute) // for the calls that are on their way
	})
	c.addMember()
	for range voters - 1 {
		c.repeatUntilDone("a join", c.addMember().join)
	}
	c.awaitVoters(voters)
	return c
}

// addMember starts a new node. Only the first one is listed by itself.
func (c *testCluster) addMember() *testMember {
	number := byte(len(c.members) + 1)
	local, _, err := member.LoadLocal(facts{})
	testkit.NoError(c.t, err)
	m := &testMember{
		c:        c,
		row:      member.Node{ID: cluster.NodeID{number}, Name: fmt.Sprint("node", number)},
		dir:      c.t.TempDir(),
		disk:     vfs.NewCrashableMem(),
		local:    local,
		machines: map[cluster.GroupID]*grouptest.Machine{},
	}
	if int(number) <= len(c.sites) {
		m.row.Site = c.sites[number-1]
	}
	for _, g := range testGroups {
		m.machines[g] = grouptest.NewMachine()
	}
	for _, other := range c.members {
		c.net.SetDistance(m.row.ID, other.row.ID, testRoundTrip)
	}
	testkit.NoError(c.t, local.Update(func(i *member.Identity) {
		*i = member.Identity{Node: m.row.ID, Name: m.row.Name, Groups: testGroups, Peers: []member.Node{m.row}}
		if number == 1 {
			i.Seed = &member.Seed{}
		}
	}))
	c.mu.Lock()
	c.members = append(c.members, m)
	c.mu.Unlock()
	m.start()
	return m
}

func (m *testMember) start() {
	c := m.c
	log := slog.New(slog.NewTextHandler(c.t.Output(), nil)).With("node", m.row.Name)
	fatal := func(err error) { c.t.Errorf("%s has stopped: %v", m.row.Name, err) }
	var err error
	m.journal, err = journal.Open(m.disk, "journal", journal.Options{SegmentSize: 64 << 10, Fatal: fatal})
	testkit.NoError(c.t, err)
	m.peers = c.net.Node(m.row.ID)
	m.node = New(Config{
		Dir: m.dir, Local: m.local, Peers: m.peers, Gate: grouptest.NewGate(), Keys: grouptest.Keys(1),
		Layer: func(g cluster.GroupID) raft.StreamLayer {
			s, err := m.peers.Stream(g)
			testkit.NoError(c.t, err)
			return s
		},
		Tuning:  group.Tuning{CheckEvery: -1},
		Machine: func(g cluster.GroupID, _ bool) (cluster.Machine, error) { return lasting{m.machines[g]}, nil },
		Started: func(cluster.Group) {},
		Fatal:   fatal,
		Drain:   func(context.Context) error { return nil },
		Cut:     func(cluster.NodeID) {},
		Log:     slog.New(slog.DiscardHandler),
		Journal: m.journal,
	})
	testkit.NoError(c.t, m.node.Start())
	testkit.NoError(c.t, m.journal.Settle())
	store := testStore{m: m, node: m.node}
	m.manager = member.New(member.Config{
		Self: m.row.ID, Site: m.row.Site, Level: testLevel, Local: m.local, Store: store, Levels: store,
		Host: observedHost{m.node, m}, Peers: m.peers, Log: log, Removed: func() {}, Cloned: func() {},
	})
	m.manager.Start()
	m.isRunning = true
}

// cutPower ends some nodes at the same moment. They lose what they have not synced.
func (c *testCluster) cutPower(members ...*testMember) {
	for _, m := range members {
		m.peers.Down()
	}
	for _, m := range members {
		if !m.isRunning {
			continue
		}
		m.isRunning = false
		m.manager.Close()
		for g, r := range m.node.groups {
			testkit.NoError(c.t, r.Abandon())
			if g != cluster.Directory { // the real directory syncs the rows of members
				m.machines[g].Crash()
			}
		}
		_, _, err := m.machines[cluster.Directory].Sync()
		testkit.NoError(c.t, err)
		m.disk = m.disk.CrashClone(vfs.CrashCloneCfg{})
		testkit.NoError(c.t, m.journal.Close())
	}
}

// findRunning returns the oldest node that runs.
func (c *testCluster) findRunning() *testMember {
	return c.members[slices.IndexFunc(c.members, func(m *testMember) bool { return m.isRunning })]
}

func (c *testCluster) isListed(m *testMember) bool {
	_, err := c.findRunning().manager.Lookup(m.row.Name)
	return err == nil
}

func (m *testMember) join(ctx context.Context) error {
	return m.c.findRunning().manager.Store.PutNode(ctx, m.row, true)
}

func (c *testCluster) evictNode(m *testMember) {
	c.t.Helper()
	c.repeatUntilDone("the eviction", func(ctx context.Context) error {
		_, _, err := c.findRunning().manager.Evict(ctx, m.row.Name, false, nil)
		return err
	})
}

// repeatUntilDone calls f until it succeeds, for two simulated minutes.
func (c *testCluster) repeatUntilDone(what string, f func(context.Context) error) {
	c.t.Helper()
	var err error
	isDone := testkit.Poll(2*time.Minute, 100*time.Millisecond, func() bool {
		ctx, cancel := context.WithTimeout(c.t.Context(), 30*time.Second)
		defer cancel()
		err = f(ctx)
		return err == nil
	})
	if !isDone {
		c.t.Fatalf("%s has failed: %v", what, err)
	}
}

// awaitCommits waits until every group has committed another entry.
func (c *testCluster) awaitCommits() {
	c.t.Helper()
	for _, g := range testGroups {
		c.repeatUntilDone("a commit in group "+g.String(), func(ctx context.Context) error {
			return putValue(ctx, c.findRunning().node, g, "key", "value")
		})
	}
}

// awaitVoters waits until every group has a number of voters, which all run.
func (c *testCluster) awaitVoters(want int) {
	c.t.Helper()
	c.repeatUntilDone("the choice of voters", func(context.Context) error {
		for g, r := range c.findRunning().node.groups {
			voters := slices.DeleteFunc(r.Configuration(), func(m group.Member) bool { return !m.Voter })
			isDown := func(m group.Member) bool { return !c.members[m.Node[0]-1].isRunning }
			if len(voters) != want || slices.ContainsFunc(voters, isDown) {
				return fmt.Errorf("group %s has the voters %v", g, voters)
			}
		}
		return nil
	})
	c.awaitCommits()
}

// isolateAtStep arranges that the leader that takes a future step reaches only some members from then
// on. The channel gets that leader.
func (c *testCluster) isolateAtStep(step int, audience []int) <-chan *testMember {
	doomed := make(chan *testMember, 1)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onStep = func(leader *testMember) {
		step--
		if step != 0 {
			return
		}
		for i, m := range c.members {
			if !slices.Contains(audience, i) {
				c.net.Cut(leader.row.ID, m.row.ID)
			}
		}
		doomed <- leader
	}
	return doomed
}

func (c *testCluster) noteStep(g cluster.Group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if leader, ok := g.Leader(); ok && c.onStep != nil {
		c.onStep(c.members[leader[0]-1])
	}
}

// observedHost reports the changes of its replicas' configurations as steps.
type observedHost struct {
	*Node
	m *testMember
}

func (h observedHost) Replicas() (out []member.Replica) {
	for _, r := range h.Node.Replicas() {
		out = append(out, observedReplica{r, h.m.c})
	}
	return out
}

type observedReplica struct {
	member.Replica
	c *testCluster
}

func (r observedReplica) AddNonvoter(ctx context.Context, id string) error {
	r.c.noteStep(r)
	return r.Replica.AddNonvoter(ctx, id)
}

func (r observedReplica) Promote(ctx context.Context, id string) error {
	r.c.noteStep(r)
	return r.Replica.Promote(ctx, id)
}

func (r observedReplica) Remove(ctx context.Context, id string) error {
	r.c.noteStep(r)
	return r.Replica.Remove(ctx, id)
}

func putValue(ctx context.Context, n *Node, id cluster.GroupID, key, value string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	p := cluster.Proposal{Command: fmt.Appendf(nil, "set %s %s", key, value)}
	rand.Read(p.Op[:])
	_, err := n.groups[id].Propose(ctx, p)
	return err
}

// testStore keeps the list of members in the directory's group. It has no tokens.
type testStore struct {
	member.Store
	m    *testMember
	node *Node
}

const removedRow = "removed"

func (s testStore) Sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return s.node.groups[cluster.Directory].ReadIndex(ctx)
}

func (s testStore) Nodes() (nodes []member.Node, err error) {
	for i := range byte(mostMembers) {
		row := s.m.machines[cluster.Directory].Get(cluster.NodeID{i + 1}.String())
		if row != "" && row != removedRow {
			var n member.Node
			err = errors.Join(err, json.Unmarshal([]byte(row), &n))
			nodes = append(nodes, n)
		}
	}
	return nodes, err
}

func (s testStore) PutNode(ctx context.Context, n member.Node, _ bool) error {
	row, err := json.Marshal(n)
	if err != nil {
		return err
	}
	return s.putRow(ctx, n.ID, string(row))
}

func (s testStore) RemoveNode(ctx context.Context, id cluster.NodeID, _ bool) error {
	return s.putRow(ctx, id, removedRow)
}

func (s testStore) putRow(ctx context.Context, id cluster.NodeID, row string) error {
	s.m.c.noteStep(s.node.groups[cluster.Directory])
	return putValue(ctx, s.node, cluster.Directory, id.String(), row)
}

func (testStore) Groups() ([]cluster.GroupID, error)                           { return slices.Clone(testGroups[1:]), nil }
func (testStore) FormingGroups() (map[cluster.GroupID][]cluster.NodeID, error) { return nil, nil }
func (testStore) PutCA(context.Context, []byte) error                          { return nil }
func (testStore) Level(cluster.GroupID) uint32                                 { return testLevel }
func (testStore) Raise(context.Context, cluster.GroupID, uint32) error         { return nil }
