package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/fitness"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/host/diskfull"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/member"
)

// Config configures a Node. All fields but Space, Full, Forming, Admit and Wall are required.
type Config struct {
	Dir    string // of the groups' logs; the node's data directory
	Local  *member.Local
	Peers  cluster.Peers
	Layer  func(cluster.GroupID) raft.StreamLayer
	Gate   cluster.Gate
	Keys   logstore.Keys
	Tuning group.Tuning
	// Journal, from OpenJournal, takes the entries of all groups. It is closed after
	// the Node.
	Journal *journal.Journal
	// Space and Full are those of group.Options.
	Space *diskfull.Waiter
	Full  func() bool
	// Machine opens the replicated state of a group; with reset, whatever is
	// there is discarded first, because the group begins anew on this node.
	Machine func(g cluster.GroupID, reset bool) (cluster.Machine, error)
	// Forming, if set, returns the groups that are being added and hold no mail yet.
	Forming func() []cluster.GroupID
	// Admit, if set, is asked before a command is proposed. Its error is that of the proposal.
	Admit func(command []byte) error
	// Started is called for each started group, before it serves.
	Started func(g cluster.Group)
	Fatal   func(error)
	// Alarm, if set, receives events for the operator. It must not block.
	Alarm func(group.Alarm)
	Drain func(ctx context.Context) error
	Cut   func(id cluster.NodeID)
	Log   *slog.Logger
	// Wall is the clock that entries are stamped by; nil for time.Now.
	Wall func() time.Time
}

// Node is the set of groups on this node. It is safe for concurrent use. It implements
// member.Host and cluster.Groups.
type Node struct {
	c      Config
	router *group.Router

	mu     sync.RWMutex
	groups map[cluster.GroupID]*replica
	closed bool
	// opening serializes EnsureGroup, which is slow.
	opening sync.Mutex

	origin sync.Mutex               // guards copied and the origin file
	copied map[cluster.GroupID]bool // groups of a copied directory that have not caught up
	// wasCopy is set if the directory was a copy at the start.
	wasCopy bool
}

var _ member.Host = (*Node)(nil)

// New returns a Node that hosts nothing yet. Call it before the peers serve.
func New(c Config) *Node {
	n := &Node{
		c:      c,
		router: group.NewRouter(c.Peers),
		groups: map[cluster.GroupID]*replica{},
		copied: map[cluster.GroupID]bool{},
	}
	n.checkOrigin()
	return n
}

// Start opens the groups that the identity names.
func (n *Node) Start() error {
	for _, g := range n.c.Local.Identity().Groups {
		if err := n.EnsureGroup(g); err != nil {
			return err
		}
	}
	return nil
}

// EnsureGroup opens a group unless it runs already. voters is the first configuration of a
// forming group: if this node is one of them and has never run the group, it bootstraps it.
func (n *Node) EnsureGroup(g cluster.GroupID, voters ...cluster.NodeID) error {
	n.opening.Lock()
	defer n.opening.Unlock()
	n.mu.RLock()
	_, have := n.groups[g]
	closed := n.closed
	n.mu.RUnlock()
	if have {
		return nil
	}
	if closed {
		return cluster.ErrStopped
	}
	r, err := n.openReplica(g, voters)
	if err != nil {
		return err
	}
	n.mu.Lock()
	n.groups[g] = r
	n.mu.Unlock()
	n.c.Started(r)
	return nil
}

// SetRetention calls group.Group.SetRetention for all groups, also those that open later.
func (n *Node) SetRetention(t group.Tuning) {
	n.opening.Lock()
	defer n.opening.Unlock()
	n.c.Tuning = t
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, r := range n.groups {
		r.SetRetention(t)
	}
}

