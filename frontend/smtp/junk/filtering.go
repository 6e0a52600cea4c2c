package junk

import (
	"context"
	"sync/atomic"

	"altmail.se/altmail/cluster/host/job"
)

// Filtering holds a node's Judge and Trainer, which are replaced when their settings change. It is
// safe for concurrent use.
type Filtering struct {
	judge   atomic.Pointer[Judge]
	trainer atomic.Pointer[Trainer]

	newJudge, newTrainer job.Signal
}

// NewFiltering returns a Filtering with neither. ReplaceJudge must be called before it is used.
func NewFiltering() *Filtering {
	return &Filtering{newJudge: job.NewSignal(), newTrainer: job.NewSignal()}
}

// Judge returns the present Judge.
func (f *Filtering) Judge() *Judge { return f.judge.Load() }

// Trainer returns the present Trainer, or nil without rspamd's controller.
func (f *Filtering) Trainer() *Trainer { return f.trainer.Load() }

// ReplaceJudge creates a Judge that continues the work of the present one, and holds mail while the
// Trainer refills the classifier.
func (f *Filtering) ReplaceJudge(cfg Config) {
	cfg.waitForRefill = f.waitForRefill
	judge := New(cfg)
	if old := f.Judge(); old != nil {
		judge.Inherit(old)
	}
	f.judge.Store(judge)
	f.newJudge.Send()
}

// ReplaceTrainer closes the present Trainer. It creates another unless cfg names no controller.
func (f *Filtering) ReplaceTrainer(cfg TrainerConfig) {
	var trainer *Trainer
	if cfg.Controller != "" {
		trainer = NewTrainer(cfg)
	}
	if old := f.trainer.Swap(trainer); old != nil {
		old.Close()
	}
	f.newTrainer.Send()
}

// ProbeChecks is the step that keeps the health of the filters and blocklists current. They have
// conditions of their own, so it never fails.
func (f *Filtering) ProbeChecks(ctx context.Context) error {
	f.Judge().ProbeChecks(ctx)
	return nil
}

// ProbeWakeups returns the channel that signals work for ProbeChecks.
func (f *Filtering) ProbeWakeups() <-chan struct{} { return f.newJudge }

// HasTrainer reports whether TrainClassifier has anything to do.
func (f *Filtering) HasTrainer() bool { return f.Trainer() != nil }

// TrainClassifier is Trainer.Step for the present Trainer, if there is one.
func (f *Filtering) TrainClassifier(ctx context.Context) (job.Result, error) {
	trainer := f.Trainer()
	if trainer == nil {
		return job.Result{Idle: true}, nil
	}
	return trainer.Step(ctx)
}

// TrainingWakeups returns the channel that signals work for TrainClassifier.
func (f *Filtering) TrainingWakeups() <-chan struct{} { return f.newTrainer }

// waitForRefill is Trainer.WaitForRefill for the present Trainer, if there is one.
func (f *Filtering) waitForRefill(ctx context.Context) bool {
	trainer := f.Trainer()
	return trainer == nil || trainer.WaitForRefill(ctx)
}
