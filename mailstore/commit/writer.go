package commit

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/states"
)

// Bodies stores sealed bodies. *body.Store implements it.
type Bodies interface {
	Put(ctx context.Context, g cluster.GroupID, id cluster.BodyID, data []byte) error
	Distribute(ctx context.Context, g cluster.GroupID, id cluster.BodyID, data []byte, peers []cluster.NodeID) *body.Spread
	Fetch(ctx context.Context, g cluster.GroupID, ref cluster.BodyRef) (*body.Handle, error)
	Verify(ctx context.Context, g cluster.GroupID, id cluster.BodyID) error
}

// Ring is the part of *keyring.Ring that this package uses.
type Ring interface {
	WrapAccount(a *keyring.Account) ([]byte, error)
	AuditKey() (*keyring.AuditKey, error)
	SealRoot(kind keyring.Kind, object, plaintext []byte) ([]byte, error)
	DirectoryHash(kind keyring.Kind, data []byte) ([16]byte, error)
}

// Config configures a Writer. Fields without a default are required.
type Config struct {
	Groups cluster.Groups
	Bodies Bodies
	Lookup *lookup.Reader
	Ring   Ring
	// Directory is the state of the directory on this node, and States has those of the mail groups.
	Directory *directory.Machine
	States    *states.Set
	Logger    *slog.Logger
	// Timeout is how long a caller without a deadline waits. Default: 5 s. Messages have a
	// second more for each MiB, where there is a majority, counted from their last progress.
	Timeout time.Duration
	// HandoffTimeout is how long a partly stored delivery keeps trying to store or hand
	// off the rest. Default: 2 min.
	HandoffTimeout time.Duration
	// SealedMemory limits the bytes of sealed messages in flight. Further callers wait,
	// within their deadline. A message above the limit is processed alone. Default: 256 MiB.
	SealedMemory int64
	// AccountLimit returns the size above which accounts of a group get no new mail
	// because disk space is low, or 0 (body.Store.AccountLimit). It may be nil.
	AccountLimit func(cluster.GroupID) uint64
	// Admit returns ErrDeferred for an encoded command that the groups refuse, because an entry of
	// its kind was skipped (R26). It may be nil.
	Admit func(command []byte) error
	// TraceFor returns how long the trace keeps events. If it is nil or returns 0, the trace is off.
	TraceFor func() time.Duration
	// NodeName is the name of this node in the trace.
	NodeName string
	// WeakLocks gives the password of a lock only the rounds of an ordinary one. It is for tests, in
	// which deriving keys would take most of the time.
	WeakLocks bool
	// Now is the clock. Default: time.Now.
	Now func() time.Time
}

// Writer is the write API. It is safe for concurrent use.
type Writer struct {
	// OnGrant, if set before the first grant, is called after each change that adds grants to an
	// account. ctx is that of the change, and may have ended.
	OnGrant func(ctx context.Context, id mailstore.AccountID, added []Grant)
	// OnMail, if set before the first change, is called after mail was delivered or appended to an
	// account. It delays each delivery, so it must be quick.
	OnMail func(id mailstore.AccountID)

	cfg   Config
	stats stats

	reserve reserveStats
	// memory accounts for sealed copies, not for the front ends' plaintext.
	memory *memory

	ctx        context.Context // ends with Close
	cancel     context.CancelFunc
	background sync.WaitGroup
	// These notify the driver of possible work; see Wake.
	wakeGroups, wakeAccounts job.Signal

	touchMu  sync.Mutex
	touches  map[touch]mailstore.UID
	touching bool
	closed   bool                              // under touchMu
	tidied   map[mailstore.AccountID]time.Time // under touchMu
}

