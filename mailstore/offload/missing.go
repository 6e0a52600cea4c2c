package offload

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/state"
)

// maxMissing bounds Report.Missing.
const maxMissing = 200

// suspect is an offloaded body that a reader did not get.
type suspect struct {
	group cluster.GroupID
	body  state.Body
}

// downloadTwice is Download with a second attempt. The error is errWrongObject if both fail
// although the store works: Garage 2.2.0 breaks off the GET of an object whose blocks are lost.
func (f *Folder) downloadTwice(ctx context.Context, g cluster.GroupID, o Object, size uint32) (data []byte, err error) {
	for range 2 {
		data, err = f.Download(ctx, g, o, size)
		if err == nil {
			return data, nil
		}
		if errors.Is(err, errWrongObject) {
			continue
		}
		if _, listErr := f.listMarks(ctx); listErr != nil {
			return nil, err
		}
	}
	if !errors.Is(err, errWrongObject) {
		err = fmt.Errorf("%w (%v)", errWrongObject, err)
	}
	return nil, err
}

// downloadOrReport returns an offloaded body. If the store works and does not supply it, it
// adds the object to the group's report and returns errWrongObject.
func (m *Manager) downloadOrReport(
	ctx context.Context, s *Settings, f *Folder, g cluster.GroupID, b state.Body,
) ([]byte, error) {
	o := Object{b.ID, b.Suffix}
	data, failed := f.downloadTwice(ctx, g, o, b.Size)
	if !errors.Is(failed, errWrongObject) {
		return data, failed
	}
	// The object is rightly gone if the body has died or moved.
	if err := m.lookup.Sync(ctx, g); err != nil {
		return nil, err
	}
	mail, err := m.findMail(g)
	if err != nil {
		return nil, err
	}
	inUse, err := filterInUse(mail, []Object{o})
	if err != nil {
		return nil, err
	}
	if len(inUse) == 0 {
		return nil, failed
	}

	m.reporting.Lock()
	defer m.reporting.Unlock()
	r, err := m.readReport(s, g)
	if err != nil {
		return nil, err
	}
	if !r.canAddMissing(o) {
		return nil, failed
	}
	m.cfg.Log.Error("an object is missing or damaged; see altmail bucket status", "group", g, "object", o, "err", failed)
	err = m.changeReport(ctx, s, g, func(r *Report) {
		if r.canAddMissing(o) {
			r.Missing = append(r.Missing, o)
		}
	})
	if err != nil {
		return nil, err
	}
	return nil, failed
}

// canAddMissing reports whether the report lacks an object and has room for it.
func (r *Report) canAddMissing(o Object) bool {
	return !slices.Contains(r.Missing, o) && len(r.Missing) < maxMissing
}

// filterInUse returns the bodies that are offloaded as one of the objects.
func filterInUse(mail *state.Mail, objects []Object) (inUse []state.Body, err error) {
	for _, o := range objects {
		b, _, err := mail.Body(o.Body)
		if err != nil {
			return nil, err
		}
		if b.Suffix == o.Suffix {
			inUse = append(inUse, b)
		}
	}
	return inUse, nil
}

// checkObjects downloads bodies and reports the missing ones. An error means that some could
// not be checked.
func (w *worker) checkObjects(ctx context.Context, s *Settings, f *Folder, bodies []state.Body) error {
	errs := runBatch(len(bodies), func(i int) error {
		_, err := w.downloadOrReport(ctx, s, f, w.group, bodies[i])
		if errors.Is(err, errWrongObject) {
			return nil // it is in the report now
		}
		return err
	})
	return findFailure(errs)
}

// reportUnlisted checks bodies whose objects a listing lacked, while the report has room. It
// returns the number of the others.
func (w *sweeper) reportUnlisted(
	ctx context.Context, s *Settings, f *Folder, bodies []state.Body,
) (unreported uint64, err error) {
	r, err := w.readReport(s, w.group)
	if err != nil {
		return 0, err
	}
	bodies = slices.DeleteFunc(bodies, func(b state.Body) bool {
		return slices.Contains(r.Missing, Object{b.ID, b.Suffix})
	})
	room := min(len(bodies), maxMissing-len(r.Missing))
	return uint64(len(bodies) - room), w.checkObjects(ctx, s, f, bodies[:room])
}

