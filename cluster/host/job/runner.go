package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
)

// DefaultLimit is the default of Job.Limit.
const DefaultLimit = 5 * time.Minute

const (
	defaultRetry = time.Second
	maxDoublings = 4
	// logEvery is the least time between two logged failures of one job.
	logEvery = time.Minute
	// interimEvery is the least time between two failures that count before their run has ended.
	interimEvery = time.Minute
	// A job yields for at most maxYield in each yieldPeriod, because strangers can keep a node busy.
	maxYield    = time.Minute
	yieldPeriod = 5 * time.Minute
	yieldStep   = time.Second
)

// Runner runs jobs and knows their state. The zero value is ready for use.
type Runner struct {
	// Log gets the failures. Default: slog's default logger.
	Log *slog.Logger
	// CheckCluster returns an error while this node cannot commit. Cluster status shows the reason,
	// so a job that finds the cluster unavailable at such a time yields no condition.
	CheckCluster func(context.Context) error
	// IsBusy, if set, reports whether clients need the CPU now; see Job.Yields.
	IsBusy func() bool

	mu      sync.Mutex
	workers []*worker
}

// Start runs jobs until ctx ends. It closes the channel when all of them have returned.
func (r *Runner) Start(ctx context.Context, jobs ...Job) <-chan struct{} {
	var running sync.WaitGroup
	for _, j := range jobs {
		w := r.addWorker(j)
		running.Go(func() {
			w.repeatRuns(ctx)
			r.removeWorker(w)
		})
	}
	done := make(chan struct{})
	go func() {
		running.Wait()
		close(done)
	}()
	return done
}

func (r *Runner) addWorker(j Job) *worker {
	j.Retry = cmp.Or(j.Retry, defaultRetry)
	j.Limit = cmp.Or(j.Limit, DefaultLimit)
	w := &worker{
		Job:          j,
		log:          cmp.Or(r.Log, slog.Default()).With("job", j.Name),
		checkCluster: r.CheckCluster,
		isBusy:       r.IsBusy,
		stats:        Stats{Name: j.Name},
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.workers = append(r.workers, w)
	return w
}

func (r *Runner) removeWorker(w *worker) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.workers = slices.DeleteFunc(r.workers, func(other *worker) bool { return other == w })
}

func (r *Runner) listWorkers() []*worker {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.workers)
}

// worker runs one job.
type worker struct {
	Job
	log          *slog.Logger
	checkCluster func(context.Context) error
	isBusy       func() bool

	// Only the job's goroutine uses these.
	needsReset bool
	doublings  int
	yieldBegan time.Time     // the start of the current yieldPeriod
	yielded    time.Duration // since then

	mu      sync.Mutex
	stats   Stats
	streak  streak
	running *watchdog // nil between runs
	interim time.Time // when the run began, or its last interim failure counted
	logged  time.Time // when a failure was last logged
}

type workerKey struct{}

// pause is the time between two runs.
type pause struct {
	length time.Duration // 0 is endless
	least  time.Duration // in spite of Wake
}

func (w *worker) repeatRuns(ctx context.Context) {
	ctx = context.WithValue(ctx, workerKey{}, w)
	for w.yieldToClients(ctx) {
		next := w.runOnce(ctx)
		w.awaitTurn(ctx, next)
	}
	w.resetJob()
}

// Yield reports progress, and in a job with Yields then waits as before a run. Call it between the pieces
// of long work, on the step's own goroutine, and without a lock or a snapshot.
func Yield(ctx context.Context) {
	ReportProgress(ctx)
	w, ok := ctx.Value(workerKey{}).(*worker)
	_, hasDeadline := ctx.Deadline() // a wait would use up the time of a call
	if ok && !hasDeadline {
		w.yieldToClients(ctx)
	}
}

// yieldToClients waits while the node is busy, and reports whether the job goes on. The wait counts as
// progress, so it cannot make the job overdue.
func (w *worker) yieldToClients(ctx context.Context) bool {
	for w.Yields && w.isBusy != nil && w.isBusy() && !isRelieved(w.When) {
		if time.Since(w.yieldBegan) >= yieldPeriod {
			w.yieldBegan = time.Now()
			w.yielded = 0
		}
		if w.yielded >= maxYield || !cluster.Sleep(ctx, yieldStep) {
			break
		}
		w.yielded += yieldStep
		ReportProgress(ctx)
	}
	return ctx.Err() == nil
}

