package importjob

import (
	"context"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxTurns is the number of imports that work at one time.
	maxTurns = 8
	// A turn ends after shortTurn if another import waits, and otherwise after longTurn.
	shortTurn = 10 * time.Minute
	longTurn  = time.Hour
	// maxPause and maxAge bound how long a password is stored.
	maxPause = 7 * day
	maxAge   = 30 * day
	// maxAttempts bounds the turns in a row without progress. The waits between them double, and
	// add up to 36 hours, which outlasts a daily limit of the old server.
	maxAttempts = 16
	// reviewEvery is how often an active import is looked at while its record stays the same.
	reviewEvery = 2 * time.Second
	// callTimeout bounds one step that involves only the cluster.
	callTimeout = 30 * time.Second
)

// Config holds what a Runner needs from a node.
type Config struct {
	Rules *provision.Rules
	// Dial is Dialer.DialContext.
	Dial func(ctx context.Context, network, server string) (net.Conn, error)
	// Roots are the trusted authorities, or nil for those of the system.
	Roots *x509.CertPool
	Fair  *fairshare.Scheduler
	// Memory is what all turns share for large messages and listings, in bytes.
	Memory int64
	// MessageSize returns the size of the largest message, in bytes.
	MessageSize func() int64
}

// Runner is the job that works on all imports. Only one node should run it, but two do no harm.
type Runner struct {
	Service
	cfg    Config
	memory *semaphore.Weighted
	health health

	// These belong to Step and StopTurns.
	agenda  lookup.Agenda
	waiting []mailstore.AccountID // for a turn; the first has waited longest
	workers map[mailstore.AccountID]*worker
	running sync.WaitGroup
}

// worker is the goroutine of one turn.
type worker struct {
	run   string // as in record
	began time.Time
	stop  context.CancelCauseFunc
	ended chan struct{}
}

// errReplaced ends a turn that may no longer change the record.
var errReplaced = errors.New("the import was canceled, paused or taken over")

// NewRunner returns a Runner that does nothing until Step is called.
func NewRunner(cfg Config) *Runner {
	return &Runner{
		Service: Service{cfg.Rules},
		cfg:     cfg,
		memory:  semaphore.NewWeighted(cfg.Memory),
		agenda:  lookup.Agenda{Lookup: cfg.Rules.Lookup, Limit: callTimeout},
		workers: map[mailstore.AccountID]*worker{},
	}
}

// Step pauses, resumes and ends the imports for which that is due, and begins turns. These outlast
// the call, so it never waits for another server.
func (r *Runner) Step(ctx context.Context) error {
	for id, w := range r.workers {
		select {
		case <-w.ended:
			delete(r.workers, id)
			r.agenda.Add(id)
		default:
		}
	}
	now, incarnation := r.Settings.ReadClock()
	visitErr := r.agenda.VisitAccounts(ctx, now, incarnation, r.visitAccount)
	return errors.Join(visitErr, r.assignTurns(now))
}

// StopTurns ends all turns and waits for them. The next Step begins from the records.
func (r *Runner) StopTurns() {
	for _, w := range r.workers {
		w.stop(errReplaced)
	}
	r.running.Wait()
	clear(r.workers)
	r.waiting = nil
	r.agenda.Reset()
	r.health.forgetImports()
}

// visitAccount is a lookup.Visitor.
func (r *Runner) visitAccount(ctx context.Context, p lookup.Profile) (due time.Time, err error) {
	rec, err := lookup.PeekAccountRecord[record](r.Lookup, p.ID, recordName)
	if err != nil {
		return time.Time{}, err
	}
	if rec.IsActive() {
		if err := r.updateState(ctx, p.ID, &rec); err != nil {
			return time.Time{}, err
		}
	}
	r.health.noteImport(p.ID, &rec)
	now := r.readTime()
	w := r.workers[p.ID]
	switch {
	case w != nil && (rec.State != Running || rec.Run != w.run):
		w.stop(errReplaced)
	case w == nil && rec.isDue(now) && !slices.Contains(r.waiting, p.ID):
		r.waiting = append(r.waiting, p.ID)
	}
	if rec.IsActive() {
		due = now.Add(reviewEvery)
	}
	if rec.OwesNotice {
		return due, r.sendNotice(ctx, p.ID)
	}
	return due, nil
}

