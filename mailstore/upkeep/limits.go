package upkeep

import (
	"context"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/mailstore/body"
)

const (
	// minSlow is how long a task must take to count as slow. It keeps a very short
	// erase_within, or the catching up after a start, from causing warnings.
	minSlow = 15 * time.Minute
	// bytesPerBody is the most that a growing table of bodies takes for one.
	bytesPerBody = 41
)

// usage is what a node needs of its time and memory.
type usage struct {
	within time.Duration // store.erase_within
	uptime time.Duration
	// How long the oldest deleted data has been in the body store and the search index.
	bodies, search time.Duration
	// How long the last rewrite of the files and the last scrub took, or the running one.
	files, scrub time.Duration
	// Bytes; ram is 0 if it is unknown.
	table, cache, ram uint64
}

// limits watches the node's limits. The zero value is ready.
type limits struct {
	mu       sync.Mutex
	begun    map[string]time.Time     // of running tasks, by fact
	took     map[string]time.Duration // by their last complete run
	lowRAM   bool
	warnings []condition.Condition

	bodies, search heldWarning
}

// heldWarning keeps a warning about the age of deleted data on for erase_within after its
// cause, because that age falls with every step of erasure. A change of erase_within ends it.
type heldWarning struct{ within, until time.Duration } // until is an uptime

func (h *heldWarning) holdWarning(u usage, isLate bool) (isOn bool) {
	if isLate {
		h.within, h.until = u.within, u.uptime+u.within
	}
	return h.within == u.within && u.uptime < h.until
}

// timeTask runs a task and records how long it takes. It returns a panic as an error.
func (l *limits) timeTask(fact string, do func() error) error {
	l.mu.Lock()
	if l.begun == nil {
		l.begun = map[string]time.Time{}
		l.took = map[string]time.Duration{}
	}
	l.begun[fact] = time.Now()
	l.mu.Unlock()
	err := boundary.Run(boundary.Job, do)
	l.mu.Lock()
	defer l.mu.Unlock()
	// A run that failed shows only how long the task takes at least.
	took := time.Since(l.begun[fact])
	if err == nil || took > l.took[fact] {
		l.took[fact] = took
	}
	delete(l.begun, fact)
	return err
}

// measureTask returns how long a task's last run took, or the running one if that is longer.
func (l *limits) measureTask(fact string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if begun, ok := l.begun[fact]; ok {
		return max(l.took[fact], time.Since(begun))
	}
	return l.took[fact]
}

// updateWarnings warns of each limit of which three quarters are used.
func (l *limits) updateWarnings(u usage) {
	const remedy = "; use a faster disk, or raise store.erase_within (altmail config set)"
	var out []condition.Condition
	l.mu.Lock()
	defer l.mu.Unlock()

	// Reclaim begins at half of erase_within and plans for another quarter.
	bodiesLate := u.isSlow(u.bodies-u.within/2, u.within/2)
	if l.bodies.holdWarning(u, bodiesLate) {
		out = append(out, bodyErasureSlow.New("", "it may not erase deleted messages in time (altmail check --erased). "+
			"If its log has no reclaim error, its disk is too slow"+remedy))
	}

	// A rewrite must end before the next is due. The search index has two such periods.
	filesLate := u.isSlow(u.files, u.within/fileParts)
	searchLate := u.isSlow(u.search, 2*u.within/fileParts)
	if l.search.holdWarning(u, searchLate) || filesLate {
		out = append(out, stateErasureSlow.New("",
			"it may not erase deleted mail from its state and search index in time (altmail check --erased)"+remedy))
	}

	if u.isSlow(u.scrub, body.ScrubEvery) {
		out = append(out, scrubSlow.New("", "it needs most of a week, or more, for the weekly check of its disk; "+
			"use a faster disk, or move old mail to a bucket (altmail bucket attach, docs/capacity.md)"))
	}

	l.lowRAM = u.lacksMemory(l.lowRAM)
	if l.lowRAM {
		out = append(out, memoryLow.New("", "its table of messages and store.cache need most of its %d MiB of memory; "+
			"add memory, lower store.cache in its file, or move old mail to a bucket (altmail bucket attach, "+
			"docs/capacity.md)", u.ram>>20))
	}
	l.warnings = out
}

// isSlow reports whether a task has used more than three quarters of its limit. It is false while
// the task's time or the node's uptime is at most minSlow.
func (u usage) isSlow(took, limit time.Duration) bool {
	return took > minSlow && u.uptime > minSlow && took > limit/4*3
}

// lacksMemory reports whether the node needs more than three quarters of its memory. If it has
// warned already, the threshold is two thirds, so that the warning does not come and go.
func (u usage) lacksMemory(hasWarned bool) bool {
	// Twice the table leaves room for the Bloom filters and the garbage collector.
	need := 2*u.table + u.cache
	threshold := u.ram / 4 * 3
	if hasWarned {
		threshold = u.ram / 3 * 2
	}
	return u.ram > 0 && need > threshold
}

// CheckLimits updates the warnings.
func (r *Runner) CheckLimits(context.Context) error {
	if r.started.IsZero() {
		r.started = time.Now()
	}
	st := r.Bodies.Stats()
	u := usage{
		within: r.EraseWithin(),
		uptime: time.Since(r.started),
		bodies: st.OldestDead,
		search: time.Since(r.started),
		files:  r.limits.measureTask(filesFact),
		scrub:  r.limits.measureTask(scrubFact),
		table:  uint64(st.Bodies) * bytesPerBody,
		cache:  uint64(r.CacheBytes),
		ram:    uint64(ram.Limit()),
	}
	if at, ok := r.Indexer.Compared(); ok {
		u.search = time.Since(at)
	}
	r.limits.updateWarnings(u)
	return nil
}

// ListWarnings returns the lines of cluster status about limits that this node is close to.
func (r *Runner) ListWarnings() []condition.Condition {
	r.limits.mu.Lock()
	defer r.limits.mu.Unlock()
	return r.limits.warnings
}
