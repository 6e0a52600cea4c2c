package member

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/fitness"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// Node is a member as the directory records it.
type Node struct {
	ID        cluster.NodeID `json:"id"`
	Name      string         `json:"name"`
	Address   string         `json:"address"`    // host:port of the cluster port
	PublicKey []byte         `json:"public_key"` // SubjectPublicKeyInfo
	Level     uint32         `json:"level"`      // newest feature level it supported when it joined
	Leaving   bool           `json:"leaving,omitempty"`
	Site      string         `json:"site,omitempty"` // the last one that it has reported
}

// Token is the directory's record of a join token.
type Token struct {
	ID       []byte // not secret; PutToken ignores it
	Verifier []byte // opens proofs made with the token's secret
	Expires  time.Time
	UsedBy   []byte // public key it is bound to, nil before the first use
}

// A Store returns these errors.
var (
	ErrNameTaken = errors.New("a node with that name or id exists")
	ErrNoToken   = errors.New("no such join token: it was already used or has expired. Create another on a running node: altmail cluster invite")
	ErrNoNode    = errors.New("no such node")
	ErrRemoved   = errors.New("this node was removed from its cluster (it left or was evicted): if altmail cluster status on a member shows no missing mail, empty its data directory and run altmail cluster join")
)

// Store is the replicated list of nodes and what joining needs. Reads are
// local; Sync makes the next ones linearizable. Writes return once committed
// and applied here.
type Store interface {
	Sync(ctx context.Context) error
	Nodes() ([]Node, error)
	// PutNode adds a member if fresh is set, and otherwise updates one. It returns
	// ErrNameTaken, or cluster.ErrNotMember if the member has been removed.
	PutNode(ctx context.Context, n Node, fresh bool) error
	RemoveNode(ctx context.Context, id cluster.NodeID, stolen bool) error
	// Groups lists the mail groups that are ready. FormingGroups returns those that are being
	// added, with their first voters.
	Groups() ([]cluster.GroupID, error)
	FormingGroups() (map[cluster.GroupID][]cluster.NodeID, error)
	// BeginGroup lists a group as forming, unless it is listed. PutGroup lists it as ready.
	BeginGroup(ctx context.Context, g cluster.GroupID, voters []cluster.NodeID) error
	PutGroup(ctx context.Context, g cluster.GroupID) error
	// Time is the cluster's own: it never goes back, and tokens expire by it.
	Time() time.Time
	PutToken(ctx context.Context, id []byte, t Token) error
	Token(id []byte) (Token, bool, error)
	// Tokens lists all tokens, of which some may have expired.
	Tokens() ([]Token, error)
	// RemoveToken returns ErrNoToken if there is none.
	RemoveToken(ctx context.Context, id []byte) error
	UseToken(ctx context.Context, id, publicKey []byte) error
	// CA returns the cluster's certificate authority, sealed under the root
	// key; nil when there is none yet.
	CA() ([]byte, error)
	PutCA(ctx context.Context, sealed []byte) error
}

// Server is one replica in a group's Raft configuration.
type Server struct {
	ID    string // NodeID text, ".", incarnation
	Node  cluster.NodeID
	Voter bool
}

// Replica is the group a node hosts, as membership needs it.
type Replica interface {
	cluster.Group
	// ServerID is this node's own id in the group's configuration.
	ServerID() string
	Servers() ([]Server, error)
	AddNonvoter(ctx context.Context, serverID string) error
	Promote(ctx context.Context, serverID string) error
	Demote(ctx context.Context, serverID string) error
	Remove(ctx context.Context, serverID string) error
	// IsConfigurationCommitted reports whether this node leads, and has committed what Servers returns.
	IsConfigurationCommitted() bool
	// Transfer hands leadership to a node, or to any other for the zero id.
	Transfer(ctx context.Context, to cluster.NodeID) error
	Report() GroupReport
	// CheckDigests logs a check and returns every voter's digest at its index.
	CheckDigests(ctx context.Context) (DigestReport, error)
	// CheckReady returns nil if a proposal from this node can commit.
	CheckReady(ctx context.Context) error
	// Now is the wall clock, held back if it has jumped ahead of entry time, so that a clock jump
	// expires nothing (H21).
	Now() time.Time
	// ConfirmTime moves entry time forward to the wall clock. Only the leader can.
	ConfirmTime(ctx context.Context) error
}

