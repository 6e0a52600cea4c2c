package offload

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/seal"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state"
)

const (
	// maxWaiting bounds the uploads of a group that wait for their read-back, at about 200
	// bytes each, and so the uploads per hour.
	maxWaiting = 200_000
	// maxRows bounds the content rows that are read from one snapshot.
	maxRows = 50_000
	// readBacks is how often an upload is read back before it is given up.
	readBacks = 3
)

// mover uploads the bodies of one group, or recalls them in a detach.
type mover struct {
	worker
	// A pass walks the content rows twice: it counts the backlog, and then uploads it.
	pass     *pass
	nextPass time.Time
	limits   [3]int64 // of the last pass; see Report.Limits

	waiting  []upload // in the order of their due times
	uploaded map[cluster.BodyID]bool
	backlog  Amount
	reported time.Time

	recalled cluster.BodyID // where the detach continues
}

// pass is the state of the two walks over the content rows.
type pass struct {
	before   time.Time // older contents are offloaded
	minSize  uint32
	queued   map[cluster.BodyID]bool // bodies of queued mail; delivery never waits for the bucket (O1)
	after    state.ContentKey
	counting bool
	found    Amount
	scanning time.Duration // spent on reading rows
}

// upload is an object that is not yet known to be good.
type upload struct {
	content state.ContentKey
	object  Object
	size    uint32
	tries   int
	recalls uint64 // state.OffloadRow.Recalls before the upload
	due     time.Time
}

// moveBodies is the task that uploads and recalls.
func (m *Manager) moveBodies(ctx context.Context, s *Settings, f *Folder) (job.Result, error) {
	create := func(w worker) *mover { return &mover{worker: w, uploaded: map[cluster.BodyID]bool{}} }
	step := func(ctx context.Context, v *mover) (bool, error) { return v.doNextWork(ctx, s, f) }
	return runLed(ctx, m, s, m.movers, create, step)
}

// doNextWork recalls, reads back, counts or uploads one batch.
func (v *mover) doNextWork(ctx context.Context, s *Settings, f *Folder) (more bool, err error) {
	row, err := v.copyGeneration(ctx, s)
	if err != nil {
		return false, v.recordOutcome(ctx, s, taskUpload, err)
	}
	switch {
	case s.Detaching:
		return v.recallBatch(ctx, s, f, row)
	case s.Foreign:
		return false, nil
	case len(v.waiting) > 0 && !v.cfg.Now().Before(v.waiting[0].due):
		return true, v.recordOutcome(ctx, s, taskUpload, v.offloadBatch(ctx, s, f, row))
	}
	more, err = v.continuePass(ctx, s, f, row)
	if err != nil {
		return false, v.recordOutcome(ctx, s, taskUpload, err)
	}
	return more, nil // only a read-back shows success
}

// copyGeneration opens or closes the group as the settings say, and returns its row.
func (v *mover) copyGeneration(ctx context.Context, s *Settings) (state.OffloadRow, error) {
	row, err := readOffloadRow(v.mail)
	if err != nil {
		return row, err
	}
	if row.Generation < s.Generation {
		err = v.commit.SetOffload(ctx, v.group, s.Generation, !s.Detaching)
		if err != nil {
			return row, err
		}
		row, err = readOffloadRow(v.mail)
		if err != nil {
			return row, err
		}
	}
	if row.Generation != s.Generation {
		return row, errors.New("the group knows newer settings than the directory; if that lasts, run altmail bucket claim")
	}
	return row, nil
}

// reduceAge halves the age of offloading for each percent that the fullest disk is above
// 70 %, down to an hour. An import would otherwise fill the nodes with young mail.
func reduceAge(age time.Duration, disks []body.Usage) time.Duration {
	const threshold = 70
	var fullest uint64 // in percent
	for _, u := range disks {
		onePercent := max(u.Total/100, 1)
		free := min(u.Free/onePercent, 100)
		fullest = max(fullest, 100-free)
	}
	if fullest <= threshold || age <= time.Hour {
		return age
	}
	return max(age>>(fullest-threshold), time.Hour)
}

