// Package offload moves old bodies to an S3 bucket and reads them from there.
//
// The leader of each mail group uploads bodies, reads them back later and then lets the nodes free
// their copies. It also sweeps the bucket for garbage and missing objects. The leader of the
// directory keeps the marks that expose a second cluster on the same objects. Every node reads
// offloaded bodies by itself. docs/design/offloading.md has the design, and docs/rules.md its
// rules.
package offload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/states"
)

// Config configures a Manager. All fields but Peers are required.
type Config struct {
	Store  *body.Store
	Groups cluster.Groups
	// Directory is the state of the directory on this node, and States has those of the mail groups.
	Directory *directory.Machine
	States    *states.Set
	Peers     cluster.Peers
	// VerifyState recomputes a group's digest. A second member must confirm garbage (O5); in a
	// cluster of one node, this check takes its place.
	VerifyState func(context.Context, cluster.GroupID) error
	// EraseWithin returns the current value of store.erase_within.
	EraseWithin func() time.Duration
	// Now measures waits. The age of mail and records is measured by the cluster's time.
	Now func() time.Time
	Log *slog.Logger
}

// Manager is a node's part in offloading. It is the body store as package lookup and package
// commit see it: reads also reach offloaded bodies. It is safe for concurrent use.
type Manager struct {
	*body.Store
	cfg    Config
	lookup *lookup.Reader
	commit *commit.Writer

	cache      *blockCache
	prefetches *prefetchTable
	stats      counters
	// isDown is set from a failed read and probe until the store answers again.
	isDown atomic.Bool
	// suspects are objects that a reader did not get.
	suspects chan suspect
	// Watch, Move and Sweep are the background work. Each is for a job of its own.
	Watch, Move, Sweep *Task
	// reporting lets the downloads of a batch report missing objects one at a time. They change the
	// same record, so one of them could otherwise lose every conflict until its timeout.
	reporting sync.Mutex

	mu      sync.Mutex
	folder  *Folder
	opened  Settings // those that folder was opened with
	tenure  tenure
	outage  outage
	problem map[taskKey]int // failures in a row

	// Each of these belongs to the goroutine of one task.
	probed, marked time.Time
	movers         map[cluster.GroupID]*mover
	sweepers       map[cluster.GroupID]*sweeper
}

// New returns a Manager and registers its method with cfg.Peers. Call Connect before any
// other method.
func New(cfg Config) *Manager {
	m := &Manager{
		Store:    cfg.Store,
		cfg:      cfg,
		cache:    newBlockCache(cfg.Now),
		suspects: make(chan suspect, 64),
		problem:  map[taskKey]int{},
		movers:   map[cluster.GroupID]*mover{},
		sweepers: map[cluster.GroupID]*sweeper{},
	}
	m.prefetches = newPrefetchTable(m.cache)
	m.Watch = &Task{manager: m, do: m.watchStore, wake: job.NewSignal()}
	m.Move = &Task{manager: m, do: m.moveBodies, wake: job.NewSignal()}
	m.Sweep = &Task{manager: m, do: m.sweepGroups, wake: job.NewSignal()}
	if cfg.Peers != nil {
		cfg.Peers.Handle(cluster.MethodOffload, m.servePeer)
	}
	return m
}

// Connect supplies the read and write APIs, which are built on the Manager.
func (m *Manager) Connect(r *lookup.Reader, w *commit.Writer) { m.lookup, m.commit = r, w }

// Kick notifies the Manager that the directory has changed. It does not block.
func (m *Manager) Kick() {
	for _, t := range m.listTasks() {
		t.wake.Send()
	}
}

// SettleTime returns the wait between an upload and its read-back, before the deletion of garbage,
// and between the marks of the prefix's owner. It is an hour, unless the waits would not fit into
// erase_within.
func (m *Manager) SettleTime() time.Duration { return min(time.Hour, m.cfg.EraseWithin()/12) }

// retryTime returns the pause after a failure.
func (m *Manager) retryTime() time.Duration { return m.SettleTime() / 12 }

// Task is one kind of work on the bucket.
type Task struct {
	manager *Manager
	do      func(context.Context, *Settings, *Folder) (job.Result, error)
	wake    job.Signal
}

func (m *Manager) listTasks() []*Task { return []*Task{m.Watch, m.Move, m.Sweep} }

// Wakeups returns the channel that signals a change of the directory.
func (t *Task) Wakeups() <-chan struct{} { return t.wake }

// Step does a bounded amount of work. It asks for the next run within a second, unless there is no bucket.
func (t *Task) Step(ctx context.Context) (job.Result, error) {
	t.manager.prefetches.dropExpired()
	s, f, err := t.manager.findFolder()
	if errors.Is(err, ErrNoBucket) {
		t.manager.cache.dropExpired(true)
		return job.Result{}, nil
	}
	if err != nil {
		return job.Result{}, fmt.Errorf("read the bucket's settings: %w", err)
	}
	result, err := t.do(ctx, &s, f)
	result.Next = cmp.Or(result.Next, time.Second)
	return result, err
}

// Step does all work that is due, for a caller that runs no jobs.
func (m *Manager) Step(ctx context.Context) {
	for _, t := range m.listTasks() {
		for more := true; more && ctx.Err() == nil; {
			result, err := t.Step(ctx)
			if caught, ok := errors.AsType[*boundary.Panic](err); ok {
				panic(caught)
			}
			if err != nil {
				m.cfg.Log.Warn("work on the bucket failed", "err", err)
			}
			more = result.Next == job.AtOnce
		}
	}
}

// ErrNoBucket means that the cluster has no bucket.
var ErrNoBucket = errors.New("no bucket is attached")

