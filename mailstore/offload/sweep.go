package offload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore/state"
)

const (
	// sweepsPerErasure is the number of sweeps in erase_within.
	sweepsPerErasure = 3
	// maxGarbage bounds the objects of a group that wait for their deletion, at 40 bytes each.
	maxGarbage = 500_000
	// scrubPeriod is the time in which every object is read back.
	scrubPeriod = 90 * 24 * time.Hour
)

// sweeper compares the objects of one group with its bodies. It deletes garbage, and finds
// missing and damaged objects.
type sweeper struct {
	worker
	sweep    *sweep
	ended    time.Time // when this node's last sweep did
	reviewed time.Time // when the missing objects were last asked for
	// toScrub is the number of objects to read back before the next sweep, from scrubbed on.
	toScrub  int
	scrubbed cluster.BodyID
}

type sweep struct {
	began    time.Time // cluster time
	after    cluster.BodyID
	listed   bool // the listing has ended
	objects  int
	missing  uint64 // beyond those in the report
	garbage  []Object
	deleteAt time.Time
	deleting bool // the listing pauses until the garbage is gone
	verified bool // the state, in a cluster of one node
}

// sweepGroups is the task that sweeps.
func (m *Manager) sweepGroups(ctx context.Context, s *Settings, f *Folder) (job.Result, error) {
	moreSuspects := m.examineSuspect(ctx, s, f)
	create := func(w worker) *sweeper { return &sweeper{worker: w} }
	step := func(ctx context.Context, w *sweeper) (bool, error) { return w.doNextWork(ctx, s, f) }
	result, err := runLed(ctx, m, s, m.sweepers, create, step)
	if moreSuspects {
		result.Next = job.AtOnce
	}
	return result, err
}

// doNextWork continues the sweep. If that has nothing to do or must not delete, it reviews the
// missing objects and reads others back.
func (w *sweeper) doNextWork(ctx context.Context, s *Settings, f *Folder) (more bool, err error) {
	more, err = w.continueSweep(ctx, s, f)
	isUnmarked := errors.Is(err, errUnmarked)
	switch {
	case isUnmarked, errors.Is(err, errForeign):
		// Reading is still allowed.
	case err != nil:
		return false, w.recordOutcome(ctx, s, taskSweep, err)
	case more:
		return true, nil
	}

	if err := w.reviewMissing(ctx, s, f); err != nil {
		return false, w.recordOutcome(ctx, s, taskSweep, err)
	}
	more, err = w.scrubBatch(ctx, s, f)
	if err != nil {
		return false, w.recordOutcome(ctx, s, taskSweep, err)
	}
	if isUnmarked && !more {
		return false, w.recordOutcome(ctx, s, taskSweep, errUnmarked)
	}
	if w.sweep != nil {
		return more, nil // the sweep records its success when it ends
	}
	// The next sweep may be days away, so it cannot be left to clear a failure.
	return more, w.recordOutcome(ctx, s, taskSweep, nil)
}

// isSweepDue reports whether a sweep should begin.
func (w *sweeper) isSweepDue(s *Settings) (bool, error) {
	r, err := w.readReport(s, w.group)
	if err != nil {
		return false, err
	}
	row, err := readOffloadRow(w.mail)
	if err != nil {
		return false, err
	}
	if w.cfg.Now().Sub(w.ended) < w.retryTime() {
		return false, nil
	}

	mustEmpty := s.isRecalled(row) && !s.KeepObjects && r.Emptied != s.Generation
	isRequested := r.Swept < s.SweepAfter
	if mustEmpty || isRequested {
		return true, nil
	}
	last := time.UnixMilli(max(r.Swept, s.Attached))
	return w.cfg.Groups.ClusterTime().Sub(last).Abs() >= w.cfg.EraseWithin()/sweepsPerErasure, nil
}

