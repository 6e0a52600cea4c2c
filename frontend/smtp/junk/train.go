package junk

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net/http"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// readTimeout bounds one wait for the mail store.
	readTimeout = 20 * time.Second
	// accountsPerStep bounds the changed accounts that one step reads.
	accountsPerStep = 200
	// teachersPerStep bounds those of them that have lessons, which wait in memory.
	teachersPerStep = 25
	// statisticsInterval is the time between two looks at an operator's own rspamd, which logs each.
	statisticsInterval = time.Minute
	// quickRetry is the pause of a trainer that waits for Redis, or for its node to catch up.
	quickRetry = 250 * time.Millisecond
)

// TrainerConfig configures a Trainer. Only Password may be empty.
type TrainerConfig struct {
	Lookup *lookup.Reader
	Feed   *change.Feed
	Groups cluster.Groups
	Log    *slog.Logger
	// EraseWithin returns the time within which the classifier must forget deleted mail.
	EraseWithin func() time.Duration

	Controller string // rspamd's controller: host:port or unix:path
	Password   string

	now func() time.Time // the clock; only tests set it
}

// TrainerStats describe a Trainer and its classifier.
type TrainerStats struct {
	// Junk and Wanted count the lessons that rspamd has learned, and Skipped the others.
	Junk, Wanted, Skipped uint64
	Renewals              uint64
	// Pending is the number of lessons or changed accounts that wait. It is 0 only if no work is left.
	Pending int
	// Err is why training is stalled, or nil.
	Err error

	// KnownJunk and KnownWanted are the messages that the classifier holds now. It judges once it
	// has got NeededJunk and NeededWanted more. All four are 0 until rspamd has answered.
	KnownJunk, KnownWanted   int
	NeededJunk, NeededWanted int
	// HasJudged is set if a classifier of our configuration has had enough lessons at some time.
	HasJudged bool
	// IsRedisDown is set while rspamd runs with our configuration, but cannot reach its classifier.
	IsRedisDown bool
	// IsRefilling is set while a classifier of our configuration waits for its first sample.
	IsRefilling bool
	// LacksStorage is set if rspamd has nowhere to keep lessons.
	LacksStorage bool
}

func (s *TrainerStats) countLesson(class class, result lessonResult) {
	switch {
	case result != learned:
		s.Skipped++
	case class == classJunk:
		s.Junk++
	default:
		s.Wanted++
	}
}

// Trainer teaches this node's rspamd from the mail that users have sorted. It keeps nothing on disk:
// it begins with a sample of stored mail, follows the changes, and starts over each day.
// Step must not run beside itself.
type Trainer struct {
	cfg        TrainerConfig
	controller controller
	finder     lessonFinder
	changes    *change.Subscription

	changed       map[mailstore.AccountID]bool
	hasLostEvents bool
	state         classifierState
	stateRead     time.Time   // zero if the state is in doubt
	current       *generation // nil while the classifier needs a sample
	// suspectRenewed is when a suspect generation was last replaced. Users can cause that, so it has a bound.
	suspectRenewed time.Time

	refillDeadline time.Time
	mail           mailHold

	mu    sync.Mutex
	stats TrainerStats
}

// NewTrainer returns a Trainer, which must be closed.
func NewTrainer(cfg TrainerConfig) *Trainer {
	if cfg.now == nil {
		cfg.now = time.Now
	}
	t := &Trainer{
		cfg:        cfg,
		controller: controller{newRspamd(cfg.Controller), cfg.Password},
		finder:     lessonFinder{lookup: cfg.Lookup, moves: moveLogs{}, now: cfg.now},
		changes:    cfg.Feed.Subscribe(0),
		changed:    map[mailstore.AccountID]bool{},
		stats:      TrainerStats{Pending: 1},
	}
	t.mail.hold()
	return t
}

// Close ends the Trainer's subscription to changes, and lets waiting mail pass.
func (t *Trainer) Close() {
	t.changes.Close()
	t.mail.release()
}

// Stats returns the counters and the state of the classifier.
func (t *Trainer) Stats() TrainerStats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.stats
}

func (t *Trainer) changeStats(edit func(*TrainerStats)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	edit(&t.stats)
}

// Step renews the classifier if that is due, and otherwise teaches the lessons in changed accounts. An error
// that stalls the training is tolerated, because Stats reports it.
func (t *Trainer) Step(ctx context.Context) (job.Result, error) {
	accounts := job.NewBatch(ctx, "account", readTimeout)
	err := boundary.Run(boundary.Junk, func() error { return t.trainClassifier(ctx, accounts) })
	if _, isBehind := errors.AsType[notCurrentError](err); isBehind {
		return job.Result{Idle: true, Next: quickRetry}, nil // a hold lasts, since no recipient is accepted now
	}
	t.mail.release()
	t.changeStats(func(s *TrainerStats) { s.Err = err })
	if err != nil {
		t.stateRead = time.Time{}
		if t.Stats().IsRedisDown { // it will return empty
			return job.Result{Next: quickRetry}, job.Tolerate(err)
		}
		return job.Result{}, job.Tolerate(err)
	}
	t.collectEvents()
	pending := len(t.changed)
	if t.hasLostEvents || t.isRenewalDue() {
		pending++
	}
	t.changeStats(func(s *TrainerStats) { s.Pending = pending })
	return job.Result{}, accounts.Err()
}

