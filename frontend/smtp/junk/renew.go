package junk

import (
	"context"
	"math"
	"strconv"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/job"
)

const (
	// renewalInterval is the usual time between two renewals, and earlyRenewal the time after one
	// that has left lessons out.
	renewalInterval = 24 * time.Hour
	earlyRenewal    = time.Hour
	// maxRefillWait is how long incoming mail waits while an empty classifier is taught. Its sender
	// waits for ten minutes (RFC 5321 section 4.5.3.2.6).
	maxRefillWait = 2 * time.Minute
)

// findRenewalInterval returns the longest time between two renewals. It leaves half of erase_within
// for the renewal itself, and for its failures.
func (t *Trainer) findRenewalInterval() time.Duration {
	return min(renewalInterval, t.cfg.EraseWithin()/2)
}

func (t *Trainer) isRenewalDue() bool {
	if t.current == nil || t.current.groups != len(t.cfg.Groups()) {
		return true
	}
	age := t.cfg.Now().Sub(t.current.begun)
	if !t.state.isRenewable { // nothing is erased, and each renewal gives every account a new share
		return age >= renewalInterval
	}
	return age >= t.findRenewalInterval() || (t.current.isIncomplete && age >= earlyRenewal)
}

// renewClassifier teaches a new sample of stored mail. With our configuration, the result replaces the
// classifier, which judges until then. An operator's own classifier only gets the lessons.
func (t *Trainer) renewClassifier(ctx context.Context, accounts *job.Batch) error {
	t.changeStats(func(s *TrainerStats) { s.Pending = 1 })
	if t.state.isRenewable && !canJudge(t.state.learned) {
		t.holdMail()
	}
	defer t.releaseMail()
	groups := t.cfg.Groups()
	if err := t.syncGroups(ctx, groups); err != nil {
		t.refillDeadline = time.Time{} // the refill has not begun
		return err
	}
	examined, err := t.cfg.Lookup.ListModSeqs()
	if err != nil {
		return err
	}
	g := newGeneration(t.state, examined, t.cfg.Now())
	g.groups = len(groups)
	sample, err := t.drawSample(accounts, g)
	if err != nil {
		return err
	}
	if !canJudge([classes]int{classWanted: len(sample[classWanted]), classJunk: len(sample[classJunk])}) {
		t.releaseMail()
	}

	// The classes take turns too, so that the classifier can soon check the lessons.
	lessons := pool(sample[:]).draw(math.MaxInt)
	if t.state.isRenewable {
		err = t.replaceClassifier(ctx, g, lessons)
	} else {
		err = t.teachLessons(ctx, g, lessons)
	}
	if err != nil {
		return err
	}
	t.current = g
	t.refillDeadline = time.Time{}
	return nil
}

// syncGroups waits until this node knows all mail, deletions and choices of the users.
func (t *Trainer) syncGroups(ctx context.Context, groups []cluster.GroupID) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	if err := t.cfg.Lookup.SyncDirectory(ctx); err != nil {
		return notCurrentError{err}
	}
	for _, g := range groups {
		if err := t.cfg.Lookup.Sync(ctx, g); err != nil {
			return notCurrentError{err}
		}
	}
	return nil
}

// notCurrentError means that this node lacks a majority or lags, which has conditions of its own.
type notCurrentError struct{ error }

// replaceClassifier teaches lessons to an empty classifier, and then lets that one judge.
func (t *Trainer) replaceClassifier(ctx context.Context, g *generation, lessons []lesson) error {
	name := strconv.FormatInt(g.begun.UnixNano(), 10)
	if err := t.controller.beginGeneration(ctx, name); err != nil {
		return err
	}
	if err := t.teachLessons(ctx, g, lessons); err != nil {
		return err
	}
	g.classifier = activeClassifier
	if canJudge(t.state.learned) && !canJudge(g.learned) && t.mayKeepClassifier() {
		t.cfg.Log.Warn("junk: stored mail has too few lessons, so the classifier is renewed later",
			"junk", g.learned[classJunk], "wanted", g.learned[classWanted])
		return nil
	}
	state, err := t.controller.activateGeneration(ctx, name)
	if err != nil {
		return err
	}
	t.setState(state)
	t.changeStats(func(s *TrainerStats) { s.Renewals++ })
	t.cfg.Log.Info("junk: the classifier is renewed", "junk", state.learned[classJunk], "wanted", state.learned[classWanted],
		"accounts", len(g.teachers), "took", t.cfg.Now().Sub(g.begun).Round(time.Second))
	return nil
}

// mayKeepClassifier reports whether the next renewal would still erase the active classifier in time.
// The name of its generation is the time of its sample.
func (t *Trainer) mayKeepClassifier() bool {
	nanoseconds, err := strconv.ParseInt(t.state.generation, 10, 64)
	if err != nil {
		return false
	}
	age := t.cfg.Now().Sub(time.Unix(0, nanoseconds))
	return age >= 0 && age < t.cfg.EraseWithin()-2*t.findRenewalInterval()
}

// holdMail makes WaitForRefill wait. A refill that fails and starts over gets no more time.
func (t *Trainer) holdMail() {
	if t.refillDeadline.IsZero() {
		t.refillDeadline = t.cfg.Now().Add(maxRefillWait)
	}
	hold, release := context.WithTimeout(context.Background(), t.refillDeadline.Sub(t.cfg.Now()))
	t.releaseMail = release
	t.mu.Lock()
	defer t.mu.Unlock()
	t.refilled = hold.Done()
}

// WaitForRefill waits while an empty classifier is being taught from stored mail, as after a reboot,
// so that no spam passes meanwhile. It returns after at most two minutes, or when ctx ends.
func (t *Trainer) WaitForRefill(ctx context.Context) {
	t.mu.Lock()
	refilled := t.refilled
	t.mu.Unlock()
	if refilled == nil {
		return
	}
	select {
	case <-refilled:
	case <-ctx.Done():
	}
}