// GroupReport is one node's view of one group.
type GroupReport struct {
	Group    cluster.GroupID `json:"group"`
	ServerID string          `json:"server_id"`
	Leader   string          `json:"leader,omitempty"` // NodeID text
	Leads    bool            `json:"leads"`
	Term     uint64          `json:"term"`
	Commit   uint64          `json:"commit"`
	Applied  uint64          `json:"applied"`
	First    uint64          `json:"first"` // oldest entry in the log
	Last     uint64          `json:"last"`
	Complete bool            `json:"complete"`
	// Alarm and AlarmCode are the text and code of the replica's problem.
	Alarm     string         `json:"alarm,omitempty"`
	AlarmCode condition.Code `json:"alarm_code,omitempty"`
	// Fetched is how many bytes have arrived of a state that is being copied.
	Fetched uint64 `json:"fetched,omitempty"`
	// ClockLag is how far entry time is behind the leader's clock, in whole minutes. Other
	// nodes report 0.
	ClockLag time.Duration `json:"clock_lag,omitempty"`
}

// DigestReport compares the voters of a group at one index.
type DigestReport struct {
	Group   cluster.GroupID `json:"group"`
	Index   uint64          `json:"index"`
	Agree   int             `json:"agree"` // with the majority's digest
	Differ  int             `json:"differ"`
	Unknown int             `json:"unknown"` // did not answer
}

// Equal reports whether every voter answered with one and the same digest.
func (d DigestReport) Equal() bool { return d.Agree > 0 && d.Differ == 0 && d.Unknown == 0 }

// Host is the node that holds the replicas.
type Host interface {
	Replica(g cluster.GroupID) (Replica, bool)
	Replicas() []Replica
	// ReadyReplicas is Replicas without the groups that are forming.
	ReadyReplicas() []Replica
	// EnsureGroup starts hosting a group that the directory names. A forming group comes
	// with its first voters.
	EnsureGroup(g cluster.GroupID, voters ...cluster.NodeID) error
	// Drain refuses new clients and says goodbye to the connected ones.
	Drain(ctx context.Context) error
	// Disconnect cuts the connections to a node that is no member any more.
	Disconnect(id cluster.NodeID)
	// Verdict returns which nodes are too slow to lead.
	Verdict() *fitness.Verdict
}

// Config configures a Manager. All fields but Address, Now and Trust are required.
type Config struct {
	Self    cluster.NodeID
	Version string
	Level   uint32
	// Address is where others reach this node now, as host:port. If it is empty, the
	// address in the member store is right.
	Address string
	// Site names the place whose nodes may fail together. It may be empty.
	Site   string
	Local  *Local
	Store  Store
	Levels Levels
	Host   Host
	Peers  cluster.Peers
	Ring   *keyring.Ring
	Log    *slog.Logger
	// Trust, if set, is called with the name of a joining node before that node gets the
	// cluster's keys; an error withholds them. It is also called, with refused set, for
	// a node that knows the secret of a token bound to another node.
	Trust func(ctx context.Context, name string, refused bool) error
	// Conditions, if set, returns this node's conditions outside its groups. While one of them is a
	// problem, other nodes are preferred as leaders.
	Conditions func() []condition.Condition
	// Gauges, if set, measures this node for cluster status.
	Gauges Gauges
	// Settings, if set, is included in this node's report.
	Settings func() Settings
	// Public is included in this node's report.
	Public Public
	// Removed is called once when this node finds it is no member any more.
	Removed func()
	// Cloned is called, possibly more than once, when this process must stop
	// with ErrClone.
	Cloned func()
	// Now is the clock that join tokens expire by; nil for time.Now.
	Now func() time.Time
}