func (v *mover) beginPass(ctx context.Context, s *Settings) error {
	age := reduceAge(time.Duration(s.After)*time.Second, v.measureDisks(ctx))
	before := v.cfg.Groups.ClusterTime().Add(-age)
	r := v.mail.Read()
	queued, err := listQueuedBodies(r)
	if err := errors.Join(err, r.Close()); err != nil {
		return err
	}
	v.pass = &pass{before: before, minSize: s.MinSize, queued: queued, counting: true}
	v.limits = s.listLimits()
	return nil
}

// listQueuedBodies returns the bodies of a group's queue entries and handoffs.
func listQueuedBodies(r *state.Reader) (map[cluster.BodyID]bool, error) {
	queued := map[cluster.BodyID]bool{}
	err := r.Queue(false, mailstore.EntryID{}, func(e *state.EntryRow) (bool, error) {
		queued[e.Body.ID] = true
		return true, nil
	})
	if err != nil {
		return nil, fmt.Errorf("read the queue: %w", err)
	}
	err = r.Handoffs(func(h *state.HandoffRow) error {
		queued[h.Body.ID] = true
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read the handoffs: %w", err)
	}
	return queued, nil
}

// needsNewPass reports whether the limits have changed or the next pass is due.
func (v *mover) needsNewPass(s *Settings) bool {
	if v.limits != s.listLimits() {
		return true
	}
	return v.pass == nil && !v.cfg.Now().Before(v.nextPass)
}

// continuePass counts or uploads the next bodies. It begins a pass when one is due.
func (v *mover) continuePass(ctx context.Context, s *Settings, f *Folder, row state.OffloadRow) (more bool, err error) {
	if v.needsNewPass(s) {
		return true, v.beginPass(ctx, s)
	}
	p := v.pass
	if p == nil || (!p.counting && len(v.waiting) >= maxWaiting) {
		return false, nil
	}
	if !p.counting {
		// This also keeps a stopped store from costing reads of bodies.
		if _, _, err := v.checkOwner(ctx, s, f); err != nil {
			return false, err
		}
	}
	begun := v.cfg.Now()
	batch, ended, err := v.findCandidates(p)
	p.scanning += v.cfg.Now().Sub(begun)
	if err != nil {
		return false, err
	}
	if p.counting && ended {
		v.backlog = p.found
		if err = v.reportBacklog(ctx, s); err != nil {
			return false, err
		}
		// The second walk, which uploads, begins at the first row. It is needless without a backlog.
		p.counting = false
		p.after = state.ContentKey{}
		ended = v.backlog.Bodies == 0
		if ended {
			err = v.recordOutcome(ctx, s, taskUpload, nil)
		}
	} else if len(batch) > 0 {
		err = v.uploadBatch(ctx, f, row, batch)
	}
	if ended {
		// Passes take at most a twentieth of the time.
		v.pass = nil
		v.nextPass = v.cfg.Now().Add(max(v.SettleTime(), 20*p.scanning))
	}
	return !ended, err
}

// findCandidates continues a walk of the content rows. It counts the bodies to offload, or
// returns a batch of them.
func (v *mover) findCandidates(p *pass) (batch []upload, ended bool, err error) {
	rows, bytes := 0, 0
	ended = true
	r := v.mail.Read()
	err = r.ContentBodiesAfter(p.after, func(key state.ContentKey, ref cluster.BodyRef) (bool, error) {
		rows++
		if rows > maxRows || isBatchFull(len(batch), bytes) {
			ended = false
			return false, nil
		}
		p.after = key
		if ref.Size < p.minSize || key.ID.Time().After(p.before) || p.queued[ref.ID] {
			return true, nil
		}
		b, found, err := v.mail.Body(ref.ID)
		if err != nil {
			return true, err
		}
		if !found || !b.IsLocal() {
			return true, nil
		}
		isSameBody := func(u upload) bool { return u.object.Body == b.ID }
		switch {
		case p.counting:
			p.found.Bodies++
			p.found.Bytes += uint64(b.Size)
		case !v.uploaded[b.ID] && !slices.ContainsFunc(batch, isSameBody):
			batch = append(batch, upload{content: key, object: Object{b.ID, newRandom()}, size: b.Size})
			bytes += int(b.Size)
		}
		return true, nil
	})
	return batch, ended, errors.Join(err, r.Close())
}

// uploadBatch uploads bodies. It fails only if all do; the next pass finds the others again.
func (v *mover) uploadBatch(ctx context.Context, f *Folder, row state.OffloadRow, batch []upload) error {
	errs := runBatch(len(batch), func(i int) error {
		data, err := v.readLocal(ctx, batch[i].object.Body)
		if err != nil {
			return err
		}
		return f.Upload(ctx, v.group, batch[i].object, data)
	})
	due := v.cfg.Now().Add(v.SettleTime())
	stored := false
	for i, u := range batch {
		if errs[i] == nil {
			u.recalls = row.Recalls
			u.due = due
			stored = true
			v.waiting = append(v.waiting, u)
			v.uploaded[u.object.Body] = true
			v.stats.uploads.Add(1)
		} else if errors.Is(errs[i], cluster.ErrGone) {
			errs[i] = nil
		}
	}
	if stored {
		return nil
	}
	return findFailure(errs)
}

// readLocal returns a body that is not offloaded. A damaged copy is set aside and healed.
func (v *mover) readLocal(ctx context.Context, id cluster.BodyID) ([]byte, error) {
	h, err := v.Store.Fetch(ctx, v.group, cluster.BodyRef{ID: id})
	if err != nil {
		return nil, err
	}
	data := make([]byte, h.Size())
	_, err = h.ReadAt(data, 0)
	readErr := errors.Join(err, h.Close())
	if readErr == nil && sha256.Sum256(data) == id {
		return data, nil
	}
	if err := v.Store.Verify(ctx, v.group, id); err != nil {
		return nil, err
	}
	if readErr != nil {
		return nil, readErr
	}
	return nil, mailstore.ErrDamaged
}

// offloadBatch reads back the uploads that are due, and lets the nodes free the bodies of
// those that match (O2). It fails if none does.
func (v *mover) offloadBatch(ctx context.Context, s *Settings, f *Folder, row state.OffloadRow) error {
	if _, _, err := v.checkOwner(ctx, s, f); err != nil {
		return err
	}
	now := v.cfg.Now()
	batch := v.takeDueUploads(now)
	dead := make([]bool, len(batch))
	excerpts := make([][]byte, len(batch))
	errs := runBatch(len(batch), func(i int) (err error) {
		excerpts[i], dead[i], err = v.readBackUpload(ctx, f, batch[i])
		return err
	})

	var items []*commandpb.Offload_Item
	var abandoned []Object
	for i, u := range batch {
		u.tries++
		if u.deservesRetry(errs[i]) {
			u.due = v.cfg.Now().Add(v.SettleTime())
			v.waiting = append(v.waiting, u)
			continue
		}
		delete(v.uploaded, u.object.Body)
		recalledSince := u.recalls != row.Recalls
		if errs[i] != nil || dead[i] || recalledSince {
			abandoned = append(abandoned, u.object)
			continue
		}
		items = append(items, u.buildItem(excerpts[i]))
		v.reduceBacklog(u.size)
	}

	// No Offload ever named these, so deleting them is safe. It keeps a full store from
	// collecting one object of each body with every pass.
	deleteErr := v.deleteObjects(ctx, f, abandoned)
	if len(items) == 0 {
		if err := findFailure(errs); err != nil {
			return err
		}
		return deleteErr
	}
	if err := v.proposeItems(ctx, s, row, items); err != nil {
		return err
	}
	if len(v.waiting) == 0 || now.Sub(v.reported) >= v.retryTime() {
		if err := v.reportBacklog(ctx, s); err != nil {
			return err
		}
	}
	return deleteErr
}

// proposeItems offloads bodies, in as many commands as their excerpts need.
func (v *mover) proposeItems(
	ctx context.Context, s *Settings, row state.OffloadRow, items []*commandpb.Offload_Item,
) error {
	for len(items) > 0 {
		n := countFitting(items)
		c := &commandpb.Offload{Generation: s.Generation, Recalls: row.Recalls, Items: items[:n]}
		if err := v.commit.Offload(ctx, v.group, c); err != nil {
			return err
		}
		items = items[n:]
	}
	return nil
}

// countFitting returns how many of the first items fit into one command. That is at least one.
func countFitting(items []*commandpb.Offload_Item) int {
	size := len(items[0].Excerpt)
	for n := 1; n < len(items); n++ {
		size += len(items[n].Excerpt)
		if size > command.MaxExcerpt {
			return n
		}
	}
	return len(items)
}

// readBackUpload checks that the object of an upload holds its body, and returns the excerpt that
// the nodes are to keep, so that a list of messages needs no bucket (O12). That is nil if no
// command could carry it. It reads nothing if the body has died, because the sweep may then have
// deleted the object.
func (v *mover) readBackUpload(ctx context.Context, f *Folder, u upload) (excerpt []byte, dead bool, err error) {
	_, found, err := v.mail.Body(u.object.Body)
	if err != nil {
		return nil, false, err
	}
	if !found {
		return nil, true, nil
	}
	data, err := f.Download(ctx, v.group, u.object, u.size)
	if err != nil {
		return nil, false, err
	}
	excerpt, err = seal.CutExcerpt(data)
	if err != nil {
		return nil, false, fmt.Errorf("cut the excerpt of a body: %w", err)
	}
	if len(excerpt) > command.MaxExcerpt {
		return nil, false, nil
	}
	return slices.Clone(excerpt), false, nil // the copy lets go of the body's memory
}

// deservesRetry reports whether a read-back has failed in a way that another try may mend.
func (u upload) deservesRetry(err error) bool {
	return err != nil && !errors.Is(err, errWrongObject) && u.tries < readBacks
}

// buildItem returns the part of an Offload command that names the upload's object.
func (u upload) buildItem(excerpt []byte) *commandpb.Offload_Item {
	return &commandpb.Offload_Item{
		Account: uint64(u.content.Account),
		Content: u.content.ID[:],
		Body:    u.object.Body[:],
		Suffix:  u.object.Suffix,
		Excerpt: excerpt,
	}
}

// reduceBacklog takes one body off the backlog. The backlog was counted earlier and may lack the
// body, so it stops at zero.
func (v *mover) reduceBacklog(size uint32) {
	v.backlog.Bodies -= min(1, v.backlog.Bodies)
	v.backlog.Bytes -= min(uint64(size), v.backlog.Bytes)
}

// takeDueUploads removes a batch of the uploads that are due from those that wait.
func (v *mover) takeDueUploads(now time.Time) []upload {
	n, bytes := 0, 0
	for _, u := range v.waiting {
		if isBatchFull(n, bytes) || now.Before(u.due) {
			break
		}
		n++
		bytes += int(u.size)
	}
	batch := v.waiting[:n:n]
	v.waiting = v.waiting[n:]
	return batch
}

func (w *worker) deleteObjects(ctx context.Context, f *Folder, objects []Object) error {
	errs := runBatch(len(objects), func(i int) error {
		err := f.deleteKey(ctx, objectKey(w.group, objects[i]))
		if err != nil {
			return err
		}
		w.stats.deletions.Add(1)
		return nil
	})
	return findFailure(errs)
}

func (v *mover) reportBacklog(ctx context.Context, s *Settings) error {
	v.reported = v.cfg.Now()
	return v.changeReport(ctx, s, v.group, func(r *Report) { r.Backlog, r.Limits = &v.backlog, v.limits })
}