// findFolder returns the settings as this node knows them, and their folder.
func (m *Manager) findFolder() (s Settings, f *Folder, err error) {
	s, err = m.readSettings()
	if err != nil {
		return s, nil, err
	}
	if !s.IsAttached() {
		return s, nil, ErrNoBucket
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.opened.Address != s.Address || m.opened.Keys != s.Keys || m.opened.Prefix != s.Prefix {
		f, err = OpenFolder(&s)
		if err != nil {
			return s, nil, err
		}
		m.folder = f
		m.opened = s
		m.outage = outage{}
		m.isDown.Store(false)
	}
	return s, m.folder, nil
}

func (m *Manager) isLeader(id cluster.GroupID) bool {
	g, ok := m.cfg.Groups.Group(id)
	return ok && g.IsLeader()
}

func (m *Manager) findMail(g cluster.GroupID) (*state.Mail, error) {
	mail, ok := m.cfg.States.Mail(g)
	if !ok {
		return nil, fmt.Errorf("%w: mail group %v is not on this node", cluster.ErrUnavailable, g)
	}
	return mail, nil
}

func readOffloadRow(mail *state.Mail) (state.OffloadRow, error) {
	r := mail.Read()
	row, err := r.Offload()
	return row, errors.Join(err, r.Close())
}

// worker is one task for one group that this node leads, in one generation.
type worker struct {
	*Manager
	group      cluster.GroupID
	mail       *state.Mail
	generation uint64
	resume     time.Time // after a failure
	hasFailed  bool      // in its last step
}

func (w *worker) getWorker() *worker { return w }

// groupLimit bounds one step for one group, which may verify the group's state.
const groupLimit = time.Hour

// runLed calls step for each group that this node leads, with the group's worker in workers.
// A failure pauses that worker.
func runLed[W interface{ getWorker() *worker }](
	ctx context.Context, m *Manager, s *Settings, workers map[cluster.GroupID]W,
	create func(worker) W, step func(context.Context, W) (more bool, err error),
) (job.Result, error) {
	var result job.Result
	groups := job.NewBatch(ctx, "group", groupLimit)
	for _, g := range m.cfg.Groups.Mail() {
		mail, ok := m.cfg.States.Mail(g)
		if !ok || !m.isLeader(g) {
			delete(workers, g)
			continue
		}
		w, ok := workers[g]
		if !ok || w.getWorker().generation != s.Generation || w.getWorker().mail != mail {
			w = create(worker{Manager: m, group: g, mail: mail, generation: s.Generation})
			workers[g] = w
		}
		base := w.getWorker()
		if m.cfg.Now().Before(base.resume) {
			result.Idle = result.Idle || base.hasFailed
			continue
		}
		more := false
		base.hasFailed = !groups.Do(g, func(ctx context.Context) (err error) {
			more, err = step(ctx, w)
			return err
		})
		if base.hasFailed {
			base.resume = m.cfg.Now().Add(m.retryTime())
		} else if more {
			result.Next = job.AtOnce
		}
	}
	return result, groups.Err()
}

// The tasks whose failures a Report holds.
const (
	taskUpload = "upload"
	taskRecall = "detach"
	taskSweep  = "sweep"
)

type taskKey struct {
	group cluster.GroupID
	task  string
}

// maxFailures is the number of failures in a row after which cluster status reports a task.
const maxFailures = 3

// recordOutcome keeps a task's entry in Report.Failures, and returns err.
func (w *worker) recordOutcome(ctx context.Context, s *Settings, task string, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	key := taskKey{w.group, task}
	w.mu.Lock()
	if err != nil {
		w.problem[key]++
	} else {
		delete(w.problem, key)
	}
	failures := w.problem[key]
	w.mu.Unlock()
	err = job.Tolerate(err) // the report brings it into cluster status

	r, readErr := w.readReport(s, w.group)
	if readErr != nil {
		return errors.Join(err, readErr)
	}
	_, reported := r.Failures[task]
	if err == nil {
		if !reported {
			return nil
		}
		return w.changeReport(ctx, s, w.group, func(r *Report) { delete(r.Failures, task) })
	}
	// The first error stays, so that the line of cluster status does not change.
	if reported || failures < maxFailures {
		return err
	}
	reportErr := w.changeReport(ctx, s, w.group, func(r *Report) {
		if r.Failures == nil {
			r.Failures = map[string]string{}
		}
		r.Failures[task] = fmt.Sprintf("%.300s", err)
	})
	return errors.Join(err, reportErr)
}

// The bounds of one batch of background requests. A larger body is a batch by itself.
const (
	batchBodies = 256
	batchBytes  = 16 << 20
	parallel    = 16
)

// isBatchFull reports whether a batch takes no further body.
func isBatchFull(bodies, bytes int) bool { return bodies >= batchBodies || bytes >= batchBytes }

// runBatch calls do for each number below n, concurrently, and returns the errors by number.
// After a timeout, the calls that have not begun fail with it.
func runBatch(n int, do func(i int) error) []error {
	errs := make([]error, n)
	var timeout atomic.Pointer[error]
	var next atomic.Int64
	var wg boundary.Group
	for range min(n, parallel) {
		wg.Go(func() {
			for {
				i := int(next.Add(1) - 1)
				if i >= n {
					return
				}
				if err := timeout.Load(); err != nil {
					errs[i] = *err
					continue
				}
				errs[i] = do(i)
				if errors.Is(errs[i], context.DeadlineExceeded) {
					timeout.Store(&errs[i])
				}
			}
		})
	}
	wg.Wait()
	return errs
}

// findFailure returns the first failure among the results of a batch, or nil.
func findFailure(errs []error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}
