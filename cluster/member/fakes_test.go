package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/fitness"
	"altmail.se/altmail/cluster/testkit"
)

// world is a cluster without Raft, disks or network: one member store, groups that
// are a list of servers, and nodes that call each other directly.
type world struct {
	t  *testing.T
	mu sync.Mutex

	nodes   []Node
	groups  []cluster.GroupID
	forming map[cluster.GroupID][]cluster.NodeID
	levels  map[cluster.GroupID]uint32
	ca      []byte
	tokens  map[string]Token
	// fail is asked before each write to the member store.
	fail func(op string) error
	// delay, if set, returns the duration of a call. It runs with mu held.
	delay func(from, to cluster.NodeID) time.Duration

	conf map[cluster.GroupID]*conf
	on   map[cluster.NodeID]*fakeNode
	log  []string // changes of configurations, in order
	now  time.Time
	time time.Time // the member store's
}

// conf is the configuration of one group.
type conf struct {
	servers   []Server
	leader    cluster.NodeID
	term      uint64
	commit    uint64
	failing   error // of every change
	isPending bool  // servers is not committed
}

// fakeNode is one node: Peers, Host and what its replicas say.
type fakeNode struct {
	verdict fitness.Verdict

	w       *world
	id      cluster.NodeID
	m       *Manager
	local   *Local
	handler cluster.Handler
	down    bool
	behind  []Node // what its member store says instead, when not nil
	adrift  bool   // its member store cannot Sync
	inc     map[cluster.GroupID]uint32
	say     map[cluster.GroupID]*GroupReport // complete, alarm, applied
	removed int
	drained int
	cut     []cluster.NodeID
}

type facts map[string][]byte

func (f facts) Put(name string, v []byte) error { f[name] = v; return nil }
func (f facts) Get(name string) ([]byte, bool)  { b, ok := f[name]; return b, ok }

// nid is a node id that sorts by its number.
func nid(n byte) cluster.NodeID { return cluster.NodeID{n, 0xaa, 0xbb, 0xcc} }

func newWorld(t *testing.T, groups ...cluster.GroupID) *world {
	w := &world{
		t: t, groups: groups, levels: map[cluster.GroupID]uint32{}, tokens: map[string]Token{}, conf: map[cluster.GroupID]*conf{},
		on: map[cluster.NodeID]*fakeNode{}, now: time.Unix(1_800_000_000, 0),
	}
	for _, g := range append([]cluster.GroupID{cluster.Directory}, groups...) {
		w.conf[g] = &conf{term: 1, commit: 5000}
	}
	return w
}

// node starts node n, listed in the member store if listed.
func (w *world) node(n byte, listed bool) *fakeNode {
	w.t.Helper()
	f := &fakeNode{w: w, id: nid(n), inc: map[cluster.GroupID]uint32{}, say: map[cluster.GroupID]*GroupReport{}}
	for g := range w.conf {
		f.inc[g] = 1
		f.say[g] = &GroupReport{Complete: true, Applied: 5000}
	}
	l, _, err := LoadLocal(facts{})
	testkit.NoError(w.t, err)
	f.local = l
	row := Node{ID: f.id, Name: fmt.Sprintf("node%d", n), Address: fmt.Sprintf("192.0.2.%d:7000", n), PublicKey: []byte{n}, Level: 1}
	if listed {
		w.nodes = append(w.nodes, row)
	}
	testkit.NoError(w.t, l.Update(func(i *Identity) { i.Node, i.Name, i.Peers = f.id, row.Name, slices.Clone(w.nodes) }))
	f.m = New(Config{
		Self: f.id, Version: "v", Level: 1, Local: l, Store: fakeStore{f}, Levels: w, Host: f, Peers: f,
		Log: slog.New(slog.DiscardHandler), Removed: func() { f.removed++ },
	})
	f.m.now = func() time.Time { w.mu.Lock(); defer w.mu.Unlock(); return w.now }
	w.on[f.id] = f
	return f
}

