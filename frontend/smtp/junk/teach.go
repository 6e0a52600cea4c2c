package junk

import (
	"context"
	"errors"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
)

// maxLessonSize is how many bytes of a message are taught. Its text usually precedes its attachments.
const maxLessonSize = 128 << 10

// teachLessons teaches those of the lessons that the generation admits. It fails only if rspamd can
// learn nothing. A lesson that fails by itself is left out, so that no user can stop the training.
func (t *Trainer) teachLessons(ctx context.Context, g *generation, lessons []lesson) error {
	for i, l := range lessons {
		job.ReportProgress(ctx)
		t.changeStats(func(s *TrainerStats) { s.Pending = len(lessons) - i })
		if !g.admitLesson(l) {
			continue
		}
		result, err := t.teachLesson(ctx, g, l)
		if err != nil {
			return err
		}
		g.recordLesson(l, result)
		t.changeStats(func(s *TrainerStats) { s.countLesson(l.class, result) })
	}
	return nil
}

func (t *Trainer) teachLesson(ctx context.Context, g *generation, l lesson) (lessonResult, error) {
	var text []byte
	err := boundary.Run(boundary.Junk, func() (err error) {
		text, err = t.readText(ctx, g, l)
		return err
	})
	switch {
	case ctx.Err() != nil:
		return skipped, ctx.Err()
	case errors.Is(err, mailstore.ErrNoAccount), errors.Is(err, mailstore.ErrExpunged), errors.Is(err, mailstore.ErrLocked):
		return skipped, nil
	case g.avoidsBucket && errors.Is(err, cluster.ErrNotHere):
		return skipped, nil
	case err != nil:
		g.avoidsBucket = g.avoidsBucket || errors.Is(err, mailstore.ErrBucket) || errors.Is(err, context.DeadlineExceeded)
		g.needsEarlyRenewal = true
		t.recordFailure(g, l, err)
		return skipped, nil
	case len(text) == 0:
		return skipped, nil
	}

	result, failure := t.offerText(ctx, g, l, text)
	if failure == nil {
		return result, nil
	}
	if err := t.controller.proveLearning(ctx, t.state); err != nil {
		return skipped, err
	}
	// rspamd works, so either it has just restarted, or the message is at fault.
	result, failure = t.offerText(ctx, g, l, text)
	if failure != nil {
		t.recordFailure(g, l, failure)
	}
	return result, nil
}

func (t *Trainer) recordFailure(g *generation, l lesson, err error) {
	g.findTeacher(l.account).failures++
	t.cfg.Log.Warn("junk: a message is left out of training", "account", l.account, "err", err)
}

// readText returns the beginning of a lesson's message, or nothing if its account teaches no longer.
func (t *Trainer) readText(ctx context.Context, g *generation, l lesson) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	a, err := t.finder.openTeacher(ctx, l.account)
	if err != nil || a == nil {
		return nil, err
	}
	content, err := a.ReadContent(l.content)
	if err != nil {
		return nil, err
	}
	openBody := a.OpenBody
	if g.avoidsBucket {
		openBody = a.OpenBodyHere
	}
	body, err := openBody(ctx, content)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	// The prefix is left out: it holds the earlier verdict and the account's address.
	return body.AppendRange(nil, int64(len(content.Prefix)), maxLessonSize)
}

// offerText sends a lesson to rspamd. Lessons that contradict what the other users have taught are
// the ones that can spoil the filter, so each account has only a few of them.
func (t *Trainer) offerText(ctx context.Context, g *generation, l lesson, text []byte) (lessonResult, error) {
	if !t.state.isRenewable {
		return t.controller.learnMessage(ctx, g.classifier, l.class, requireNothing, text)
	}
	from := g.findTeacher(l.account)
	if from.disputed[l.class] >= maxDisputed {
		return t.controller.learnMessage(ctx, g.classifier, l.class, requireConfirmed, text)
	}
	result, err := t.controller.learnMessage(ctx, g.classifier, l.class, requireUndisputed, text)
	if err != nil || result != declined {
		return result, err
	}
	if l.basis == uncontested { // a stranger has chosen it, and no user vouches for it
		return declined, nil
	}
	result, err = t.controller.learnMessage(ctx, g.classifier, l.class, requireNothing, text)
	if result == learned {
		from.disputed[l.class]++
	}
	return result, err
}
