package offline

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/state"
)

// concurrentPuts is how many small bodies are stored at once, so that they share a sync.
const concurrentPuts = 32

// RemainderError means that a recovery has stopped, because other survivors hold bodies that it lacks.
type RemainderError struct{ Remainders []Remainder }

func (*RemainderError) Error() string { return "other survivors hold bodies that this node lacks" }

// Begin chooses the identity of the recovered cluster, and stores the plan in r and in the keyring.
// From then on, the node cannot run in its former cluster.
func (r *Recovery) Begin(f Forecast, level uint32) (err error) {
	// The newer directory may have dropped the root key that is current here.
	if s := f.sources[cluster.Directory]; s != nil && s.Root > r.Ring.CurrentRoot() {
		if err := r.Ring.UseRoot(s.Root); err != nil {
			return err
		}
	}
	former := r.Was.Cluster
	if pki.Later(r.Was.Superseded, former) {
		former = r.Was.Superseded
	}
	r.Plan, err = member.Refound(r.Ring, former, r.Config.Name, r.Config.Cluster.AdvertiseAddr(), f.Groups, level)
	if err != nil {
		return err
	}
	r.Plan.OpensLogins = r.LoginsClosed == ""
	r.Plan.Sources = map[cluster.GroupID]cluster.NodeID{}
	for g, s := range f.sources {
		r.Plan.Sources[g] = s.Node
	}
	for _, s := range r.Others {
		r.Plan.Survivors = append(r.Plan.Survivors, member.Node{ID: s.Node, Name: s.Name})
	}
	return r.Plan.SavePlan(r.Ring)
}

// checkOthers returns an error if a resumed run lacks a survivor that it still needs.
func (r *Recovery) checkOthers() error {
	for _, n := range r.Plan.Survivors {
		isGiven := slices.ContainsFunc(r.Others, func(s *Survivor) bool { return s.Node == n.ID })
		if !isGiven && r.Plan.Step < stepAdopted {
			return fmt.Errorf("the recover was begun with a file of %s; give that again", n.Name)
		}
	}
	return nil
}