// isDue reports whether the import wants a turn.
func (r *record) isDue(now time.Time) bool {
	return r.State == Running && r.computeWait(now) == 0
}

// updateState applies reviewImport to rec, and to the stored record if that changes anything.
func (r *Runner) updateState(ctx context.Context, id mailstore.AccountID, rec *record) error {
	a, err := r.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	before := rec.Status
	if err := r.reviewImport(ctx, a, rec); err != nil {
		return err
	}
	if rec.Status == before {
		return nil
	}
	return r.changeRecord(ctx, id, func(stored *record) error {
		err := r.reviewImport(ctx, a, stored)
		*rec = *stored
		return err
	})
}

// reviewImport gives an active import the state that its account and its age demand.
func (s Service) reviewImport(ctx context.Context, a *lookup.Account, r *record) error {
	now, incarnation := s.Settings.ReadClock()
	switch {
	case !r.IsActive():
	case r.Incarnation != incarnation: // the user may have canceled it after the backup
		r.endImport(Failed, ReasonRestored, now)
	case now.Sub(r.Started) >= maxAge:
		r.endImport(Failed, ReasonTooSlow, now)
	case r.State == Paused && now.Sub(r.Work.PausedAt) >= maxPause:
		r.endImport(Failed, r.Reason, now)
	default:
		return s.followAccount(ctx, a, r)
	}
	return nil
}

// followAccount ends, pauses or resumes an active import by the state of its account.
func (s Service) followAccount(ctx context.Context, a *lookup.Account, r *record) error {
	obstacle, err := s.findObstacle(ctx, a, r.Work.Need)
	if err != nil {
		return err
	}
	if obstacle == ReasonClosed {
		r.endImport(Canceled, ReasonClosed, s.readTime())
		return nil
	}
	login, err := s.Lookup.Credentials(a)
	if err != nil {
		return err
	}
	switch {
	case login.Revoked && !r.Work.ByOperator: // a thief may have started it
		r.endImport(Canceled, ReasonReclaimed, s.readTime())
	case identifyCredential(login) != r.Work.Credential && !r.Work.ByOperator:
		r.endImport(Canceled, ReasonNewPassword, s.readTime())
	case obstacle != "":
		r.pauseImport(obstacle, s.readTime())
	case r.State == Paused:
		r.State = Running
		r.Reason = ""
		r.OwesNotice = false
		r.Work.Need = 0
	}
	return nil
}

// assignTurns gives the free places to the imports that have waited longest. If others still wait,
// it ends the oldest turn once that has had its time.
func (r *Runner) assignTurns(now time.Time) error {
	for len(r.waiting) > 0 && len(r.workers) < maxTurns {
		id := r.waiting[0]
		r.waiting = r.waiting[1:]
		rec, err := lookup.PeekAccountRecord[record](r.Lookup, id, recordName)
		if err != nil {
			return err
		}
		if rec.isDue(now) {
			r.startWorker(id, rec.Run, now)
		}
	}
	r.health.noteWorkers(len(r.workers))
	var oldest *worker
	for _, w := range r.workers {
		if oldest == nil || w.began.Before(oldest.began) {
			oldest = w
		}
	}
	limit := longTurn
	if len(r.waiting) > 0 {
		limit = shortTurn
	}
	if oldest != nil && now.Sub(oldest.began) >= limit {
		oldest.stop(errTurnOver)
	}
	return nil
}

func (r *Runner) startWorker(id mailstore.AccountID, run string, now time.Time) {
	ctx, stop := context.WithCancelCause(context.Background())
	w := &worker{run: run, began: now, stop: stop, ended: make(chan struct{})}
	r.workers[id] = w
	r.running.Go(func() {
		defer close(w.ended)
		defer stop(nil)
		err := boundary.Run(boundary.Job, func() error { return r.takeTurn(ctx, id) })
		if err != nil && !errors.Is(err, errReplaced) && !errors.Is(context.Cause(ctx), errReplaced) {
			r.Log.Warn("could not record the turn of an import", "job", JobName, "account", id, "err", err)
		}
	})
}
