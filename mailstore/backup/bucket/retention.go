package bucket

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"
	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/mailstore/backup/repo"
)

// ErrNoRetention means that the bucket is not known to lock new objects.
var ErrNoRetention = errors.New("the bucket has no object lock with a default retention, or these keys may not read that setting")

// Retention says how S3 Object Lock protects a repository.
type Retention struct {
	// Period is the bucket's default retention.
	Period time.Duration
	// Until is the earliest end of any file's retention. It is zero if a file has none.
	Until time.Time
}

// ReadRetention returns the retention of the repository's files, or ErrNoRetention.
func (b *Bucket) ReadRetention(ctx context.Context) (Retention, error) {
	_, period, err := b.readDefaultRetention(ctx)
	if err != nil {
		return Retention{}, err
	}
	until, err := b.findEarliestEnd(ctx, func(ctx context.Context, name string) (time.Time, error) {
		_, until, err := b.readFileRetention(ctx, name)
		return until, err
	})
	return Retention{period, until}, err
}

// RenewRetention keeps each file of the repository locked for at least the bucket's default
// retention from now on. The bucket itself counts that time from the upload, and a pack may be
// needed for years. A file gets a quarter more, so that most pulls need not change it.
//
// The caller holds the lock of Lock. The error is ErrNoRetention if there is nothing to renew.
func (b *Bucket) RenewRetention(ctx context.Context) (Retention, error) {
	defaultMode, period, err := b.readDefaultRetention(ctx)
	if err != nil {
		return Retention{}, err
	}
	// Nobody can shorten a retention, so a wrong clock on this host must not set it.
	now, err := b.readServerTime(ctx)
	if err != nil {
		return Retention{}, err
	}
	renewed := now.Add(period + period/4)
	until, err := b.findEarliestEnd(ctx, func(ctx context.Context, name string) (time.Time, error) {
		mode, until, err := b.readFileRetention(ctx, name)
		if err != nil || !until.Before(now.Add(period)) {
			return until, err
		}
		if !mode.IsValid() { // servers refuse to change a mode that is set
			mode = defaultMode
		}
		options := minio.PutObjectRetentionOptions{Mode: &mode, RetainUntilDate: &renewed}
		return renewed, b.c.PutObjectRetention(ctx, b.bucket, b.prefix+name, options)
	})
	return Retention{period, until}, err
}

// readDefaultRetention returns how the bucket locks new objects, or ErrNoRetention.
func (b *Bucket) readDefaultRetention(ctx context.Context) (minio.RetentionMode, time.Duration, error) {
	keepsVersions, err := b.KeepsVersions(ctx)
	if err != nil {
		return "", 0, err
	}
	if !keepsVersions {
		return "", 0, ErrNoRetention
	}
	_, mode, count, unit, err := b.c.GetObjectLockConfig(ctx, b.bucket)
	if isUnsupported(err) || errors.Is(classifyError(err), repo.ErrDenied) {
		return "", 0, ErrNoRetention
	}
	if err != nil {
		return "", 0, fmt.Errorf("read the bucket's object lock: %w", err)
	}
	if mode == nil || count == nil || *count == 0 {
		return "", 0, ErrNoRetention
	}
	period := time.Duration(*count) * 24 * time.Hour
	if *unit == minio.Years {
		period *= 365
	}
	return *mode, period, nil
}

// readFileRetention returns the mode and the end of a file's retention, or zero values.
func (b *Bucket) readFileRetention(ctx context.Context, name string) (minio.RetentionMode, time.Time, error) {
	mode, until, err := b.c.GetObjectRetention(ctx, b.bucket, b.prefix+name, "")
	switch minio.ToErrorResponse(err).Code {
	case "NoSuchObjectLockConfiguration", "ObjectLockConfigurationNotFoundError": // Amazon, Ceph 16.2.15
		return "", time.Time{}, nil
	}
	if err != nil || until == nil {
		return "", time.Time{}, err
	}
	return *mode, *until, nil
}

// findEarliestEnd calls findEnd for all files of the repository, concurrently, and returns the
// earliest result. A failure does not keep it from the other files, unless there are many.
func (b *Bucket) findEarliestEnd(
	ctx context.Context, findEnd func(ctx context.Context, name string) (time.Time, error),
) (time.Time, error) {
	const maxFailures = 100
	names, err := repo.ListFiles(ctx, b)
	if err != nil {
		return time.Time{}, err
	}
	ctx, giveUp := context.WithCancel(ctx)
	defer giveUp()

	var mu sync.Mutex
	var earliest *time.Time
	failures := 0
	var workers errgroup.Group
	workers.SetLimit(repo.ParallelRequests)
	for _, name := range names {
		workers.Go(func() error {
			end, err := findEnd(ctx, name)
			if minio.ToErrorResponse(err).Code == "NoSuchKey" && b.lock.Load() == nil {
				return nil // a prune has removed it
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures++
				if failures == maxFailures {
					giveUp()
				}
				return fmt.Errorf("retention of %s: %w", name, classifyError(err))
			}
			if earliest == nil || end.Before(*earliest) {
				earliest = &end
			}
			return nil
		})
	}
	if err := workers.Wait(); err != nil || earliest == nil {
		return time.Time{}, err
	}
	return *earliest, nil
}
