package restore

import (
	"context"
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
	var mu sync.Mutex // guards the calls of reportProgress
	storeBody := func(f repo.Fetched) error {
		if err := put(cluster.BodyID(f.ID), f.Data); err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		reportProgress(int64(len(f.Data)))
		return nil
	}

	copiers, copyCtx := errgroup.WithContext(ctx)
	copiers.SetLimit(putters)
	readErr := s.Repo.GetBodies(copyCtx, list, func(f repo.Fetched) error {
		switch {
		case f.Lost == nil:
			copiers.Go(func() error { return storeBody(f) })
		case gone[f.ID] && !s.Repo.Has(repo.KindBody, f.ID):
			missing.Gone[cluster.BodyID(f.ID)] = true
		default:
			missing.Lost = append(missing.Lost, cluster.BodyID(f.ID))
		}
		return nil
	})
	if err := copiers.Wait(); err != nil {
		return err
	}
	return readErr
}
