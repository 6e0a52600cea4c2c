package body

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/time/rate"
)

const (
	holeSize = 4 << 10
	// maxHoles limits the unreadable sectors in a segment. A disk with more needs the
	// operator's attention.
	maxHoles = 16
)

// holed reads a segment that was being written during a power loss, which can leave
// sectors permanently unreadable. It returns zeros for those.
type holed struct {
	r     io.ReaderAt
	holes []int64 // start offsets
}

func (h *holed) ReadAt(p []byte, off int64) (n int, err error) {
	n, err = h.r.ReadAt(p, off)
	if !errors.Is(err, syscall.EIO) {
		return n, err
	}
	for n = 0; n < len(p); {
		at := off + int64(n)
		part := p[n:min(len(p), n+int(holeSize-at%holeSize))]
		m, err := h.r.ReadAt(part, at)
		if errors.Is(err, syscall.EIO) && len(h.holes) < maxHoles {
			h.holes = append(h.holes, at)
			clear(part)
		} else if err != nil {
			return n + m, err
		}
		n += len(part)
	}
	return n, nil
}

// rereadHoles rereads a segment that had holes when it was scanned and saves the bodies
// found in them. lost is set if a hole is still unreadable and may hold a missing
// body.
func (g *group) rereadHoles(ctx context.Context, f vfs.File, seg *segment, pace *rate.Limiter) (lost bool, err error) {
	g.mu.Lock()
	holes := seg.holes
	g.mu.Unlock()
	if len(holes) == 0 {
		return false, nil
	}
	b := make([]byte, holeSize)
	for _, at := range holes {
		if _, err := f.ReadAt(b[:holeSize-at%holeSize], at); err != nil && err != io.EOF {
			return !g.s.Complete(g.id), nil
		}
	}
	sc, err := scanSegment(f, g.id, seg.seq)
	if err != nil {
		return false, fmt.Errorf("reading a segment again: %w", err)
	}
	lost = len(sc.holes) > 0
	for _, e := range append(sc.index.entries, sc.last...) {
		ok, err := g.saveRescued(ctx, f, seg, e, pace)
		if err != nil {
			return false, err
		}
		if !ok {
			lost = true
		}
	}
	return lost, nil
}
