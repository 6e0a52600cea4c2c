package body

import (
	"context"
	"fmt"
	"slices"

	"altmail.se/altmail/cluster"
)

// A group has one writer at a time: either a Put that found no active writer, or the
// group's goroutine, which writes the requests queued meanwhile.

// enqueue hands r to the writer, unless its body has come meanwhile.
func (g *group) enqueue(r *request) (bool, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if ok, err := g.admit(r); !ok {
		return false, err
	}
	if !g.writing { // an active writer checks the queue when it finishes
		g.wake()
	}
	return true, nil
}

// admit queues r; called with the lock.
func (g *group) admit(r *request) (bool, error) {
	if err := g.s.failure(); err != nil {
		return false, err
	}
	if g.closing {
		return false, cluster.ErrStopped
	}
	if r.moved.seq == 0 && !r.rotate {
		if g.inflight[r.id] != nil {
			return false, nil
		}
		if _, ok := g.tab.get(keyOf(r.id)); ok {
			return false, nil
		}
		g.inflight[r.id] = r
	}
	g.queue = append(g.queue, r)
	return true, nil
}

// write queues requests and returns those that it has queued, for await. It skips a
// body that has come meanwhile. If no writer is active, the caller writes, which saves
// three goroutine switches. The writer goroutine handles requests queued meanwhile.
func (g *group) write(rs []*request) (queued []*request, err error) {
	g.mu.Lock()
	first := !g.writing && len(g.queue) == 0
	for _, r := range rs {
		var ok bool
		if ok, err = g.admit(r); err != nil {
			break
		} else if ok {
			queued = append(queued, r)
			g.s.space.spent.Add(recHeaderLen + int64(len(r.data)))
		}
	}
	if !first || len(queued) == 0 {
		if !g.writing && len(g.queue) > 0 {
			g.wake()
		}
		g.mu.Unlock()
		return queued, err
	}
	g.writing = true
	batch, rotate := g.take()
	g.mu.Unlock()
	later := g.turn(batch, rotate)
	g.mu.Lock()
	g.writing = false
	if len(g.queue) > 0 || g.closing {
		g.wake()
	}
	g.mu.Unlock()
	if later != nil {
		later()
	}
	return queued, err
}

func (g *group) wake() {
	select {
	case g.kick <- struct{}{}:
	default:
	}
}

// await waits until r is durable. When ctx ends it withdraws r, unless the
// writer has it or others wait for it: then the data is in use until the
// write has ended.
func (g *group) await(ctx context.Context, r *request) error {
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
	}
	g.mu.Lock()
	if !r.taken && r.joined == 0 {
		if i := slices.Index(g.queue, r); i >= 0 {
			g.queue = slices.Delete(g.queue, i, i+1)
			if g.inflight[r.id] == r {
				delete(g.inflight, r.id)
			}
			g.mu.Unlock()
			return fmt.Errorf("body: waiting for a write: %w", ctx.Err())
		}
	}
	g.mu.Unlock()
	<-r.done
	return r.err
}

// writeLoop writes the requests that were queued during another write. The next batch
// accumulates while one is written and synced; there is no timer.
func (g *group) writeLoop() {
	defer close(g.stopped)
	g.mu.Lock()
	defer g.mu.Unlock()
	for {
		for len(g.queue) == 0 || g.writing {
			if g.closing && !g.writing {
				return
			}
			g.mu.Unlock()
			<-g.kick
			g.mu.Lock()
		}
		g.writing = true
		batch, rotate := g.take()
		g.mu.Unlock()
		if later := g.turn(batch, rotate); later != nil {
			go later()
		}
		g.mu.Lock()
		g.writing = false
	}
}

// turn writes and completes a batch; the caller must have set writing. If completion
// must wait for the journal, turn returns later, which the caller must call. Others
// may write meanwhile.
func (g *group) turn(batch []*request, rotate bool) (later func()) {
	err := g.s.failure()
	if err == nil && rotate {
		batch[0].sealing, err = g.seal()
	}
	if err == nil && !batch[0].rotate {
		if later, err = g.commit(batch); later != nil {
			return later
		}
	}
	g.finish(batch, err)
	return nil
}

// take returns the requests of the next batch and whether the active segment must be
// sealed first. A rotate request forms its own batch.
func (g *group) take() (batch []*request, rotate bool) {
	room := int64(0)
	if g.active != nil {
		room = g.s.opts.SegmentSize - g.active.end
	}
	if g.queue[0].rotate {
		batch, rotate = g.queue[:1], true
	} else {
		n, total := 0, int64(0)
		for n < len(g.queue) && !g.queue[n].rotate {
			size := recHeaderLen + int64(len(g.queue[n].data))
			if n == 0 && size > room {
				rotate = true
				room = max(size, g.s.opts.SegmentSize-segHeaderLen)
			}
			if n > 0 && (total+size > room || total+size > g.s.opts.MaxBatch) {
				break
			}
			total += size
			n++
		}
		batch = g.queue[:n]
	}
	for _, r := range batch {
		r.taken = true
	}
	batch = slices.Clone(batch)
	g.queue = slices.Delete(g.queue, 0, len(batch))
	if len(g.queue) == 0 && cap(g.queue) > 1024 {
		g.queue = nil
	}
	return batch, rotate
}
