package junk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/boundary"
	"altmail.se/altmail/cluster/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// groupLimit is how long the lessons of one group may take without progress.
	groupLimit = 2 * learnTimeout
	// giveUpAfter is how long one lesson may hold up the others while rspamd is reachable.
	giveUpAfter = time.Hour
	// maxLesson is the size of the largest message that is taught.
	maxLesson = 10 << 20
)

// Progress holds the number of the last finished lesson of each mail group.
type Progress map[cluster.GroupID]uint64

// TrainerConfig configures a Trainer. Only Password may be empty.
type TrainerConfig struct {
	Lookup *lookup.Reader
	Groups func() []cluster.GroupID
	Log    *slog.Logger

	Controller string // rspamd's controller: host:port or unix:path
	Password   string

	// Progress is the value that was last saved. Save stores it durably on this node.
	Progress Progress
	Save     func(Progress) error
}

// TrainerStats are a Trainer's counters.
type TrainerStats struct {
	Junk, Wanted uint64 // messages that rspamd learned
	Skipped      uint64
	Err          error // why training is stalled, or nil
}

// Trainer teaches this node's rspamd the moves into and out of Junk, in their order.
type Trainer struct {
	cfg    TrainerConfig
	rspamd rspamd
	stuck  map[cluster.GroupID]time.Time // since when the group's next lesson has failed
	dirty  bool                          // the progress is not saved

	mu    sync.Mutex
	stats TrainerStats
}

// NewTrainer returns a Trainer.
func NewTrainer(cfg TrainerConfig) *Trainer {
	return &Trainer{cfg: cfg, rspamd: newRspamd(cfg.Controller), stuck: map[cluster.GroupID]time.Time{}}
}

// Stats returns the counters.
func (t *Trainer) Stats() TrainerStats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.stats
}

// TeachLessons teaches all new lessons. Its errors are tolerated, because Stats reports them.
func (t *Trainer) TeachLessons(ctx context.Context) error {
	groups := job.NewBatch(ctx, "group", groupLimit)
	for _, g := range t.cfg.Groups() {
		groups.Do(g, func(ctx context.Context) error { return t.teachGroup(ctx, g) })
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stats.Err = groups.Err()
	return job.Tolerate(t.stats.Err)
}

func (t *Trainer) teachGroup(ctx context.Context, g cluster.GroupID) error {
	for {
		job.ReportProgress(ctx)
		if err := t.saveProgress(); err != nil {
			return err
		}
		lesson, found, err := t.cfg.Lookup.Lesson(g, t.cfg.Progress[g])
		if err != nil {
			return err
		}
		if !found || ctx.Err() != nil {
			return nil
		}

		learned := false
		err = boundary.Run(boundary.Junk, func() (err error) {
			learned, err = t.teachMessage(ctx, lesson)
			return err
		})
		if err != nil {
			retry := t.noteFailure(g, err)
			if retry {
				return err
			}
			t.cfg.Log.Warn("junk: a message is left out of training", "group", g, "err", err)
		}

		delete(t.stuck, g)
		t.cfg.Progress[g] = lesson.Number
		t.dirty = true
		t.countLesson(lesson, learned)
	}
}

// saveProgress saves the progress if it has changed.
func (t *Trainer) saveProgress() error {
	if !t.dirty {
		return nil
	}
	if err := t.cfg.Save(t.cfg.Progress); err != nil {
		return fmt.Errorf("save the progress: %w", err)
	}
	t.dirty = false
	return nil
}

// noteFailure notes that a group's next lesson has failed, and reports whether to try it again.
// An outage is not the lesson's fault, so it restarts the time until the lesson is given up.
func (t *Trainer) noteFailure(g cluster.GroupID, err error) (retry bool) {
	if isOutage(err) || t.stuck[g].IsZero() {
		t.stuck[g] = time.Now()
	}
	return time.Since(t.stuck[g]) < giveUpAfter && !boundary.IsPanic(err)
}

func (t *Trainer) countLesson(lesson mailstore.Lesson, learned bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !learned:
		t.stats.Skipped++
	case lesson.Junk:
		t.stats.Junk++
	default:
		t.stats.Wanted++
	}
}

// isOutage reports whether an error cannot be the fault of one message.
func isOutage(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return true
	}
	return errors.Is(err, cluster.ErrUnavailable) ||
		errors.Is(err, statusError(http.StatusUnauthorized)) ||
		errors.Is(err, statusError(http.StatusForbidden))
}

// teachMessage sends one message to rspamd. It skips deleted mail and locked accounts.
func (t *Trainer) teachMessage(ctx context.Context, l mailstore.Lesson) (learned bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, learnTimeout)
	defer cancel()
	defer func() {
		if errors.Is(err, mailstore.ErrNoAccount) || errors.Is(err, mailstore.ErrExpunged) ||
			errors.Is(err, mailstore.ErrLocked) {
			err = nil
		}
	}()
	a, err := t.cfg.Lookup.Open(ctx, l.Account)
	if err != nil {
		return false, err
	}
	if a.Locked() {
		return false, nil
	}
	c, err := a.ReadContent(l.Content)
	if err != nil {
		return false, err
	}
	if c.Size > maxLesson {
		return false, nil
	}
	body, err := a.OpenBody(ctx, c)
	if err != nil {
		return false, err
	}
	defer body.Close()
	// The prefix is left out: it holds the earlier verdict and the account's address.
	start := int64(len(c.Prefix))
	text := io.NewSectionReader(body, start, body.Size()-start)
	return t.rspamd.learnMessage(ctx, t.cfg.Password, l.Junk, text, text.Size())
}