// examineSuspect checks one object that a reader did not get, if there is one.
func (m *Manager) examineSuspect(ctx context.Context, s *Settings, f *Folder) (more bool) {
	select {
	case x := <-m.suspects:
		if m.isDown.Load() {
			return true
		}
		if _, err := m.downloadOrReport(ctx, s, f, x.group, x.body); err != nil {
			m.cfg.Log.Debug("an object still cannot be read", "group", x.group, "err", err)
		}
		return true
	default:
		return false
	}
}

// reviewMissing removes objects from the report that are back or no longer needed. Stores
// have answered 404 for live objects during an outage.
func (w *sweeper) reviewMissing(ctx context.Context, s *Settings, f *Folder) error {
	r, err := w.readReport(s, w.group)
	if err != nil {
		return err
	}
	if len(r.Missing) == 0 || w.cfg.Now().Sub(w.reviewed) < w.SettleTime()/4 {
		return nil
	}
	w.reviewed = w.cfg.Now()
	bodies, err := filterInUse(w.mail, r.Missing)
	if err != nil {
		return err
	}
	errs := runBatch(len(bodies), func(i int) error {
		_, err := f.Download(ctx, w.group, Object{bodies[i].ID, bodies[i].Suffix}, bodies[i].Size)
		return err
	})
	stillMissing := map[Object]bool{}
	for i, b := range bodies {
		stillMissing[Object{b.ID, b.Suffix}] = errs[i] != nil
	}

	isResolved := func(o Object) bool { return slices.Contains(r.Missing, o) && !stillMissing[o] }
	if !slices.ContainsFunc(r.Missing, isResolved) {
		return nil
	}
	err = w.changeReport(ctx, s, w.group, func(now *Report) {
		now.Missing = slices.DeleteFunc(now.Missing, isResolved)
	})
	if err != nil {
		return err
	}
	return w.requestSweep(ctx, w.group)
}

// MissingPage is one part of a group's missing objects.
type MissingPage struct {
	Bodies []cluster.BodyRef
	Next   cluster.BodyID // after which the next page begins
	IsLast bool
}

// ListMissing returns offloaded bodies after an id whose objects are not listed now, or were
// found damaged. Begin with the zero id. A page may be empty without being the last.
func (m *Manager) ListMissing(ctx context.Context, g cluster.GroupID, after cluster.BodyID) (out MissingPage, err error) {
	s, f, err := m.syncFolder(ctx)
	if err != nil {
		return MissingPage{}, err
	}
	p, err := m.comparePage(ctx, f, g, after)
	if err != nil {
		return MissingPage{}, err
	}
	if after == (cluster.BodyID{}) {
		damaged, _, err := m.readMissing(&s, g)
		if err != nil {
			return MissingPage{}, err
		}
		damaged = slices.DeleteFunc(damaged, func(b state.Body) bool { return slices.Contains(p.unlisted, b) })
		p.unlisted = append(p.unlisted, damaged...)
	}
	for _, b := range p.unlisted {
		out.Bodies = append(out.Bodies, b.BodyRef)
	}
	out.Next, out.IsLast = p.end, p.isLast
	return out, nil
}

// ListLost is ListMissing for the bodies that are recorded as lost or that this node lacks, and needs no
// bucket. Without one it includes offloaded bodies, which a recovery from a lagging node can leave.
func (m *Manager) ListLost(ctx context.Context, g cluster.GroupID, after cluster.BodyID) (out MissingPage, err error) {
	s, err := m.syncSettings(ctx)
	if err != nil {
		return MissingPage{}, err
	}
	mail, err := m.findMail(g)
	if err != nil {
		return MissingPage{}, err
	}
	if err := m.lookup.Sync(ctx, g); err != nil {
		return MissingPage{}, err
	}

	rows := 0
	for b, err := range mail.AllBodiesAfter(after) {
		if err != nil {
			return MissingPage{}, err
		}
		if b.Lost || (b.Suffix != 0 && !s.IsAttached()) || m.lacksBody(g, b) {
			out.Bodies = append(out.Bodies, b.BodyRef)
		}
		rows++
		if rows == maxRows || len(out.Bodies) == batchBodies {
			out.Next = b.ID
			return out, nil
		}
	}
	out.IsLast = true
	return out, nil
}

