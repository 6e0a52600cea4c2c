package junk

import (
	"context"
	"math"
	"strconv"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
)

const (
	// renewalInterval is the usual time between two renewals, and earlyRenewal the time after one
	// that needs it sooner.
	renewalInterval = 24 * time.Hour
	earlyRenewal    = time.Hour
)

// findRenewalInterval returns the longest time between two renewals. It leaves half of erase_within
// for the renewal itself, and for its failures.
func (t *Trainer) findRenewalInterval() time.Duration {
	return min(renewalInterval, t.cfg.EraseWithin()/2)
}

func (t *Trainer) isRenewalDue() bool {
	if t.current == nil || t.current.groups != len(t.cfg.Groups.Mail()) {
		return true
	}
	age := t.cfg.now().Sub(t.current.begun)
	if !t.state.isRenewable { // nothing is erased, and each renewal gives every account a new share
		return age >= renewalInterval
	}
	if t.current.isSuspect && t.cfg.now().Sub(t.suspectRenewed) >= earlyRenewal {
		return true
	}
	return age >= t.findRenewalInterval() || (t.current.needsEarlyRenewal && age >= earlyRenewal)
}

// renewClassifier teaches a new sample of stored mail. With our configuration, the result replaces the
// classifier, which judges until then. An operator's own classifier only gets the lessons.
func (t *Trainer) renewClassifier(ctx context.Context, accounts *job.Batch) error {
	t.changeStats(func(s *TrainerStats) { s.Pending = 1 })
	if err := t.syncDirectory(ctx); err != nil {
		return err
	}
	if t.refillDeadline.IsZero() { // a refill that fails and starts over gets no more time
		t.refillDeadline = t.cfg.now().Add(maxRefillWait)
	}
	limit := time.AfterFunc(t.refillDeadline.Sub(t.cfg.now()), t.mail.release)
	defer limit.Stop()

	groups := t.cfg.Groups.Mail()
	isCurrent := t.syncGroups(ctx, groups)
	examined, err := t.cfg.Lookup.ListModSeqs()
	if err != nil {
		return err
	}
	g := newGeneration(t.state, examined, t.cfg.now())
	g.groups = len(groups)
	g.needsEarlyRenewal = !isCurrent
	sample, err := t.drawSample(accounts, g)
	if err != nil {
		return err
	}
	if !canJudge([classes]int{classWanted: len(sample[classWanted]), classJunk: len(sample[classJunk])}) {
		t.mail.release()
	}

	// The classes take turns too, so that the classifier can soon check the lessons.
	lessons := pool(sample[:]).drawLessons(math.MaxInt)
	if t.state.isRenewable {
		err = t.replaceClassifier(ctx, g, lessons)
	} else {
		err = t.teachLessons(ctx, g, lessons)
	}
	if err != nil {
		return err
	}
	if t.current != nil && t.current.isSuspect {
		t.suspectRenewed = g.begun
	}
	t.current = g
	t.refillDeadline = time.Time{}
	return nil
}

// mustHoldMail reports whether incoming mail should wait for a renewal that is due.
func (t *Trainer) mustHoldMail() bool {
	hasTime := t.refillDeadline.IsZero() || t.cfg.now().Before(t.refillDeadline)
	return t.state.isRenewable && !canJudge(t.state.learned) && hasTime
}

// syncDirectory waits until this node knows who has opted out or locked an account.
func (t *Trainer) syncDirectory(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	if err := t.cfg.Lookup.SyncDirectory(ctx); err != nil {
		return notCurrentError{err}
	}
	return nil
}

// syncGroups waits until this node knows all mail and deletions, and reports whether it does. A group
// that has stopped must not leave the others without a filter, and has conditions of its own.
func (t *Trainer) syncGroups(ctx context.Context, groups []cluster.GroupID) bool {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	isCurrent := true
	for _, g := range groups {
		if t.cfg.Lookup.Sync(ctx, g) != nil {
			isCurrent = false
		}
	}
	return isCurrent
}

// notCurrentError means that this node lacks a majority or lags, which has conditions of its own.
type notCurrentError struct{ error }

// replaceClassifier teaches lessons to an empty classifier, and then lets that one judge.
func (t *Trainer) replaceClassifier(ctx context.Context, g *generation, lessons []lesson) error {
	name := strconv.FormatInt(g.begun.UnixNano(), 10)
	teachAnew := func() error {
		if err := t.controller.beginGeneration(ctx, name); err != nil {
			return err
		}
		return t.teachLessons(ctx, g, lessons)
	}
	if err := teachAnew(); err != nil {
		return err
	}
	if excluded := g.excludeMostlyWrong(); excluded != nil {
		t.cfg.Log.Info("junk: accounts whose lessons contradict the others are left out until the next renewal", "accounts", excluded)
		if err := teachAnew(); err != nil {
			return err
		}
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
		"accounts", len(g.teachers), "took", t.cfg.now().Sub(g.begun).Round(time.Second))
	return nil
}

// mayKeepClassifier reports whether the next renewal would still erase the active classifier in time.
// The name of its generation is the time of its sample.
func (t *Trainer) mayKeepClassifier() bool {
	nanoseconds, err := strconv.ParseInt(t.state.generation, 10, 64)
	if err != nil {
		return false
	}
	age := t.cfg.now().Sub(time.Unix(0, nanoseconds))
	return age >= 0 && age < t.cfg.EraseWithin()-2*t.findRenewalInterval()
}
