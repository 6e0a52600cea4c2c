package audit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/directory"
)

// ErrNotRecorded means that a request was not executed because its audit record could
// not be written. It is returned with the cause.
var ErrNotRecorded = errors.New("nothing was done because the audit log could not be written")

// Ring is the part of *keyring.Ring that this package uses.
type Ring interface {
	AuditKey() (*keyring.AuditKey, error)
}

// Config configures a Log. Fields without a default are required; commit.Writer's
// NewAudit sets all but the first four.
type Config struct {
	Self cluster.NodeID
	Ring Ring
	// Peers reaches the other nodes, and Groups lists them, so that every copy
	// of the log can be verified. Peers is nil if there are no other nodes.
	Peers  cluster.Peers
	Groups cluster.Groups

	Directory *directory.Machine
	// Propose commits a command of the directory.
	Propose func(context.Context, *pb.Command) (*pb.Result, error)
	// Sync returns once the directory here has every acknowledged change.
	Sync func(context.Context) error
	Log  *slog.Logger
	// Now is the clock. Default: time.Now.
	Now func() time.Time
}

// Log is the cluster's audit log. It is safe for concurrent use.
type Log struct {
	c       Config
	turn    *semaphore.Weighted // see runInTurn
	repeats atomic.Uint64

	mu     sync.Mutex
	seen   map[part]time.Time // start times of recorded actions
	limits map[Event]allowance
}

// New returns the Log, and answers the other nodes that verify it.
func New(c Config) *Log {
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	l := &Log{c: c, seen: map[part]time.Time{}, limits: map[Event]allowance{}, turn: semaphore.NewWeighted(1)}
	if c.Peers != nil {
		c.Peers.Handle(cluster.MethodAudit, l.serveCall)
	}
	return l
}

// syncTimeout bounds the wait for a directory that is up to date. Reading a long log
// may take longer, but without a majority there is nothing to wait for.
const syncTimeout = 10 * time.Second

func (l *Log) sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return l.c.Sync(ctx)
}

// Write commits a record. A caller that writes it before acting leaves the outcome
// empty, which means Begun, and must not act on error.
func (l *Log) Write(ctx context.Context, e Event) error {
	if e.Outcome == "" {
		e.Outcome = Begun
	}
	a, err := l.sealEvent(&e)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotRecorded, err)
	}
	_, err = l.c.Propose(ctx, &pb.Command{Op: &pb.Command_Audit{Audit: a}})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotRecorded, err)
	}
	l.copyToNodeLog(&e)
	if e.Outcome == Begun {
		l.recordStart(&e)
	}
	return nil
}

// copyToNodeLog copies a record to the node's own log. It omits names, because the cluster
// cannot erase them from a remote syslog server.
func (l *Log) copyToNodeLog(e *Event) {
	var account slog.Attr // handlers omit an empty one
	if e.Account != 0 {
		account = slog.String("account", e.Account.String())
	}
	l.c.Log.Info("audit", "who", e.Who.String(), "verb", e.Verb, account, "outcome", string(e.Outcome))
}

// part identifies the calls that belong to one long action.
type part struct {
	who     Who
	verb    string
	account mailstore.AccountID
}

const (
	// onceFor is how long one record covers an action of many calls.
	onceFor = time.Hour
	// maxSeen limits how many such actions are remembered.
	maxSeen = 10_000
)

// Once is Write for a call that is part of a longer action. It records nothing if the
// same user began the same action on the same account on this node within the last
// hour.
func (l *Log) Once(ctx context.Context, e Event) error {
	if l.isRecent(&e) {
		return nil
	}
	return l.runInTurn(ctx, func(ctx context.Context) error {
		if l.isRecent(&e) {
			return nil
		}
		return l.Write(ctx, e)
	})
}

func (l *Log) isRecent(e *Event) bool {
	l.mu.Lock()
	at, ok := l.seen[part{e.Who, e.Verb, e.Account}]
	l.mu.Unlock()
	age := l.c.Now().Sub(at)
	return ok && age >= 0 && age < onceFor
}

func (l *Log) recordStart(e *Event) {
	now := l.c.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.seen) >= maxSeen {
		clear(l.seen) // they are recorded once more
	}
	for k, at := range l.seen {
		if now.Sub(at) >= onceFor {
			delete(l.seen, k)
		}
	}
	l.seen[part{e.Who, e.Verb, e.Account}] = now
}

func (l *Log) sealEvent(e *Event) (*pb.Audit, error) {
	key, err := l.c.Ring.AuditKey()
	if err != nil {
		return nil, err
	}
	b, err := e.encode()
	if err != nil {
		return nil, err
	}
	return &pb.Audit{Node: l.c.Self[:], Sealed: key.Seal(l.c.Self[:], b)}, nil
}

// openRecord opens a row. A mark has no event.
func openRecord(key *keyring.AuditKey, row *directory.AuditRow) (Record, error) {
	r := Record{Seq: row.Seq, Time: time.UnixMilli(int64(row.Time)), Node: row.Node, Mark: len(row.Sealed) == 0}
	if r.Mark {
		return r, nil
	}
	b, err := key.Open(row.Node[:], row.Sealed)
	if err != nil {
		return r, err
	}
	r.Event, err = decode(b)
	return r, err
}

// errEnough ends a scan.
var errEnough = errors.New("enough")

// List calls fn in order for each record numbered above after, until fn returns false.
// It includes every change acknowledged before the call. A damaged record has only its
// number and the fields that are still known.
func (l *Log) List(ctx context.Context, after uint64, fn func(*Record) bool) error {
	if err := l.sync(ctx); err != nil {
		return err
	}
	key, err := l.c.Ring.AuditKey()
	if err != nil {
		return err
	}
	r := l.c.Directory.Read()
	err = r.Audit(after, func(row *directory.AuditRow, bad error) error {
		rec := Record{Seq: row.Seq}
		if bad == nil {
			rec, bad = openRecord(key, row)
		}
		if bad != nil {
			rec.Event = Event{Detail: "damaged: see audit verify"}
		}
		if !fn(&rec) {
			return errEnough
		}
		return ctx.Err()
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	return errors.Join(err, r.Close())
}

// Keep sets for how many days records are kept. It returns mailstore.ErrLimit unless days is
// between 30 and 36,500.
func (l *Log) Keep(ctx context.Context, days uint32) error {
	if days < command.MinAuditDays || days > command.MaxAuditDays {
		return fmt.Errorf("%w: records can be kept for %d to %d days",
			mailstore.ErrLimit, command.MinAuditDays, command.MaxAuditDays)
	}
	_, err := l.c.Propose(ctx, &pb.Command{Op: &pb.Command_KeepAudit{KeepAudit: &pb.KeepAudit{Days: days}}})
	return err
}

// ReadKeepDays returns for how many days records are kept, as this node knows it.
func (l *Log) ReadKeepDays() (days uint32, err error) {
	r := l.c.Directory.Read()
	defer func() { err = errors.Join(err, r.Close()) }()
	head, err := r.AuditHead()
	if err != nil {
		return 0, err
	}
	return cmp.Or(head.Days, directory.DefaultAuditDays), nil
}
