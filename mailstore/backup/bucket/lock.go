package bucket

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"

	"altmail.se/altmail/mailstore/backup/repo"
)

// To lock, a writer puts its own object under lockFolder and then lists the others.
// Two simultaneous writers both back off. A lock not refreshed for lockStale belongs
// to a dead writer. All times are the server's.
const (
	lockFolder = "locks"
	lockEvery  = 2 * time.Minute
	lockStale  = 10 * time.Minute
)

// The contents of a lock. Keys that may not delete a lock overwrite it. The sizes differ, so that a
// listing shows which locks are held.
const (
	lockHeld     = "x"
	lockReleased = "released"
)

func isReleased(lock minio.ObjectInfo) bool { return lock.Size == int64(len(lockReleased)) }

// Lock implements repo.Storage.
func (b *Bucket) Lock(ctx context.Context) (release func() error, err error) {
	var id [16]byte
	rand.Read(id[:]) // never fails (crypto/rand)
	own := hex.EncodeToString(id[:])
	name := lockFolder + "/" + own
	if err := b.Write(ctx, name, []byte(lockHeld)); err != nil {
		return nil, err
	}
	if err := b.checkNoOtherLock(ctx, own); err != nil {
		return nil, errors.Join(err, b.releaseLock(context.WithoutCancel(ctx), name))
	}
	b.lock.Store(&name)
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() { b.refreshLock(life, name) })
	return func() error {
		end()
		wg.Wait()
		b.lock.Store(nil)
		return b.releaseLock(context.WithoutCancel(ctx), name)
	}, nil
}

// refreshLock writes the lock again and again until ctx ends.
func (b *Bucket) refreshLock(ctx context.Context, name string) {
	t := time.NewTicker(lockEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		// The next refresh makes up for a failed one; there is time for four. A lock
		// that another writer removed is not recreated.
		if err := b.Write(ctx, name, []byte(lockHeld)); err != nil && ctx.Err() != nil {
			return
		}
	}
}

// checkNoOtherLock returns ErrLocked if another writer has a live lock. It releases stale locks.
func (b *Bucket) checkNoOtherLock(ctx context.Context, own string) error {
	all, err := b.listObjects(ctx, lockFolder)
	if err != nil {
		return err
	}
	var mine time.Time
	for _, o := range all {
		if o.Key == own {
			mine = o.LastModified
		}
	}
	if mine.IsZero() {
		return errors.New("the S3 server does not list a file that was just written; use a server with consistent listings")
	}
	for _, o := range all {
		if o.Key == own || isReleased(o) {
			continue
		}
		if mine.Sub(o.LastModified) <= b.stale {
			return fmt.Errorf("%w (%s)", repo.ErrLocked, b.name)
		}
		if err := b.releaseLock(ctx, lockFolder+"/"+o.Key); err != nil {
			return err
		}
	}
	return b.removeReleasedLocks(ctx, all)
}

// checkOwnLock returns repo.ErrLocked if another writer has released this writer's lock as
// stale. This writer's view of the repository may then be outdated, and it must change
// nothing.
func (b *Bucket) checkOwnLock(ctx context.Context) error {
	name := b.lock.Load()
	if name == nil {
		return nil
	}
	info, err := b.c.StatObject(ctx, b.bucket, b.prefix+*name, minio.StatObjectOptions{})
	if isReleased(info) || minio.ToErrorResponse(err).Code == "NoSuchKey" {
		return fmt.Errorf("%w: it took over the lock, which this process did not renew in time (%s)", repo.ErrLocked, b.name)
	}
	if err != nil {
		return fmt.Errorf("lock bucket: %w", err)
	}
	return nil
}

// releaseLock removes a lock, or marks it as released if the keys may not delete.
func (b *Bucket) releaseLock(ctx context.Context, name string) error {
	err := b.Remove(ctx, name)
	if errors.Is(err, repo.ErrDenied) {
		return b.Write(ctx, name, []byte(lockReleased))
	}
	return err
}

// removeReleasedLocks removes the locks that others could not, if these keys may.
func (b *Bucket) removeReleasedLocks(ctx context.Context, locks []minio.ObjectInfo) error {
	// The own lock is not refreshed yet, so the rest is left to the next writer.
	deadline := time.Now().Add(lockEvery)
	for _, o := range locks {
		if !isReleased(o) || time.Now().After(deadline) {
			continue
		}
		err := b.Remove(ctx, lockFolder+"/"+o.Key)
		if errors.Is(err, repo.ErrDenied) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// readServerTime returns when the own lock was last written, by the server's clock.
func (b *Bucket) readServerTime(ctx context.Context) (time.Time, error) {
	name := b.lock.Load()
	if name == nil {
		return time.Time{}, errors.New("the repository is not locked")
	}
	info, err := b.c.StatObject(ctx, b.bucket, b.prefix+*name, minio.StatObjectOptions{})
	if err != nil {
		return time.Time{}, fmt.Errorf("read the server's time: %w", err)
	}
	return info.LastModified, nil
}
