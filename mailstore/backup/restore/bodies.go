package restore

import (
	"context"
	"errors"
	"sync"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/backup/repo"
)

// putters is the number of concurrent puts, which share disk syncs.
const putters = 32

// forEachBody reads the listed bodies from the repository and calls put for them, concurrently. It
// records in missing those that the repository cannot supply.
func (s *Source) forEachBody(
	ctx context.Context, list []repo.Body, gone map[repo.ID]bool,
	put func(id cluster.BodyID, b []byte) error, reportProgress func(size int64), missing *Missing,
) error {
	var mu sync.Mutex // guards missing.Lost and the calls of reportProgress
	recordLost := func(id repo.ID) {
		mu.Lock()
		defer mu.Unlock()
		missing.Lost = append(missing.Lost, cluster.BodyID(id))
	}
	copyBody := func(ctx context.Context, id repo.ID) error {
		data, err := s.Repo.Get(ctx, repo.KindBody, id)
		if errors.Is(err, repo.ErrDamaged) || errors.Is(err, repo.ErrMissing) {
			recordLost(id)
			return nil
		}
		if err != nil {
			return err
		}
		if err := put(cluster.BodyID(id), data); err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		reportProgress(int64(len(data)))
		return nil
	}

	copiers, copyCtx := errgroup.WithContext(ctx)
	copiers.SetLimit(putters)
	for _, b := range list {
		if copyCtx.Err() != nil {
			break
		}
		switch {
		case s.Repo.Has(repo.KindBody, b.ID):
			copiers.Go(func() error { return copyBody(copyCtx, b.ID) })
		case gone[b.ID]:
			missing.Gone[cluster.BodyID(b.ID)] = true
		default:
			recordLost(b.ID)
		}
	}
	if err := copiers.Wait(); err != nil {
		return err
	}
	return ctx.Err() // cancellation between two bodies leaves some unstored
}
