package upkeep

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore/audit"
)

// A node often finds damage at its start, before it has a majority.
func TestFindingIsRecordedAfterAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		d := NewDamage(slog.New(slog.DiscardHandler))
		d.Add(bodyDamaged, 1)
		writes := 0
		write := func(context.Context, audit.Event) error {
			writes++
			if writes == 1 {
				return cluster.ErrUnavailable
			}
			cancel()
			return nil
		}
		step := func(ctx context.Context) (job.Result, error) { return d.RecordFindings(ctx, write) }
		<-new(job.Runner).Start(ctx, job.Job{Step: step})
		if writes != 2 {
			t.Errorf("got %d attempts, want 2", writes)
		}
	})
}