// reopenReplica opens a replica that the node has had before. It returns nil and no error if
// the replica must begin again with an empty log.
func (n *Node) reopenReplica(g cluster.GroupID, id member.Identity) (*replica, error) {
	isFounding := id.Seed != nil
	r, err := n.tryOpenReplica(g, id.Incarnations[g], nil)
	if group.Lost(err) {
		if isFounding {
			return nil, nil
		}
		if len(id.Peers) == 1 {
			return nil, fmt.Errorf("%w; no other node has this group, so its state was kept: run altmail cluster recover to continue from it", err)
		}
		n.c.Log.Error("the log of a group is lost or damaged; this node rejoins the group and copies what it lacks from other nodes", "group", g, "err", err)
		if n.c.Alarm != nil {
			n.c.Alarm(group.Alarm{Kind: group.AlarmLogLost, Group: g})
		}
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if isFounding && len(r.Configuration()) == 0 {
		// The first node crashed between creating the group's files and bootstrapping
		// it. No other node will add it.
		return nil, errors.Join(r.Close(), r.machine.Close())
	}
	return r, nil
}

// openReplica opens a group's replica. If the log is missing or damaged, the replica must not
// keep its id, because it may have voted (R25). It starts under the next incarnation and waits
// to be added. It keeps its state, which may be the last copy.
func (n *Node) openReplica(g cluster.GroupID, voters []cluster.NodeID) (*replica, error) {
	id := n.c.Local.Identity()
	inc := id.Incarnations[g]
	if inc > 0 {
		r, err := n.reopenReplica(g, id)
		if err != nil {
			return nil, err
		}
		if r != nil {
			return r, nil
		}
		if err := os.RemoveAll(n.groupDir(g)); err != nil {
			return nil, err
		}
	}

	inc++
	isNew := inc == 1
	if isNew && n.wasCopy && (voters == nil || n.isCopied(cluster.Directory)) {
		// The group may have been added after the copy was made, and count on this replica.
		n.markCopied(g)
	}
	if isNew && slices.Contains(voters, id.Node) {
		// The log comes before its record. In the other order, a crash would look like a lost
		// log, and a power failure of all nodes would leave the group without voters.
		return n.tryOpenReplica(g, inc, func(o *group.Options) error {
			if err := os.RemoveAll(o.Dir); err != nil {
				return err
			}
			if err := group.Bootstrap(*o, voters); err != nil {
				return err
			}
			return n.saveIncarnation(g, inc)
		})
	}
	if err := n.saveIncarnation(g, inc); err != nil {
		return nil, err
	}
	return n.tryOpenReplica(g, inc, func(o *group.Options) error {
		if index, _ := o.Machine.Applied(); index > 0 {
			return group.Rejoin(*o)
		}
		o.Create, o.Bootstrap = true, id.Seed != nil
		return nil
	})
}

// saveIncarnation records durably that this node hosts a group under an incarnation.
func (n *Node) saveIncarnation(g cluster.GroupID, inc uint32) error {
	record := func(id *member.Identity) {
		// Copies of the identity share the old map.
		incarnations := map[cluster.GroupID]uint32{}
		maps.Copy(incarnations, id.Incarnations)
		incarnations[g] = inc
		id.Incarnations = incarnations
		if !slices.Contains(id.Groups, g) {
			id.Groups = append(id.Groups, g)
		}
	}
	return n.c.Space.Retry(func() error { return n.c.Local.Update(record) })
}

func (n *Node) groupDir(g cluster.GroupID) string { return GroupDir(n.c.Dir, g) }

// GroupDir is where a node keeps the log of a group.
func GroupDir(dataDir string, g cluster.GroupID) string {
	return filepath.Join(dataDir, "groups", g.String())
}

// tryOpenReplica opens a replica. It calls create first, if that is set. A state that is then
// there under a first incarnation, or in a cluster that is being founded, is left from a failed attempt.
func (n *Node) tryOpenReplica(g cluster.GroupID, inc uint32, create func(*group.Options) error) (*replica, error) {
	reset := create != nil && (inc == 1 || n.c.Local.Identity().Seed != nil)
	m, err := n.c.Machine(g, reset)
	if err != nil {
		return nil, err
	}
	o := group.Options{
		Group:       g,
		Node:        n.c.Peers.Self(),
		Incarnation: inc,
		Dir:         n.groupDir(g),
		Copied:      n.isCopied(g),
		CaughtUp:    func() { n.noteCaughtUp(g) },
		Machine:     m,
		Gate:        n.c.Gate,
		Stream:      n.c.Layer(g),
		Router:      n.router,
		Keys:        n.c.Keys,
		Journal:     n.c.Journal,
		Log:         n.c.Log,
		Fatal:       n.c.Fatal,
		Tuning:      n.c.Tuning,
		Wall:        n.c.Wall,
		Space:       n.c.Space,
		Full:        n.c.Full,
		Alarm: func(a group.Alarm) {
			if n.c.Alarm != nil {
				n.c.Alarm(a)
			}
		},
	}
	if create != nil {
		if err := create(&o); err != nil {
			return nil, errors.Join(err, m.Close())
		}
	}
	gr, err := group.Open(o)
	if err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return &replica{
		Group:   gr,
		inc:     inc,
		self:    n.c.Peers.Self(),
		machine: m,
		local:   n.c.Local,
		space:   n.c.Space,
		admit:   n.c.Admit,
	}, nil
}

// Verdict returns which nodes are too slow to lead, by the latest measurements.
func (n *Node) Verdict() *fitness.Verdict { return n.router.Verdict() }

// Group returns a group that runs here.
func (n *Node) Group(g cluster.GroupID) (cluster.Group, bool) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	r, ok := n.groups[g]
	return r, ok
}

// Entries is group.Group.Entries for a group that runs here.
func (n *Node) Entries(ctx context.Context, g cluster.GroupID, from, to uint64, fn func(*cluster.Entry) error) error {
	n.mu.RLock()
	r, ok := n.groups[g]
	n.mu.RUnlock()
	if !ok {
		return cluster.ErrNotHere
	}
	return r.Entries(ctx, from, to, fn)
}