// New returns a Writer, which the caller must close.
func New(cfg Config) *Writer {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Timeout <= 0 {
		cfg.Timeout = 5 * time.Second
	}
	if cfg.HandoffTimeout <= 0 {
		cfg.HandoffTimeout = 2 * time.Minute
	}
	if cfg.SealedMemory <= 0 {
		cfg.SealedMemory = 256 << 20
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	w := &Writer{
		cfg:          cfg,
		memory:       newMemory(cfg.SealedMemory),
		wakeGroups:   job.NewSignal(),
		wakeAccounts: job.NewSignal(),
		touches:      map[touch]mailstore.UID{},
		tidied:       map[mailstore.AccountID]time.Time{},
	}
	w.ctx, w.cancel = context.WithCancel(context.Background())
	return w
}

// Close stops the background work and waits for it.
func (w *Writer) Close() {
	w.touchMu.Lock()
	w.closed = true
	w.touchMu.Unlock()
	w.cancel()
	w.background.Wait()
}

// stateTime returns the machine time of a group's state on this node.
func (w *Writer) stateTime(g cluster.GroupID) uint64 {
	if g == cluster.Directory {
		return w.cfg.Directory.Time()
	}
	m, ok := w.cfg.States.Mail(g)
	if !ok {
		return 0
	}
	return m.Time()
}

type stats struct {
	proposals, failures, proposeNanos atomic.Uint64
	sealedBytes, lateBodies, handoffs atomic.Uint64
	handoffsClosed, handoffsLost      atomic.Uint64
	lostTouches, finishedChanges      atomic.Uint64
}

// Stats are counters since the start.
type Stats struct {
	Proposals       uint64 // commands offered to a group
	Failures        uint64 // of those, not answered
	ProposeNanos    uint64 // time that answered proposals took, in total
	SealedBytes     uint64 // message bytes sealed
	LateBodies      uint64 // bodies that were not written here before their command was committed
	Handoffs        uint64 // deliveries kept for another group
	HandoffsClosed  uint64 // and brought to it
	HandoffsLost    uint64 // deliveries kept for an account that was gone when its group answered
	LostTouches     uint64 // marks of \Recent that were not stored
	FinishedChanges uint64 // interrupted account commands brought to an end
	SealedMemory    int64  // bytes of messages sealed and on their way now
}

// Stats returns the Writer's counters.
func (w *Writer) Stats() Stats {
	s := &w.stats
	return Stats{
		Proposals:       s.proposals.Load(),
		Failures:        s.failures.Load(),
		ProposeNanos:    s.proposeNanos.Load(),
		SealedBytes:     s.sealedBytes.Load(),
		LateBodies:      s.lateBodies.Load(),
		Handoffs:        s.handoffs.Load(),
		HandoffsClosed:  s.handoffsClosed.Load(),
		HandoffsLost:    s.handoffsLost.Load(),
		LostTouches:     s.lostTouches.Load(),
		FinishedChanges: s.finishedChanges.Load(),
		SealedMemory:    w.memory.used.Load(),
	}
}

// spread tracks bodies that are being written to this node's disk and pushed to the other members.
type spread struct {
	puts    chan error     // outcomes of the writes here
	pending int            // not yet taken from puts
	failed  error          // the first that failed
	pushes  []*body.Spread // to the voters
	needed  int            // how many of the other voters must have a body
}

// distributeBodies writes bodies here and pushes them to the group's other members, all
// at the same time.
func (w *Writer) distributeBodies(ctx context.Context, g cluster.GroupID, bodies []*sealed) *spread {
	voters := w.cfg.Groups.Voters(g)
	nonVoters := slices.DeleteFunc(slices.Clone(w.cfg.Groups.Others(g)), func(id cluster.NodeID) bool {
		return slices.Contains(voters.Others, id)
	})
	sp := &spread{needed: voters.CountNeeded(), puts: make(chan error, len(bodies)), pending: len(bodies)}
	for _, s := range bodies {
		if len(voters.Others) > 0 {
			sp.pushes = append(sp.pushes, w.cfg.Bodies.Distribute(ctx, g, s.ref.ID, s.data, voters.Others))
		}
		if len(nonVoters) > 0 {
			// No write waits for them, so their progress prolongs none.
			w.cfg.Bodies.Distribute(cluster.WithProgressTo(ctx, w.ctx), g, s.ref.ID, s.data, nonVoters)
		}
		go func() { sp.puts <- w.cfg.Bodies.Put(ctx, g, s.ref.ID, s.data) }()
	}
	return sp
}

// waitLocal waits for the writes on this node and returns the first error.
func (sp *spread) waitLocal() error {
	for ; sp.pending > 0; sp.pending-- {
		if err := <-sp.puts; err != nil && sp.failed == nil {
			sp.failed = err
		}
	}
	return sp.failed
}

// waitMajority waits until this node and a majority of the group's voters
// have the bodies durably. It gives up early, without an error, when the
// pushes will not get that far: the members may still pull.
func (sp *spread) waitMajority(ctx context.Context) error {
	if err := sp.waitLocal(); err != nil {
		return err
	}
	for _, p := range sp.pushes {
		if err := p.Wait(ctx, sp.needed); err != nil && ctx.Err() != nil {
			return err
		}
	}
	return nil
}

// Now returns the time of this node's wall clock.
func (w *Writer) Now() time.Time { return w.cfg.Now() }
