package job

import (
	"time"

	"altmail.se/altmail/cluster/host/condition"
)

// The conditions of jobs. Their texts quote no error, because errors may name users.
var (
	Failing = condition.Define(condition.Kind{
		Code:     "job_failing",
		Severity: condition.Warning,
		Subject:  "the job",
		Meaning:  "A background job has panicked, or has failed at least three times in a row over 30 seconds. It may fail for only one account.",
		Remedy:   "Read the reason on that node with `journalctl -u altmail -g job=NAME`. The condition ends with the job's next success.",
	})
	Overdue = condition.Define(condition.Kind{
		Code:     "job_overdue",
		Severity: condition.Warning,
		Subject:  "the job",
		Meaning:  "A background job has made no progress within its limit.",
		Remedy:   "Check that node's disk with `dmesg`. If the condition lasts, run `systemctl restart altmail` there.",
	})
)

const (
	// A job keeps failing when it has failed minFailures times in a row, over at least minFailingTime.
	minFailures    = 3
	minFailingTime = 30 * time.Second
	// returnTime is how long a cancelled run may take to return. It may only have waited for a majority.
	returnTime = 10 * time.Second
)

// streak describes the failures since a job's last success.
type streak struct {
	failures    int
	first, last time.Time
	panicked    bool // in any of them
	stalled     bool // in the last one
}

func (s *streak) addFailure(now time.Time, level severity, stalled bool) {
	if level == tolerated { // the job's own part has worked
		*s = streak{}
		return
	}
	if s.failures == 0 {
		s.first = now
	}
	s.failures++
	s.last = now
	s.panicked = s.panicked || level == panicked
	s.stalled = stalled
}

// ListConditions returns a condition for each job that keeps failing or is overdue. It does not
// wait for any job.
func (r *Runner) ListConditions() (out []condition.Condition) {
	for _, w := range r.listWorkers() {
		if c, ok := w.findCondition(); ok {
			out = append(out, c)
		}
	}
	return out
}

func (w *worker) findCondition() (condition.Condition, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.streak
	hangs := w.running != nil && w.running.measureSilence() >= w.Limit+returnTime
	switch {
	case hangs || s.stalled:
		return Overdue.New(w.Name, "its job %s, which %s, makes no progress; "+
			"check the disk (dmesg), and if this lasts run there: systemctl restart altmail", w.Name, w.Purpose), true
	case s.panicked:
		return Failing.New(w.Name, "its job %s, which %s, fails because of a bug; "+
			"report it with the output of journalctl -u altmail -g panic", w.Name, w.Purpose), true
	case s.failures >= minFailures && s.last.Sub(s.first) >= minFailingTime:
		return Failing.New(w.Name, "its job %s, which %s, keeps failing; "+
			"for the reason run there: journalctl -u altmail -g job=%[1]s", w.Name, w.Purpose), true
	}
	return condition.Condition{}, false
}

// Stats are a job's counters since it started. Idle runs are not counted.
type Stats struct {
	Name           string
	Runs, Failures uint64
	LastSuccess    time.Time // zero before the first
}

// ListStats returns the counters of all jobs.
func (r *Runner) ListStats() (out []Stats) {
	for _, w := range r.listWorkers() {
		w.mu.Lock()
		out = append(out, w.stats)
		w.mu.Unlock()
	}
	return out
}