// runOnce calls the step if this node is responsible, and records the outcome.
func (w *worker) runOnce(ctx context.Context) pause {
	runCtx, dog := startWatchdog(ctx, w.Limit, w.When)
	defer dog.stop()
	w.setRunning(dog)
	defer w.setRunning(nil)

	var result Result
	isResponsible := true
	err := boundary.Run(boundary.Job, func() (err error) {
		isResponsible = w.When == nil || w.When()
		if isResponsible {
			w.needsReset = true
			result, err = w.Step(runCtx)
		}
		return err
	})
	cause := context.Cause(runCtx)
	if !isResponsible || errors.Is(cause, errRelieved) || ctx.Err() != nil {
		w.resetJob()
		return pause{length: w.Every, least: w.Gap}
	}

	err = errors.Join(cause, err)
	if err == nil {
		if !result.Idle {
			w.doublings = 0
			w.recordSuccess()
		}
		return pause{length: cmp.Or(result.Next, w.Every), least: w.Gap}
	}
	w.countFailure()
	backoff := w.Retry // so that the work resumes soon after an outage
	if !w.isOutage(ctx, err) {
		w.recordFailure(err, cause != nil)
		backoff <<= w.doublings
		w.doublings = min(w.doublings+1, maxDoublings)
	}
	return pause{length: cmp.Or(result.Next, backoff), least: max(w.Gap, w.Retry)}
}

// awaitTurn returns when a pause is over, or if the job has failures to forget.
func (w *worker) awaitTurn(ctx context.Context, p pause) {
	began := time.Now()
	var due, woken <-chan time.Time
	if p.length >= time.Second {
		due = cluster.Tick(p.length)
	} else if p.length > 0 {
		due = time.After(p.length)
	}
	wake := w.Wake
	for {
		var recheck <-chan time.Time
		if w.When != nil && w.hasFailed() {
			recheck = cluster.Tick(whenEvery)
		}
		select {
		case <-ctx.Done():
			return
		case <-due:
			return
		case <-woken:
			return
		case <-wake:
			wake = nil
			woken = time.After(p.least - time.Since(began))
		case <-recheck:
			if isRelieved(w.When) {
				return
			}
		}
	}
}

// resetJob forgets the failures and the state of a job that this node no longer runs.
func (w *worker) resetJob() {
	if w.needsReset && w.Reset != nil {
		boundary.Contain(boundary.Job, w.Reset)
	}
	w.needsReset = false
	w.doublings = 0
	w.mu.Lock()
	defer w.mu.Unlock()
	w.streak = streak{}
}

func (w *worker) setRunning(dog *watchdog) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.running = dog
	w.interim = time.Now()
}

func (w *worker) hasFailed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.streak.failures > 0
}

// isOutage reports whether an error is explained by a cluster that cannot commit.
func (w *worker) isOutage(ctx context.Context, err error) bool {
	if w.checkCluster == nil || rateError(err) != unavailable {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*cluster.CallTimeout)
	defer cancel()
	outage := w.checkCluster(ctx)
	if outage != nil {
		w.log.Debug("a background job waits for the cluster", "err", outage)
	}
	return outage != nil
}

func (w *worker) recordSuccess() {
	w.mu.Lock()
	wasLogged := w.streak.failures > 0 && !w.logged.Before(w.streak.first)
	w.streak = streak{}
	w.stats.Runs++
	w.stats.LastSuccess = time.Now()
	w.mu.Unlock()
	if wasLogged {
		w.log.Info("a background job works again")
	}
}

func (w *worker) countFailure() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stats.Runs++
	w.stats.Failures++
}

// recordFailure adds a failure to the streak, and logs it if that is due.
func (w *worker) recordFailure(err error, stalled bool) {
	now := time.Now()
	w.mu.Lock()
	w.streak.addFailure(now, rateError(err), stalled)
	mayLog := now.Sub(w.logged) >= logEvery
	if mayLog {
		w.logged = now
	}
	w.mu.Unlock()
	if mayLog {
		w.log.Warn("a background job failed and will run again", "err", fmt.Sprintf("%.1000s", err))
	}
}

// recordInterimFailure counts the failure of an item in a long run. A run in which thousands of
// items time out would otherwise be silent for hours.
func (w *worker) recordInterimFailure(ctx context.Context, err error) {
	if rateError(err) == tolerated || ctx.Err() != nil {
		return
	}
	w.mu.Lock()
	isDue := time.Since(w.interim) >= interimEvery
	if isDue {
		w.interim = time.Now()
	}
	w.mu.Unlock()
	if isDue && !w.isOutage(ctx, err) {
		w.recordFailure(err, false)
	}
}