// cluster starts n nodes that all vote in every group; the first one leads.
func (w *world) cluster(n int) []*fakeNode {
	var out []*fakeNode
	for i := range n {
		f := w.node(byte(i+1), true)
		out = append(out, f)
		for _, c := range w.conf {
			c.servers = append(c.servers, Server{ID: f.id.String() + ".1", Node: f.id, Voter: true})
			c.leader = out[0].id
		}
	}
	return out
}

func (w *world) advance(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.now = w.now.Add(d)
}

// took returns and forgets the changes made.
func (w *world) took() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.log
	w.log = nil
	return l
}

func (w *world) row(id cluster.NodeID, f func(*Node)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range w.nodes {
		if w.nodes[i].ID == id {
			f(&w.nodes[i])
		}
	}
}

func (w *world) drop(id cluster.NodeID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes = slices.DeleteFunc(slices.Clone(w.nodes), func(n Node) bool { return n.ID == id })
}

func (f *fakeNode) step() error { return f.m.runRound(f.w.t.Context()) }

// Peers.

func (f *fakeNode) Self() cluster.NodeID                       { return f.id }
func (f *fakeNode) Handle(_ cluster.Method, h cluster.Handler) { f.handler = h }

func (f *fakeNode) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, req ...[]byte) ([]byte, error) {
	f.w.mu.Lock()
	x, ok := f.w.on[to]
	dead := !ok || x.down
	var delay time.Duration
	if f.w.delay != nil {
		delay = f.w.delay(f.id, to)
	}
	f.w.mu.Unlock()
	if delay > 0 {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if dead {
		return nil, cluster.ErrUnavailable
	}
	// The handshake: each asks its own member store whether the other may talk.
	if err := x.m.Admit(f.id, f.key()); err != nil {
		return nil, fmt.Errorf("remote: %w", err)
	}
	if err := f.m.Admit(to, x.key()); err != nil {
		return nil, err
	}
	return x.handler(ctx, f.id, slices.Concat(req...))
}

func (f *fakeNode) key() []byte { return f.id[:1] }

// Host.

func (f *fakeNode) Replica(g cluster.GroupID) (Replica, bool) {
	if _, ok := f.inc[g]; !ok {
		return nil, false
	}
	return fakeReplica{f: f, g: g}, true
}

func (f *fakeNode) Replicas() []Replica {
	var out []Replica
	for g := range f.inc {
		out = append(out, fakeReplica{f: f, g: g})
	}
	slices.SortFunc(out, func(a, b Replica) int { return int(a.ID()) - int(b.ID()) })
	return out
}

func (f *fakeNode) ReadyReplicas() []Replica { return f.Replicas() }

func (f *fakeNode) EnsureGroup(g cluster.GroupID, _ ...cluster.NodeID) error {
	if _, ok := f.inc[g]; !ok {
		f.inc[g] = 1
		f.say[g] = &GroupReport{}
	}
	return nil
}

func (f *fakeNode) Drain(context.Context) error { f.drained++; return nil }
func (f *fakeNode) Verdict() *fitness.Verdict   { return &f.verdict }

func (f *fakeNode) Disconnect(id cluster.NodeID) { f.cut = append(f.cut, id) }

// fakeReplica is a node's view of a group.
type fakeReplica struct {
	cluster.Group
	f *fakeNode
	g cluster.GroupID
}

func (r fakeReplica) ID() cluster.GroupID { return r.g }
func (r fakeReplica) ServerID() string    { return fmt.Sprintf("%s.%d", r.f.id, r.f.inc[r.g]) }

func (r fakeReplica) Leader() (cluster.NodeID, bool) {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	c := r.f.w.conf[r.g]
	l := r.f.w.on[c.leader]
	// One that is not in the configuration hears of no leader.
	in := slices.ContainsFunc(c.servers, func(s Server) bool { return s.Node == r.f.id })
	return c.leader, in && l != nil && !l.down
}

func (r fakeReplica) IsLeader() bool {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	return r.f.w.conf[r.g].leader == r.f.id
}

func (r fakeReplica) Servers() ([]Server, error) {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	return slices.Clone(r.f.w.conf[r.g].servers), nil
}

func (r fakeReplica) change(what string, f func(*conf) error) error {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	c := r.f.w.conf[r.g]
	if c.leader != r.f.id {
		return cluster.ErrRefused
	}
	r.f.w.log = append(r.f.w.log, fmt.Sprintf("%s %s", r.g, what))
	if c.failing != nil {
		return c.failing
	}
	return f(c)
}

// short names a server as its number and incarnation.
func short(id string) string {
	n, err := cluster.ParseNodeID(id[:32])
	if err != nil {
		return id
	}
	return fmt.Sprintf("%d%s", n[0], id[32:])
}

func (r fakeReplica) AddNonvoter(_ context.Context, id string) error {
	return r.change("add "+short(id), func(c *conf) error {
		n, err := cluster.ParseNodeID(id[:32])
		c.servers = append(c.servers, Server{ID: id, Node: n})
		return err
	})
}

func (r fakeReplica) Promote(_ context.Context, id string) error {
	return r.change("promote "+short(id), func(c *conf) error {
		for i := range c.servers {
			if c.servers[i].ID == id {
				c.servers[i].Voter = true
			}
		}
		return nil
	})
}

func (r fakeReplica) Demote(_ context.Context, id string) error {
	return r.change("demote "+short(id), func(c *conf) error {
		c.servers[slices.IndexFunc(c.servers, func(s Server) bool { return s.ID == id })].Voter = false
		return nil
	})
}

func (r fakeReplica) IsConfigurationCommitted() bool {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	return !r.f.w.conf[r.g].isPending
}

func (r fakeReplica) Remove(_ context.Context, id string) error {
	return r.change("remove "+short(id), func(c *conf) error {
		c.servers = slices.DeleteFunc(c.servers, func(s Server) bool { return s.ID == id })
		return nil
	})
}

func (r fakeReplica) Transfer(_ context.Context, to cluster.NodeID) error {
	name := "any"
	if !to.IsZero() {
		name = fmt.Sprint(to[0])
	}
	return r.change("transfer "+name, func(c *conf) error {
		if to.IsZero() {
			for _, s := range c.servers {
				if x := r.f.w.on[s.Node]; s.Voter && s.Node != c.leader && x != nil && !x.down {
					to = s.Node
				}
			}
		}
		if to.IsZero() {
			return cluster.ErrRefused
		}
		c.leader = to
		c.term++
		return nil
	})
}

func (r fakeReplica) Report() GroupReport {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	c := r.f.w.conf[r.g]
	out := *r.f.say[r.g]
	out.Group, out.ServerID, out.Term, out.Commit = r.g, fmt.Sprintf("%s.%d", r.f.id, r.f.inc[r.g]), c.term, c.commit
	out.Leads = c.leader == r.f.id
	return out
}

func (r fakeReplica) CheckReady(context.Context) error  { return nil }
func (r fakeReplica) ConfirmTime(context.Context) error { return nil }
func (r fakeReplica) Now() time.Time                    { return time.Now() }

func (r fakeReplica) CheckDigests(context.Context) (DigestReport, error) {
	return DigestReport{Group: r.g, Index: 9, Agree: 3}, nil
}

// fakeStore is the member store as one node sees it.
type fakeStore struct{ f *fakeNode }

var _ Store = fakeStore{}

func (r fakeStore) Sync(context.Context) error {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	if r.f.adrift {
		return cluster.ErrUnavailable
	}
	r.f.behind = nil
	return nil
}

func (r fakeStore) Nodes() ([]Node, error) {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	if r.f.behind != nil {
		return slices.Clone(r.f.behind), nil
	}
	return slices.Clone(r.f.w.nodes), nil
}

func (r fakeStore) write(op string, f func() error) error {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	if r.f.w.fail != nil {
		if err := r.f.w.fail(op); err != nil {
			return err
		}
	}
	if r.f.adrift {
		return cluster.ErrUnavailable
	}
	return f()
}

func (r fakeStore) PutNode(_ context.Context, n Node, fresh bool) error {
	return r.write("PutNode", func() error {
		for i, x := range r.f.w.nodes {
			switch {
			case fresh && (x.ID == n.ID || x.Name == n.Name):
				return ErrNameTaken
			case x.ID == n.ID:
				r.f.w.nodes[i] = n
				return nil
			}
		}
		if !fresh {
			return cluster.ErrNotMember
		}
		r.f.w.nodes = append(r.f.w.nodes, n)
		return nil
	})
}

func (r fakeStore) RemoveNode(_ context.Context, id cluster.NodeID, _ bool) error {
	return r.write("RemoveNode", func() error {
		r.f.w.nodes = slices.DeleteFunc(slices.Clone(r.f.w.nodes), func(n Node) bool { return n.ID == id })
		return nil
	})
}

func (r fakeStore) Groups() ([]cluster.GroupID, error) {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	return slices.Clone(r.f.w.groups), nil
}

func (r fakeStore) FormingGroups() (map[cluster.GroupID][]cluster.NodeID, error) {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	return maps.Clone(r.f.w.forming), nil
}

func (r fakeStore) BeginGroup(_ context.Context, g cluster.GroupID, voters []cluster.NodeID) error {
	return r.write("BeginGroup", func() error {
		r.f.w.forming = map[cluster.GroupID][]cluster.NodeID{g: voters}
		return nil
	})
}

func (r fakeStore) PutGroup(_ context.Context, g cluster.GroupID) error {
	return r.write("PutGroup", func() error {
		delete(r.f.w.forming, g)
		if !slices.Contains(r.f.w.groups, g) {
			r.f.w.groups = append(r.f.w.groups, g)
			r.f.w.conf[g] = &conf{leader: r.f.id, term: 1, commit: 5000}
		}
		return nil
	})
}

func (r fakeStore) Time() time.Time { r.f.w.mu.Lock(); defer r.f.w.mu.Unlock(); return r.f.w.time }

func (r fakeStore) PutToken(_ context.Context, id []byte, t Token) error {
	return r.write("PutToken", func() error {
		r.f.w.tokens[string(id)] = t
		return nil
	})
}

func (r fakeStore) Token(id []byte) (Token, bool, error) {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	t, ok := r.f.w.tokens[string(id)]
	return t, ok, nil
}

func (r fakeStore) Tokens() (all []Token, _ error) {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	for id, t := range r.f.w.tokens {
		t.ID = []byte(id)
		all = append(all, t)
	}
	return all, nil
}

func (r fakeStore) RemoveToken(_ context.Context, id []byte) error {
	return r.write("RemoveToken", func() error {
		if _, ok := r.f.w.tokens[string(id)]; !ok {
			return ErrNoToken
		}
		delete(r.f.w.tokens, string(id))
		return nil
	})
}

func (r fakeStore) UseToken(_ context.Context, id, key []byte) error {
	return r.write("UseToken", func() error {
		t, ok := r.f.w.tokens[string(id)]
		if !ok || t.Expires.Before(r.f.w.time) || t.UsedBy != nil && string(t.UsedBy) != string(key) {
			return ErrNoToken
		}
		t.UsedBy = key
		r.f.w.tokens[string(id)] = t
		return nil
	})
}

func (r fakeStore) CA() ([]byte, error) {
	r.f.w.mu.Lock()
	defer r.f.w.mu.Unlock()
	return r.f.w.ca, nil
}

func (r fakeStore) PutCA(_ context.Context, sealed []byte) error {
	return r.write("PutCA", func() error { r.f.w.ca = sealed; return nil })
}

var errInjected = errors.New("injected")