// continueSweep lists one page, deletes one batch or ends the sweep.
func (w *sweeper) continueSweep(ctx context.Context, s *Settings, f *Folder) (more bool, err error) {
	if w.sweep == nil {
		if due, err := w.isSweepDue(s); !due {
			return false, err
		}
		w.sweep = &sweep{began: w.cfg.Groups.ClusterTime()}
	}
	p := w.sweep
	switch {
	case !p.listed && !p.deleting && len(p.garbage) < maxGarbage:
		return true, w.sweepPage(ctx, s, f)
	case len(p.garbage) > 0 && w.cfg.Now().Before(p.deleteAt):
		return false, nil
	case len(p.garbage) > 0:
		if mayDelete, err := w.checkTenure(ctx, s, f); !mayDelete {
			return false, err
		}
		n := min(len(p.garbage), pageSize)
		if err := w.deleteObjects(ctx, f, p.garbage[:n]); err != nil {
			return false, err
		}
		p.garbage = p.garbage[n:]
		p.deleting = len(p.garbage) > 0
		return true, nil
	}
	return true, w.endSweep(ctx, s)
}

func (w *sweeper) endSweep(ctx context.Context, s *Settings) error {
	row, err := readOffloadRow(w.mail)
	if err != nil {
		return err
	}
	p := w.sweep
	if err := w.changeReport(ctx, s, w.group, func(r *Report) {
		r.Swept = p.began.UnixMilli()
		if s.isRecalled(row) && p.objects == 0 {
			r.Emptied = s.Generation
		}
		if w.ended.IsZero() {
			copy(w.scrubbed[:], r.Scrubbed) // from an earlier leader
		}
		r.Scrubbed = w.scrubbed[:]
	}); err != nil {
		return err
	}
	w.sweep = nil
	w.ended = w.cfg.Now()

	// Each sweep is followed by the share of the read-backs that falls on one sweep's interval.
	share := float64(w.cfg.EraseWithin()/sweepsPerErasure) / float64(scrubPeriod)
	bodies := float64(row.Bodies)
	w.toScrub = int(min(bodies, bodies*share+1))
	return w.recordOutcome(ctx, s, taskSweep, nil)
}

// page is a range of body ids, with its objects and its offloaded bodies.
type page struct {
	objects  []Object
	unlisted []state.Body // offloaded bodies whose object is not among them
	end      cluster.BodyID
	isLast   bool
}

// listPage lists the objects after a body id. Objects with other names are not ours.
func (f *Folder) listPage(ctx context.Context, g cluster.GroupID, after cluster.BodyID) (page, error) {
	var p page
	start := fmt.Sprintf("%x.", after[:]) // above every name of that body
	for !p.isLast && len(p.objects) == 0 {
		names, more, err := f.listNames(ctx, fmt.Sprint(uint32(g)), start)
		if err != nil {
			return page{}, err
		}
		for _, name := range names {
			start = name
			var o Object
			if err := o.UnmarshalText([]byte(name)); err != nil {
				continue
			}
			p.objects = append(p.objects, o)
		}
		p.isLast = !more
	}
	if !p.isLast {
		// The last body may have further objects, so it begins the next page.
		p.end = p.objects[len(p.objects)-1].Body
		first := slices.IndexFunc(p.objects, func(o Object) bool { return o.Body == p.end })
		if first > 0 {
			p.end = p.objects[first-1].Body
		}
	}
	return p, nil
}

// comparePage lists the objects after a body id, and merges them with a state that is newer
// than the listing.
func (m *Manager) comparePage(ctx context.Context, f *Folder, g cluster.GroupID, after cluster.BodyID) (p page, err error) {
	mail, err := m.findMail(g)
	if err != nil {
		return page{}, err
	}
	p, err = f.listPage(ctx, g, after)
	if err != nil {
		return page{}, err
	}
	if err := m.lookup.Sync(ctx, g); err != nil {
		return page{}, err
	}
	isBeyond := func(id cluster.BodyID) bool { return !p.isLast && slices.Compare(id[:], p.end[:]) > 0 }
	listed := make(map[Object]bool, len(p.objects))
	for _, o := range p.objects {
		listed[o] = true
	}
	for b, err := range mail.AllBodiesAfter(after) {
		if err != nil {
			return page{}, err
		}
		if isBeyond(b.ID) {
			break
		}
		if b.Suffix != 0 && !listed[Object{b.ID, b.Suffix}] {
			p.unlisted = append(p.unlisted, b)
			if len(p.unlisted) == batchBodies {
				p.end, p.isLast = b.ID, false
				break
			}
		}
	}
	p.objects = slices.DeleteFunc(p.objects, func(o Object) bool { return isBeyond(o.Body) })
	return p, nil
}

