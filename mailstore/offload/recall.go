package offload

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/state"
)

// findOffloaded returns a batch of the offloaded bodies after an id, and where the next begins.
func findOffloaded(mail *state.Mail, after cluster.BodyID) (batch []state.Body, next cluster.BodyID, ended bool, err error) {
	rows, bytes := 0, 0
	for b, err := range mail.AllBodiesAfter(after) {
		if err != nil {
			return nil, after, false, err
		}
		if b.Suffix != 0 {
			batch = append(batch, b)
			bytes += int(b.Size)
		}
		rows++
		if rows == maxRows || isBatchFull(len(batch), bytes) {
			return batch, b.ID, false, nil
		}
	}
	return batch, cluster.BodyID{}, true, nil
}

// recallBatch brings the next offloaded bodies back to the nodes.
func (v *mover) recallBatch(ctx context.Context, s *Settings, f *Folder, row state.OffloadRow) (more bool, err error) {
	if row.Bodies == 0 {
		return false, v.recordOutcome(ctx, s, taskRecall, nil)
	}
	batch, next, ended, err := findOffloaded(v.mail, v.recalled)
	v.recalled = next
	if err != nil {
		return false, err
	}
	if len(batch) > 0 {
		err = v.recordOutcome(ctx, s, taskRecall, v.downloadAndRecall(ctx, s, f, batch))
	}
	if ended {
		v.resume = v.cfg.Now().Add(v.retryTime())
	}
	return !ended, err
}

// downloadAndRecall makes offloaded bodies local. Those that fail to download do not hold up the
// others, and are an error only if all do.
func (v *mover) downloadAndRecall(ctx context.Context, s *Settings, f *Folder, batch []state.Body) error {
	data := make([][]byte, len(batch))
	errs := runBatch(len(batch), func(i int) (err error) {
		data[i], err = v.downloadOrReport(ctx, s, f, v.group, batch[i])
		return err
	})
	data = slices.DeleteFunc(data, func(b []byte) bool { return b == nil })
	if len(data) == 0 {
		return findFailure(errs)
	}
	return v.recallBodies(ctx, v.group, data)
}

// recallBodies makes bodies local, if the nodes have room for them.
func (m *Manager) recallBodies(ctx context.Context, g cluster.GroupID, data [][]byte) error {
	var bytes uint64
	refs := make([]cluster.BodyRef, len(data))
	for i, b := range data {
		refs[i] = cluster.BodyRef{ID: sha256.Sum256(b), Size: uint32(len(b))}
		bytes += uint64(len(b))
	}
	if err := m.checkSpace(ctx, bytes); err != nil {
		return err
	}
	// Until the entry is applied, nothing else keeps reclaim from freeing them.
	unpin := m.Pin(g, refs)
	defer unpin()
	return m.commit.Recall(ctx, g, data)
}

// checkSpace returns cluster.ErrNoSpace if so many more bytes would make a node refuse mail.
func (m *Manager) checkSpace(ctx context.Context, bytes uint64) error {
	for _, u := range m.measureDisks(ctx) {
		if u.Spare < bytes {
			return fmt.Errorf("%w: each node needs %s, and one can spare only %s",
				cluster.ErrNoSpace, humanize.IBytes(bytes), humanize.IBytes(u.Spare))
		}
	}
	return nil
}

// finishDetach forgets the bucket once every group is closed, has all its bodies and has
// deleted its objects.
func (m *Manager) finishDetach(ctx context.Context, s *Settings, f *Folder) (ended bool, err error) {
	if !s.Detaching {
		return false, nil
	}
	// The directory's list counts too, because this node may not have opened every group yet.
	r := m.cfg.Directory.Read()
	groups, err := r.Groups()
	if err = errors.Join(err, r.Close()); err != nil {
		return false, err
	}
	for _, g := range append(groups, m.cfg.Groups.Mail()...) {
		done, err := m.isGroupDetached(s, g)
		if err != nil {
			return false, err
		}
		if !done {
			return false, nil
		}
	}

	var marks []Mark
	if !s.KeepObjects {
		marks, err = f.listMarks(ctx)
		if err != nil {
			return false, err
		}
	}
	if err := m.changeSettings(ctx, s, func(s *Settings) { *s = Settings{Generation: s.Generation + 1} }); err != nil {
		return false, err
	}
	m.cfg.Log.Info("the bucket is detached", "bucket", f.at.Name)
	if err := f.deleteMarks(ctx, marks); err != nil {
		m.cfg.Log.Warn("some marks remain in the detached bucket; they hold no mail", "err", err)
	}
	return true, nil
}

// isGroupDetached reports whether a group has done its part of a detach.
func (m *Manager) isGroupDetached(s *Settings, g cluster.GroupID) (bool, error) {
	mail, err := m.findMail(g)
	if err != nil {
		return false, err
	}
	row, err := readOffloadRow(mail)
	if err != nil {
		return false, err
	}
	report, err := m.readReport(s, g)
	if err != nil {
		return false, err
	}
	return s.isRecalled(row) && (s.KeepObjects || report.Emptied == s.Generation), nil
}

// isRecalled reports whether a detach has closed a group and brought all its bodies back. A closed
// group gains no offloaded body, so even an old row proves that.
func (s *Settings) isRecalled(row state.OffloadRow) bool {
	return s.Detaching && row.Generation == s.Generation && row.Bodies == 0
}
