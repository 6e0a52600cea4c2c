package repo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sync/errgroup"
)

// writeChecked writes a file and reads all of it back, because a full S3 server may
// confirm and list a file that it did not store. If the check fails, it returns
// ErrNotStored and removes the file. A file that existed before stays, since the read may
// have failed by accident.
func writeChecked(ctx context.Context, st Storage, name string, existed bool, parts ...[]byte) error {
	if err := st.Write(ctx, name, parts...); err != nil {
		return err
	}
	err := compareFile(ctx, st, name, parts)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err() // the next pull checks a pack that no index names
	}
	// The cause is not wrapped: callers take ErrMissing and ErrDamaged for older damage.
	err = fmt.Errorf("%s: %w: %s: %v", st, ErrNotStored, name, err)
	if existed {
		return err
	}
	return errors.Join(err, st.Remove(ctx, name))
}

// compareFile returns an error unless a file can be read and consists of the parts.
func compareFile(ctx context.Context, st Storage, name string, parts [][]byte) error {
	rest, err := st.Read(ctx, name, 0, -1)
	if err != nil {
		return err
	}
	for _, p := range parts {
		if !bytes.HasPrefix(rest, p) {
			return errDiffers
		}
		rest = rest[len(p):]
	}
	if len(rest) > 0 {
		return errDiffers
	}
	return nil
}

var errDiffers = errors.New("its content differs")

// checkPacks forgets the objects of unreadable packs, so that they are fetched again.
// It reads the end of every pack, and all of a pack that no index names, because its
// writer may have died before reading it back. It removes nothing.
func (w *Writer) checkPacks(ctx context.Context) error {
	loose := map[ID]bool{}
	for _, p := range w.loose {
		loose[p.pack] = true
	}
	var mu sync.Mutex
	var work errgroup.Group
	work.SetLimit(ParallelRequests)
	w.unreadable = map[ID]error{}
	for _, id := range w.packs {
		work.Go(func() error {
			if err := w.checkPack(ctx, id, loose[id]); err != nil {
				mu.Lock()
				defer mu.Unlock()
				w.unreadable[id] = err
			}
			return ctx.Err()
		})
	}
	if err := work.Wait(); err != nil {
		return err
	}
	if len(w.unreadable) == 0 {
		return nil
	}
	return w.loadIndex(ctx)
}

func (w *Writer) checkPack(ctx context.Context, id ID, all bool) error {
	if all {
		return w.readPack(ctx, id, w.sizes[id])
	}
	end, err := w.st.Read(ctx, packName(id), w.sizes[id]-tailLen, tailLen)
	if err != nil {
		return err
	}
	if _, err := tailSize(end); err != nil {
		return err
	}
	return nil
}
