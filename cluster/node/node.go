package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/diskfull"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/member"
)

// Config configures a Node. All fields but Space, Full and Wall are required.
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
// member.Host and gives the write and read APIs access to the groups.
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
}

var _ member.Host = (*Node)(nil)

// New returns a Node that hosts nothing yet. Call it before the peers serve.
func New(c Config) *Node {
	n := &Node{c: c, router: group.NewRouter(c.Peers), groups: map[cluster.GroupID]*replica{}, copied: map[cluster.GroupID]bool{}}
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

// EnsureGroup opens a group unless it runs already.
func (n *Node) EnsureGroup(g cluster.GroupID) error {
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
	r, err := n.openReplica(g)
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

// openReplica opens a group's replica. If the log is missing or damaged, the replica must not
// keep its id, because it may have voted (R25). It starts with an empty state under
// the next incarnation and waits to be added.
func (n *Node) openReplica(g cluster.GroupID) (*replica, error) {
	id := n.c.Local.Identity()
	inc := id.Incarnations[g]
	if inc > 0 {
		r, err := n.tryOpenReplica(g, inc, false, false)
		if err == nil && (id.Seed == nil || len(r.Configuration()) > 0) {
			return r, nil
		}
		if err == nil {
			// The first node crashed between creating the group's files and bootstrapping
			// it. No other node will add it.
			if err := errors.Join(r.Close(), r.machine.Close()); err != nil {
				return nil, err
			}
		} else if !group.Lost(err) {
			return nil, err
		}
		if id.Seed == nil && len(id.Peers) == 1 {
			return nil, fmt.Errorf("%w; no other node has this group, so its state was kept: run altmail cluster recover to continue from it", err)
		}
		if id.Seed == nil {
			n.c.Log.Error("the log of a group is lost or damaged; this node rejoins the group and copies its data from other nodes", "group", g, "err", err)
			if n.c.Alarm != nil {
				n.c.Alarm(group.Alarm{Kind: group.AlarmLogLost, Group: g})
			}
		}
		if err := os.RemoveAll(n.groupDir(g)); err != nil {
			return nil, err
		}
	}
	inc++
	record := func(i *member.Identity) {
		next := map[cluster.GroupID]uint32{}
		for k, v := range i.Incarnations {
			next[k] = v
		}
		next[g] = inc
		i.Incarnations = next
		if !slices.Contains(i.Groups, g) {
			i.Groups = append(i.Groups, g)
		}
	}
	if err := n.c.Space.Retry(func() error { return n.c.Local.Update(record) }); err != nil {
		return nil, err
	}
	return n.tryOpenReplica(g, inc, true, id.Seed != nil)
}

func (n *Node) groupDir(g cluster.GroupID) string { return GroupDir(n.c.Dir, g) }

// GroupDir is where a node keeps the log of a group.
func GroupDir(dataDir string, g cluster.GroupID) string {
	return filepath.Join(dataDir, "groups", g.String())
}

func (n *Node) tryOpenReplica(g cluster.GroupID, inc uint32, create, bootstrap bool) (*replica, error) {
	m, err := n.c.Machine(g, create)
	if err != nil {
		return nil, err
	}
	gr, err := group.Open(group.Options{
		Group: g, Node: n.c.Peers.Self(), Incarnation: inc, Dir: n.groupDir(g),
		Create: create, Bootstrap: bootstrap, Copied: n.isCopied(g), CaughtUp: func() { n.renewOrigin(g) },
		Machine: m, Gate: n.c.Gate, Stream: n.c.Layer(g), Router: n.router, Keys: n.c.Keys, Journal: n.c.Journal,
		Log: n.c.Log, Fatal: n.c.Fatal, Tuning: n.c.Tuning, Wall: n.c.Wall, Space: n.c.Space, Full: n.c.Full,
		Alarm: func(a group.Alarm) {
			if n.c.Alarm != nil {
				n.c.Alarm(a)
			}
		},
	})
	if err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return &replica{Group: gr, inc: inc, self: n.c.Peers.Self(), machine: m, local: n.c.Local, space: n.c.Space}, nil
}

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

// Mail lists the mail groups that run here, ascending.
func (n *Node) Mail() []cluster.GroupID {
	n.mu.RLock()
	defer n.mu.RUnlock()
	var out []cluster.GroupID
	for g := range n.groups {
		if g != cluster.Directory {
			out = append(out, g)
		}
	}
	slices.Sort(out)
	return out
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
