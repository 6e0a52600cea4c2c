package search

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/bits"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/host/disk"
)

// category is what the writes of the index are counted as.
const category = vfs.WriteCategoryUnspecified

// commitSegment writes a segment that replaces out. The new segment is durable before the old ones are
// removed; if a crash leaves both, loadSegments removes the old ones.
func (a *account) commitSegment(file []byte, keys Keys, out []*segment) error {
	a.change.Lock()
	defer a.change.Unlock()
	a.mu.Lock()
	opened := a.opened
	num := a.next
	a.next++
	a.mu.Unlock()
	if !opened {
		return errClosed
	}
	if err := a.x.fs.MkdirAll(a.dir, 0o700); err != nil {
		return err
	}
	err := a.writeSegmentFile(num, func(f vfs.File) error {
		_, err := f.Write(file)
		return err
	})
	if err != nil {
		return err
	}
	s, err := a.openFile(a.path(num, segmentSuffix), num, keys)
	if err != nil {
		return err
	}
	return a.replaceSegments(out, []*segment{s}, false)
}

// removeSegments removes segments that nothing replaces.
func (a *account) removeSegments(out []*segment) error {
	a.change.Lock()
	defer a.change.Unlock()
	return a.replaceSegments(out, nil, false)
}

// writeSegmentFile writes a segment's file, durably or not at all.
func (a *account) writeSegmentFile(num uint64, fill func(vfs.File) error) (err error) {
	fs := a.x.fs
	tmp := a.path(num, unfinished)
	path := a.path(num, segmentSuffix)
	f, err := fs.Create(tmp, category)
	if err != nil {
		return err
	}
	if err := fillAndClose(f, fill); err != nil {
		return errors.Join(err, fs.Remove(tmp))
	}
	was, statErr := fs.Stat(path)
	if err := fs.Rename(tmp, path); err != nil {
		return errors.Join(err, fs.Remove(tmp))
	}
	if statErr == nil { // a file was replaced
		a.x.stats.segments.Add(-1)
		a.x.stats.bytes.Add(-was.Size())
	}
	a.x.countFile(path)
	if err := disk.SyncDir(fs, a.dir); err != nil {
		return err
	}
	return disk.SyncDir(fs, a.x.dir)
}

// fillAndClose writes a file with fill, and syncs it. It closes the file in any case.
func fillAndClose(f vfs.File, fill func(vfs.File) error) (err error) {
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := fill(f); err != nil {
		return err
	}
	return f.Sync()
}

// fan is how many segments of about one size are merged.
const fan = 8

// sizeTier is how big a segment is: each holds about fan times the text of the one
// below.
func sizeTier(text int64) int {
	const smallest = segmentText >> 6
	return bits.Len64(uint64(text/smallest)) / 3
}

// selectSegmentsToMerge returns segments of about one size that are due for a merge, or nil. The
// largest tier is never merged.
func selectSegmentsToMerge(segs []*segment) []*segment {
	var tiers [3][]*segment
	for _, s := range segs {
		if t := sizeTier(s.text); t < len(tiers)-1 {
			tiers[t] = append(tiers[t], s)
		}
	}
	for _, list := range tiers {
		if len(list) < fan {
			continue
		}
		sum, n := int64(0), 0
		for n < len(list) && (n < 2 || sum+list[n].text <= segmentText) {
			sum += list[n].text
			n++
		}
		return list[:n]
	}
	return nil
}

// Renew copies the files for which stale returns true, so that their file key can be
// destroyed. It needs no account keys.
func (x *Index) Renew(ctx context.Context, stale func(path string) (bool, error)) error {
	for _, id := range x.Accounts() {
		x.mu.Lock()
		a := x.accounts[id]
		if a != nil {
			a.users++ // stays as it is, open or not
		}
		x.mu.Unlock()
		if a == nil {
			continue
		}
		err := a.rewriteStale(ctx, stale)
		x.releaseAccount(a)
		if err != nil {
			return fmt.Errorf("access search index: %w", err)
		}
	}
	return nil
}

func (a *account) rewriteStale(ctx context.Context, stale func(path string) (bool, error)) error {
	a.change.Lock()
	defer a.change.Unlock()
	nums, err := a.listSegmentFiles()
	if err != nil {
		return err
	}
	for _, num := range nums {
		if err := ctx.Err(); err != nil {
			return err
		}
		copied, err := a.copyIfStale(num, stale)
		if isDamage(err) {
			if err := a.dropFile(num, err); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}
		if !copied {
			continue
		}
		a.x.stats.rewritten.Add(1)
		if err := a.reopenSegment(num); err != nil {
			return err
		}
	}
	return nil
}

// copyIfStale calls copySegment if stale returns true for the segment's file, and reports whether it did.
func (a *account) copyIfStale(num uint64, stale func(path string) (bool, error)) (bool, error) {
	isStale, err := stale(a.path(num, segmentSuffix))
	if err != nil {
		return false, err
	}
	if !isStale {
		return false, nil
	}
	return true, a.copySegment(num)
}

// copySegment writes a segment's file again, as it is.
func (a *account) copySegment(num uint64) error {
	from, err := a.x.fs.Open(a.path(num, segmentSuffix), vfs.SequentialReadsOption)
	if err != nil {
		return err
	}
	err = a.writeSegmentFile(num, func(f vfs.File) error {
		_, err := io.Copy(f, io.NewSectionReader(from, 0, 1<<62))
		return err
	})
	return errors.Join(err, from.Close())
}

// findOpenSegment returns the segment with a number, or nil if it is not open.
func (a *account) findOpenSegment(num uint64) *segment {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, s := range a.segs {
		if s.num == num {
			return s
		}
	}
	return nil
}

// dropFile is dropDamaged for a segment that may not be open.
func (a *account) dropFile(num uint64, cause error) error {
	if s := a.findOpenSegment(num); s != nil {
		a.dropDamaged(s, cause)
		return nil
	}
	a.x.log.Warn("a search segment is damaged and is made again", "err", cause)
	a.x.stats.dropped.Add(1)
	a.x.reportGaps(a.id)
	return a.removeFile(a.path(num, segmentSuffix))
}

// reopenSegment lets a segment that is open go on with its new file.
func (a *account) reopenSegment(num uint64) error {
	was := a.findOpenSegment(num)
	if was == nil {
		return nil
	}
	f, err := a.x.fs.Open(a.path(num, segmentSuffix), vfs.RandomReadsOption)
	if err != nil {
		return err
	}
	s := &segment{num: num, file: f, size: was.size, box: was.box, footer: was.footer, text: was.text, close: f.Close}
	s.refs.Store(1)
	return a.replaceSegments([]*segment{was}, []*segment{s}, true)
}