// Mail lists the mail groups that run here and are not forming, ascending.
func (n *Node) Mail() []cluster.GroupID {
	var out []cluster.GroupID
	for _, r := range n.ReadyReplicas() {
		if r.ID() != cluster.Directory {
			out = append(out, r.ID())
		}
	}
	return out
}

// ReadyReplicas is Replicas without the groups that are forming.
func (n *Node) ReadyReplicas() []member.Replica {
	all := n.Replicas()
	if len(all) == 0 || n.c.Forming == nil {
		return all
	}
	forming := n.c.Forming()
	return slices.DeleteFunc(all, func(r member.Replica) bool { return slices.Contains(forming, r.ID()) })
}

// Members lists the nodes in a group's configuration.
func (n *Node) Members(g cluster.GroupID) []cluster.NodeID {
	n.mu.RLock()
	r, ok := n.groups[g]
	n.mu.RUnlock()
	if !ok {
		return nil
	}
	var out []cluster.NodeID
	for _, m := range r.Configuration() {
		out = append(out, m.Node)
	}
	return out
}

// Others is Members without this node.
func (n *Node) Others(g cluster.GroupID) []cluster.NodeID {
	return slices.DeleteFunc(n.Members(g), func(id cluster.NodeID) bool { return id == n.c.Peers.Self() })
}

// Voters returns the voters of a group, or none if it does not run here.
func (n *Node) Voters(g cluster.GroupID) cluster.Voters {
	n.mu.RLock()
	r, ok := n.groups[g]
	n.mu.RUnlock()
	if !ok {
		return cluster.Voters{}
	}
	return r.Voters()
}

// ClusterTime implements cluster.Groups.
func (n *Node) ClusterTime() time.Time {
	if r, ok := n.Replica(cluster.Directory); ok {
		return r.Now()
	}
	if n.c.Wall == nil {
		return time.Now()
	}
	return n.c.Wall()
}

// Replica returns a group as membership sees it.
func (n *Node) Replica(g cluster.GroupID) (member.Replica, bool) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	r, ok := n.groups[g]
	if !ok {
		return nil, false
	}
	return r, true
}

// Replicas returns every group that runs here, ascending.
func (n *Node) Replicas() []member.Replica {
	n.mu.RLock()
	defer n.mu.RUnlock()
	var out []member.Replica
	for _, r := range n.groups {
		out = append(out, r)
	}
	slices.SortFunc(out, func(a, b member.Replica) int { return int(a.ID()) - int(b.ID()) })
	return out
}

// MeasureLogCaches returns the size of all groups' caches of their newest log entries.
func (n *Node) MeasureLogCaches() ram.Cache {
	n.mu.RLock()
	groups := slices.Collect(maps.Values(n.groups))
	n.mu.RUnlock()
	var all ram.Cache
	for _, g := range groups {
		one := g.MeasureLogCache()
		all.Used += one.Used
		all.Limit += one.Limit
	}
	return all
}

// Drain refuses new clients and says goodbye to those connected.
func (n *Node) Drain(ctx context.Context) error { return n.c.Drain(ctx) }

// Disconnect cuts the connections with a node that is no member any more.
func (n *Node) Disconnect(id cluster.NodeID) { n.c.Cut(id) }

// HandOver transfers the leadership of every group led here, so that the other nodes
// need not wait for a timeout. It tries each group once, in parallel.
func (n *Node) HandOver(ctx context.Context) {
	var wg sync.WaitGroup
	for _, r := range n.Replicas() {
		if !r.IsLeader() {
			continue
		}
		if s, err := r.Servers(); err != nil || len(s) < 2 {
			continue
		}
		wg.Go(func() {
			if err := r.Transfer(ctx, cluster.NodeID{}); err != nil {
				n.c.Log.Info("could not transfer leadership", "group", r.ID(), "err", err)
			}
		})
	}
	wg.Wait()
}

// Close stops all groups and closes their states.
func (n *Node) Close() error {
	n.opening.Lock()
	defer n.opening.Unlock()
	n.mu.Lock()
	n.closed = true
	groups := n.groups
	n.groups = map[cluster.GroupID]*replica{}
	n.mu.Unlock()
	errs := make([]error, 0, len(groups))
	var wg sync.WaitGroup
	var mu sync.Mutex
	for _, r := range groups {
		wg.Go(func() {
			err := errors.Join(r.Close(), r.machine.Close())
			mu.Lock()
			errs = append(errs, err)
			mu.Unlock()
		})
	}
	wg.Wait()
	if len(groups) > 0 {
		n.renewOrigin()
	}
	return errors.Join(errs...)
}

// LogFile returns the path of a group's log.
func LogFile(dataDir string, g cluster.GroupID) string {
	return filepath.Join(GroupDir(dataDir, g), logstore.FileName)
}