// mergeStates brings the groups that continue from a survivor to the end of its logs.
func (r *Recovery) mergeStates(o *stores, s *Survivor) error {
	mergers := map[cluster.GroupID]*stateMerger{}
	for g, source := range r.Plan.Sources {
		if source != s.Node {
			continue
		}
		m := &stateMerger{machine: o.machines[g], source: s.findReplica(g)}
		mergers[g] = m
		if applied, _ := m.machine.Applied(); m.source.hasState || m.source.first <= applied+1 {
			continue
		}
		if err := group.Inspect(r.options(o, g), m.fillGap); err != nil {
			return err
		}
	}
	if len(mergers) == 0 {
		return nil
	}
	if s.open == nil {
		return errGap
	}
	err := s.readBundle(r.Ring, func(g cluster.GroupID, kind wire.Kind, payload []byte) error {
		if m := mergers[g]; m != nil {
			return m.mergeFrame(kind, payload)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, m := range mergers {
		index, term, err := m.machine.Sync()
		if err != nil {
			return err
		}
		if (position{term, index}) != m.source.locateEnd() {
			return errGap
		}
	}
	return r.finishStep("merged")
}

var errGap = errors.New("its entries do not continue those of this node; give the file that the recover was begun with")

// stateMerger puts another survivor's state and entries into one group. It skips what an interrupted
// run has done.
type stateMerger struct {
	machine cluster.Machine
	source  *replica
	stage   cluster.Stage // nil unless a state is being received
}

// fillGap applies this node's own entries up to the first one of the source.
func (m *stateMerger) fillGap(own group.StoppedReplica) error {
	if !m.source.canContinue(describeReplica(own)) {
		return errGap
	}
	for i := own.Applied + 1; i < m.source.first; i++ {
		e, err := own.ReadEntry(i)
		if err != nil {
			return err
		}
		if _, err := m.machine.Apply([]cluster.Entry{e}); err != nil {
			return err
		}
	}
	return nil
}

func (m *stateMerger) mergeFrame(kind wire.Kind, payload []byte) (err error) {
	applied, _ := m.machine.Applied()
	switch {
	case kind == frameState && binary.BigEndian.Uint64(payload) > applied:
		m.stage, err = m.machine.Stage(binary.BigEndian.Uint64(payload), binary.BigEndian.Uint64(payload[8:]))
		return err
	case kind == frameRows && m.stage != nil:
		return m.stage.Write(payload)
	case kind == frameDigest && m.stage != nil:
		if err := m.stage.Verify(cluster.Digest(payload)); err != nil {
			return err
		}
		return m.stage.Install()
	case kind == frameEntries:
		entries, err := wire.Entries(payload)
		if err != nil {
			return err
		}
		if len(entries) == 0 || entries[0].Index > applied+1 {
			return errGap
		}
		_, err = m.machine.Apply(entries)
		return err
	}
	return nil
}

// bodyMerger collects the bodies of the final states.
type bodyMerger struct {
	*stores
	hasBucket bool
}

// VerifiesBodies reports whether Run reads all bodies of this node, which may take long.
func (r *Recovery) VerifiesBodies() bool {
	return len(r.Others) > 0 && !r.LoseCopies && r.Plan.Step < stepAdopted
}

// mergeBodies stores the missing bodies that the bundles carry. Without consent, it returns a
// RemainderError if a survivor holds further ones, so that none of those is recorded as lost.
func (r *Recovery) mergeBodies(o *stores) error {
	bucket, err := restore.ReadBucket(r.Ring, o.states.Directory(), o.listMail())
	if err != nil {
		return err
	}
	m := bodyMerger{o, bucket.IsAttached()}
	for _, s := range r.Others {
		if s.open == nil {
			continue
		}
		var puts errgroup.Group
		puts.SetLimit(concurrentPuts)
		err := s.readBundle(r.Ring, func(g cluster.GroupID, kind wire.Kind, payload []byte) error {
			switch {
			case kind != frameBody:
			case len(payload) > frameBytes:
				return m.storeBody(g, payload)
			default:
				puts.Go(func() error { return m.storeBody(g, payload) })
			}
			return nil
		})
		if err := errors.Join(err, puts.Wait()); err != nil {
			return fmt.Errorf("merge the bodies of %s: %w", s.Name, err)
		}
	}
	if r.VerifiesBodies() {
		if err := m.setAsideDamaged(); err != nil {
			return err
		}
	}
	missing, err := m.recallPresent()
	if err != nil {
		return err
	}
	var remainders []Remainder
	for _, s := range r.Others {
		held := 0
		for g, bodies := range missing {
			held += s.countHeld(g, bodies)
		}
		if held > 0 {
			remainders = append(remainders, Remainder{Name: s.Name, Bodies: held})
		}
	}
	if len(remainders) > 0 && !r.LoseCopies {
		return &RemainderError{remainders}
	}
	return r.finishStep("bodies")
}

// wantsBody reports whether a body can be read only if this node has it. That includes one that is
// recorded as lost, and an offloaded one if the directory knows no bucket.
func (m bodyMerger) wantsBody(b state.Body) bool { return b.Suffix == 0 || !m.hasBucket }

// storeBody stores a body if the group wants it. So a stale survivor brings back no deleted mail.
func (m bodyMerger) storeBody(g cluster.GroupID, data []byte) error {
	mail, ok := m.states.Mail(g)
	if !ok {
		return nil
	}
	b, found, err := mail.Body(sha256.Sum256(data))
	if err != nil || !found || !m.wantsBody(b) {
		return err
	}
	if isIntact, err := m.verifyBody(g, b.ID); isIntact || err != nil {
		return err
	}
	return m.bodies.PutVerified(context.Background(), g, b.ID, data)
}

// verifyBody reads this node's copy of a body. It sets a damaged one aside, which then counts as missing.
func (m bodyMerger) verifyBody(g cluster.GroupID, id cluster.BodyID) (isIntact bool, err error) {
	err = m.bodies.Verify(context.Background(), g, id)
	if errors.Is(err, cluster.ErrNotHere) || errors.Is(err, mailstore.ErrDamaged) {
		return false, nil
	}
	return err == nil, err
}

// setAsideDamaged verifies the wanted bodies, while the other survivors can still supply theirs.
func (m bodyMerger) setAsideDamaged() error {
	for _, g := range m.states.ListMailGroups() {
		mail, _ := m.states.Mail(g)
		for b, err := range mail.AllBodiesAfter(cluster.BodyID{}) {
			if err != nil {
				return err
			}
			if !m.wantsBody(b) {
				continue
			}
			if _, err := m.verifyBody(g, b.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

// recallPresent makes the wanted bodies local that this node has, and returns those that it lacks.
func (m bodyMerger) recallPresent() (map[cluster.GroupID]bodySet, error) {
	missing := map[cluster.GroupID]bodySet{}
	for _, g := range m.states.ListMailGroups() {
		mail, _ := m.states.Mail(g)
		err := restore.RecallBodies(mail, time.Now(), func(b state.Body) bool {
			if !m.wantsBody(b) {
				return false
			}
			if !m.bodies.Has(g, b.ID) {
				missing[g] = append(missing[g], shortenID(b.ID[:]))
				return false
			}
			return !b.IsLocal()
		})
		if err != nil {
			return nil, err
		}
	}
	return missing, nil
}