// sweepPage collects the garbage of one page, and reports its missing objects.
func (w *sweeper) sweepPage(ctx context.Context, s *Settings, f *Folder) error {
	p := w.sweep
	page, err := w.comparePage(ctx, f, w.group, p.after)
	if err != nil {
		return err
	}
	if err := w.rescueLost(ctx, f, page.objects); err != nil {
		return err
	}
	garbage, err := w.findConfirmedGarbage(ctx, page.objects)
	if err != nil {
		return err
	}
	unreported, err := w.reportUnlisted(ctx, s, f, page.unlisted)
	if err != nil {
		return err
	}
	if page.isLast {
		if err := w.changeReport(ctx, s, w.group, func(r *Report) { r.MoreMissing = p.missing + unreported }); err != nil {
			return err
		}
	}
	if len(garbage) > 0 && !s.KeepObjects {
		// A FETCH that began before the expunge can finish meanwhile.
		p.garbage = append(p.garbage, garbage...)
		p.deleteAt = w.cfg.Now().Add(w.SettleTime())
	}
	p.after = page.end
	p.listed = page.isLast
	p.objects += len(page.objects)
	p.missing += unreported
	return nil
}

// findConfirmedGarbage returns the garbage among objects that were listed before the last read
// index. A second member must confirm garbage (O5).
func (w *sweeper) findConfirmedGarbage(ctx context.Context, objects []Object) ([]Object, error) {
	garbage, err := findGarbage(w.mail, objects)
	if err != nil {
		return nil, err
	}
	if len(garbage) == 0 {
		return nil, nil
	}
	if len(w.cfg.Groups.Others(w.group)) > 0 {
		return garbage, w.confirmGarbage(ctx, garbage)
	}
	if !w.sweep.verified {
		if err := w.cfg.VerifyState(ctx, w.group); err != nil {
			return nil, err
		}
		w.sweep.verified = true
	}
	return garbage, nil
}

// rescueLost recalls lost bodies that have a good object. A node that lagged can lack a body
// whose Offload it never saw, and cluster recover then records it as lost.
func (w *sweeper) rescueLost(ctx context.Context, f *Folder, objects []Object) error {
	for _, o := range objects {
		b, _, err := w.mail.Body(o.Body)
		if err != nil {
			return err
		}
		if !b.Lost {
			continue
		}
		data, err := f.downloadTwice(ctx, w.group, o, b.Size)
		if errors.Is(err, errWrongObject) {
			continue
		}
		if err != nil {
			return err
		}
		if err := w.recallBodies(ctx, w.group, [][]byte{data}); err != nil {
			return err
		}
	}
	return nil
}

// scrubBatch reads back the next objects, because only a GET shows that the store has them.
func (w *sweeper) scrubBatch(ctx context.Context, s *Settings, f *Folder) (more bool, err error) {
	if w.toScrub <= 0 || s.Detaching {
		return false, nil
	}
	batch, next, ended, err := findOffloaded(w.mail, w.scrubbed)
	if err != nil {
		return false, err
	}
	if len(batch) > w.toScrub {
		batch, ended = batch[:w.toScrub], false
		next = batch[len(batch)-1].ID
	}
	if err := w.checkObjects(ctx, s, f, batch); err != nil {
		return false, err
	}
	w.toScrub -= len(batch)
	if ended && w.scrubbed == (cluster.BodyID{}) {
		w.toScrub = 0 // bodies have died since the count
	}
	w.scrubbed = next
	return true, nil
}