func (t *Trainer) trainClassifier(ctx context.Context, accounts *job.Batch) error {
	t.collectEvents()
	if err := t.checkClassifier(ctx); err != nil {
		return err
	}
	isDue := t.isRenewalDue()
	if isDue && t.mustHoldMail() {
		t.mail.hold()
	} else {
		t.mail.release()
	}
	// This comes after the hold, so that no message passes between the two.
	t.changeStats(func(s *TrainerStats) { s.IsRedisDown = false })
	if isDue {
		return t.renewClassifier(ctx, accounts)
	}
	return t.teachChanges(ctx, accounts)
}

// checkClassifier reads the classifier's state, and asks for a sample if it has lost its lessons.
func (t *Trainer) checkClassifier(ctx context.Context) error {
	readState := t.controller.readState
	if !t.state.isRenewable && !t.stateRead.IsZero() {
		if t.cfg.now().Sub(t.stateRead) < statisticsInterval {
			return nil
		}
		readState = t.controller.readStatistics // it would log our endpoint as an error
	}
	state, err := readState(ctx)
	if err != nil {
		t.changeStats(func(s *TrainerStats) { s.IsRedisDown = errors.Is(err, statusError(http.StatusServiceUnavailable)) })
		return err
	}
	isSame := state.isRenewable == t.state.isRenewable && state.generation == t.state.generation &&
		state.hasStorage == t.state.hasStorage
	hasShrunk := 2*sumLessons(state.learned) < sumLessons(t.state.learned)
	if !isSame || hasShrunk {
		t.current = nil
	}
	t.setState(state)
	return nil
}

func sumLessons(counts [classes]int) int { return counts[classWanted] + counts[classJunk] }

func (t *Trainer) setState(state classifierState) {
	t.state = state
	t.stateRead = t.cfg.now()
	t.changeStats(func(s *TrainerStats) {
		s.KnownJunk = state.learned[classJunk]
		s.KnownWanted = state.learned[classWanted]
		s.NeededJunk = max(0, minLearned-s.KnownJunk)
		s.NeededWanted = max(0, minLearned-s.KnownWanted)
		s.HasJudged = s.HasJudged || (state.isRenewable && canJudge(state.learned))
		s.IsRefilling = state.isRenewable && state.generation == ""
		s.LacksStorage = !state.hasStorage
	})
}

// collectEvents notes the accounts that have changed.
func (t *Trainer) collectEvents() {
	for _, event := range t.changes.Take() {
		if event.Account == 0 {
			t.hasLostEvents = t.hasLostEvents || event.Reset
		} else {
			t.changed[event.Account] = true
		}
	}
}

// recoverLostEvents finds the changed accounts after a snapshot, or after more events than the feed keeps.
func (t *Trainer) recoverLostEvents() error {
	if !t.hasLostEvents {
		return nil
	}
	all, err := t.cfg.Lookup.ListModSeqs()
	if err != nil {
		return err
	}
	for id, modSeq := range all {
		if modSeq > t.current.examined[id] {
			t.changed[id] = true
		}
	}
	t.hasLostEvents = false
	return nil
}

// teachChanges teaches the new lessons of some changed accounts. If it fails, they stay changed.
func (t *Trainer) teachChanges(ctx context.Context, accounts *job.Batch) error {
	if err := t.recoverLostEvents(); err != nil {
		return err
	}
	g := t.current
	var found pool
	examined := map[mailstore.AccountID]mailstore.ModSeq{}
	for id := range t.changed {
		if len(examined) == accountsPerStep || len(found) == teachersPerStep {
			break
		}
		accounts.Do(id, func(ctx context.Context) error {
			all, upTo, err := t.finder.listLessons(ctx, id, g.examined[id])
			if err != nil {
				return err
			}
			examined[id] = upTo
			// A user who has just read a message in Junk may be about to rescue it.
			all = slices.DeleteFunc(all, func(l lesson) bool { return l.basis == uncontested || !g.admitLesson(l) })
			if len(all) > 0 {
				found = append(found, all)
			}
			return nil
		})
	}
	if err := t.teachLessons(ctx, g, found.drawLessons(math.MaxInt)); err != nil {
		return err
	}
	for id, upTo := range examined {
		g.examined[id] = upTo
		delete(t.changed, id)
	}
	if len(found) == 0 {
		return nil
	}
	return t.checkClassifier(ctx)
}
