// Package job runs a node's background work, so that none of it fails in silence.
//
// A [Job] describes the work, and its step does it once. The [Runner] owns the tick, leadership,
// backoff, the panic boundary, the log line, the counters and the conditions of cluster status. A
// step that works on many accounts, domains or groups uses a [Batch], so that the failure of one
// does not stop the others. docs/design/jobs.md has the design.
package job

import (
	"context"
	"time"
)

// Job describes one kind of background work. Name, Purpose and Step are required. A job runs for
// the first time when it starts, and never beside itself.
type Job struct {
	// Name is the subject of the job's conditions and the label of its metrics. It never changes.
	Name string
	// Purpose completes the sentence "The job ...", for the operator.
	Purpose string
	Step    Step

	// Every is the pause between two runs. If it is 0, only Wake, Result.Next and a failure cause
	// another run.
	Every time.Duration
	// Wake ends a pause early, but not before Gap has passed since the last run.
	Wake <-chan struct{}
	Gap  time.Duration
	// Retry is the pause after a failure, during which Wake waits too. After further failures the
	// pause doubles, up to 16 times Retry. Default: 1 s.
	Retry time.Duration
	// Limit is how long a run may take without progress; see ReportProgress. Then it is cancelled,
	// and the job is overdue. Default: 5 min.
	Limit time.Duration
	// Yields marks work that can wait: a run does not begin while Runner.IsBusy, within a bound.
	Yields bool

	// When reports whether this node is responsible, for example as a leader. If that ends, the
	// run is cancelled and the job's failures are forgotten. When may be called beside Step.
	When func() bool
	// Reset discards what Step keeps between runs. It is called when this node's responsibility or
	// the job ends, and never beside Step.
	Reset func()
}

// Step does a job's work once. It must return when ctx ends, and release what it holds by defer.
// Its Result also applies if it returns an error.
type Step func(ctx context.Context) (Result, error)

// Result is what a step reports besides its error.
type Result struct {
	// Idle means that the work was not tried, for example because it is not due. Such a run is no
	// success, so it does not hide an earlier failure.
	Idle bool
	// Next, unless it is 0, is the pause before the next run. It replaces Every and the backoff.
	Next time.Duration
}

// AtOnce is the Result.Next of a step that has more to do.
const AtOnce = time.Nanosecond

// NewStep returns the step for work that is tried in full at each run.
func NewStep(work func(context.Context) error) Step {
	return func(ctx context.Context) (Result, error) { return Result{}, work(ctx) }
}

// Signal is a channel for Job.Wake.
type Signal chan struct{}

// NewSignal returns a Signal that keeps one wake-up.
func NewSignal() Signal { return make(Signal, 1) }

// Send wakes the job. It does not block.
func (s Signal) Send() {
	select {
	case s <- struct{}{}:
	default:
	}
}