// Manager runs membership on one node. Its methods may be called at any time.
type Manager struct {
	Config

	kick chan struct{}
	stop context.CancelFunc
	done sync.WaitGroup

	copies copyMeter

	now func() time.Time
	// process is random and distinguishes this process from a clone of the node.
	process string
	// resting is set while all members answer and no group changes.
	resting atomic.Bool
	// These are the results of the last poll of the members.
	ownRoundTrips atomic.Pointer[map[cluster.NodeID]time.Duration]
	allRoundTrips atomic.Pointer[[]RoundTrip]
	silences      atomic.Pointer[map[cluster.NodeID]time.Duration]
	skew          atomic.Int64 // nanoseconds

	// leaveWait is set while a leave of this node waits for a successor.
	leaveWait atomic.Pointer[condition.Condition]

	// Only run touches these.
	shutOut int       // ticks in a row in which most members refused this node
	changed time.Time // the last change of a group's configuration
	spread  spread
	// met is, per node in the member store, an index of the directory that has it.
	met map[cluster.NodeID]uint64

	mu      sync.Mutex
	ca      *pki.CA                 // cached
	present map[cluster.NodeID]bool // in the member store at the last step
	pinned  map[cluster.GroupID]time.Time
	joinLog rate.Sometimes // the lines about join calls that strangers can cause
	removed bool
	moves   map[cluster.NodeID]relocation

	clones    uint64
	cloneName string // name of the latest clone
	cloneSeen time.Time
}

// relocation is a member's announcement of a new address. It is valid until the
// member store's address changes, and for at most movedFor, because the member may move
// back. The member repeats it until the member store is updated.
type relocation struct {
	from, to string
	at       time.Time
}

const movedFor = time.Minute

// New returns a Manager and registers its RPC method. Start runs it.
func New(c Config) *Manager {
	m := &Manager{
		Config:  c,
		kick:    make(chan struct{}, 1),
		stop:    func() {},
		now:     c.Now,
		process: rand.Text(),
		present: map[cluster.NodeID]bool{},
		pinned:  map[cluster.GroupID]time.Time{},
		met:     map[cluster.NodeID]uint64{},
		moves:   map[cluster.NodeID]relocation{},
		joinLog: rate.Sometimes{First: 10, Interval: 10 * time.Second},
	}
	if m.now == nil {
		m.now = time.Now
	}
	if m.Trust == nil {
		m.Trust = func(context.Context, string, bool) error { return nil }
	}
	// Admit the previously known peers until the directory has caught up.
	for _, n := range c.Local.Identity().Peers {
		if n.ID != c.Self {
			m.present[n.ID] = true
		}
	}
	c.Peers.Handle(cluster.MethodMember, m.serveCall)
	return m
}

// Start begins to keep the groups this node leads in step with the member store.
func (m *Manager) Start() {
	ctx, cancel := context.WithCancel(context.Background())
	m.stop = cancel
	m.done.Go(func() { m.run(ctx) })
	m.done.Go(func() { m.watchMembers(ctx) })
}

// Close stops the Manager and waits for it.
func (m *Manager) Close() {
	m.stop()
	m.done.Wait()
}

// Kick notifies the Manager that the member store or a configuration may have changed.
func (m *Manager) Kick() {
	select {
	case m.kick <- struct{}{}:
	default:
	}
}

// Admit decides whether a peer with a valid certificate may connect. Its public key
// must match the directory's key for a current member; a CA signature is not enough.
func (m *Manager) Admit(id cluster.NodeID, spki []byte) error {
	nodes, err := m.Store.Nodes()
	if err != nil {
		return err
	}
	n, ok := findNode(nodes, id)
	if !ok {
		// Until this node has the directory, use the members from the join reply.
		if _, self := findNode(nodes, m.Self); !self {
			n, ok = findNode(m.Local.Identity().Peers, id)
		}
	}
	if !ok {
		return cluster.ErrNotMember
	}
	if string(n.PublicKey) != string(spki) {
		return errors.New("the node's key is not the one it joined with")
	}
	return nil
}

// Addr returns a member's address for the transport.
func (m *Manager) Addr(id cluster.NodeID) (string, error) {
	if nodes, err := m.Store.Nodes(); err == nil {
		if n, ok := findNode(nodes, id); ok {
			m.mu.Lock()
			defer m.mu.Unlock()
			if r := m.moves[id]; r.from == n.Address && m.now().Sub(r.at) < movedFor {
				return r.to, nil
			}
			return n.Address, nil
		}
	}
	if n, ok := findNode(m.Local.Identity().Peers, id); ok {
		return n.Address, nil
	}
	return "", cluster.ErrNotMember
}

// isStayingMember reports whether nodes lists a node that is not leaving.
func isStayingMember(nodes []Node, id cluster.NodeID) bool {
	n, member := findNode(nodes, id)
	return member && !n.Leaving
}

func findNode(nodes []Node, id cluster.NodeID) (Node, bool) {
	for _, n := range nodes {
		if n.ID == id {
			return n, true
		}
	}
	return Node{}, false
}