// lacksBody reports whether this node should hold a body and does not, for example after damage.
func (m *Manager) lacksBody(g cluster.GroupID, b state.Body) bool {
	return b.IsLocal() && !m.Has(g, b.ID)
}

// readMissing returns a group's report, and the bodies that still need its missing objects.
func (m *Manager) readMissing(s *Settings, g cluster.GroupID) ([]state.Body, Report, error) {
	r, err := m.readReport(s, g)
	if err != nil {
		return nil, Report{}, err
	}
	mail, err := m.findMail(g)
	if err != nil {
		return nil, Report{}, err
	}
	bodies, err := filterInUse(mail, r.Missing)
	return bodies, r, err
}

// Repair stores sealed bodies from a backup on the nodes, in place of their objects or of a
// loss. They are offloaded again later. It skips other bytes, and returns how many it stored.
// It takes up to command.MaxOffload bodies, and returns cluster.ErrNoSpace without room.
func (m *Manager) Repair(ctx context.Context, g cluster.GroupID, data [][]byte) (repaired int, err error) {
	mail, err := m.findMail(g)
	if err != nil {
		return 0, err
	}
	if err := m.lookup.Sync(ctx, g); err != nil {
		return 0, err
	}
	var wanted [][]byte
	for _, sealed := range data {
		b, found, err := mail.Body(sha256.Sum256(sealed))
		if err != nil {
			return 0, err
		}
		if found && !b.IsLocal() {
			wanted = append(wanted, sealed)
		}
		if found && m.lacksBody(g, b) { // other nodes that lack it fetch it from here
			if err := m.PutVerified(ctx, g, b.ID, sealed); err != nil {
				return repaired, err
			}
			repaired++
		}
	}
	if len(wanted) == 0 {
		return repaired, nil
	}
	if err := m.recallBodies(ctx, g, wanted); err != nil {
		return repaired, err
	}
	return repaired + len(wanted), m.requestSweep(ctx, g)
}

// requestSweep has the missing objects counted again, if the report does not name them all.
func (m *Manager) requestSweep(ctx context.Context, g cluster.GroupID) error {
	s, err := m.readSettings()
	if err != nil {
		return err
	}
	r, err := m.readReport(&s, g)
	if err != nil {
		return err
	}
	if r.MoreMissing == 0 {
		return nil
	}
	return m.changeSettings(ctx, &s, func(s *Settings) { s.SweepAfter = m.cfg.Groups.ClusterTime().UnixMilli() })
}

// DeclareLost records that an offloaded body is lost, which only the operator may decide (O8).
// Its messages stay, and reading them fails for good. It does nothing if the store supplies the
// body, and fails if the store does not work.
func (m *Manager) DeclareLost(ctx context.Context, g cluster.GroupID, id cluster.BodyID) (lost bool, err error) {
	_, f, err := m.syncFolder(ctx)
	if err != nil {
		return false, err
	}
	mail, err := m.findMail(g)
	if err != nil {
		return false, err
	}
	b, _, err := mail.Body(id)
	if err != nil {
		return false, err
	}
	if b.Suffix == 0 {
		return false, nil
	}
	if _, err := f.downloadTwice(ctx, g, Object{id, b.Suffix}, b.Size); !errors.Is(err, errWrongObject) {
		return false, err
	}
	err = m.commit.LoseObject(ctx, g, id, b.Suffix)
	if errors.Is(err, mailstore.ErrConflict) || errors.Is(err, commit.ErrNoSuch) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, m.requestSweep(ctx, g)
}
