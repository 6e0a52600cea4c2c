package commit

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
)

// Driver completes work that takes more than one command: handoffs, purges and account
// changes that span two groups. Every node runs its steps as jobs. It works for the groups that
// this node leads, and it resumes an earlier leader's work because it relies only on
// the state.
type Driver struct {
	writer *Writer

	agenda lookup.Agenda // only ScanAccounts uses it

	// Only AdvanceGroups uses these fields.
	clocks         map[cluster.GroupID]groupClock // see isUndeleteDue
	expiredNothing time.Time                      // when the clock was ahead of a trace's expiry
}

const (
	purgeLimit = 200 // records of one Purge; the whole group waits while it is applied
	// maxHandoffs limits the handoffs per group and round.
	maxHandoffs = 200
	// maxParallelHandoffs limits the handoffs that are delivered at the same time.
	maxParallelHandoffs = 8
	// purgePause is the time between two Purge commands, so that a big purge leaves the group to its users.
	purgePause = 20 * time.Millisecond
	// accountLimit and groupLimit bound the time that the work for one account or group may take
	// without progress. A handoff may have to carry a large message.
	accountLimit = time.Minute
	groupLimit   = 20 * time.Minute
)

// NewDriver returns a driver for the Writer.
func (w *Writer) NewDriver() *Driver {
	return &Driver{writer: w, agenda: lookup.Agenda{Lookup: w.cfg.Lookup, FollowsMail: true, Limit: accountLimit}}
}

// Wake notifies the node's driver of possible work.
func (w *Writer) Wake() {
	w.wakeGroups.Send()
	w.wakeAccounts.Send()
}

// GroupWakeups returns the channel that signals work for AdvanceGroups.
func (r *Driver) GroupWakeups() <-chan struct{} { return r.writer.wakeGroups }

// AccountWakeups returns the channel that signals work for ScanAccounts.
func (r *Driver) AccountWakeups() <-chan struct{} { return r.writer.wakeAccounts }

// Step calls each step once, for a caller that runs no jobs, and reports whether more work remains.
func (r *Driver) Step(ctx context.Context) (more bool) {
	result, err := r.AdvanceGroups(ctx)
	if r.isLeader(cluster.Directory) {
		_, scanErr := r.ScanAccounts(ctx)
		err = errors.Join(err, scanErr, r.ResealAfterTheft(ctx))
	} else {
		r.ForgetScans()
	}
	if caught, ok := errors.AsType[*boundary.Panic](err); ok {
		panic(caught)
	}
	if err != nil {
		r.writer.cfg.Logger.Warn("pending work failed", "err", err)
	}
	return result.Next != 0 && ctx.Err() == nil
}

// AdvanceGroups is the step that delivers handoffs and removes old rows in the groups that this node leads.
func (r *Driver) AdvanceGroups(ctx context.Context) (job.Result, error) {
	var result job.Result
	groups := job.NewBatch(ctx, "group", groupLimit)
	run := func(what string, id cluster.GroupID, work func(context.Context, cluster.GroupID) (bool, error)) {
		groups.Do(id, func(ctx context.Context) error {
			more, err := work(ctx, id)
			if more {
				result.Next = purgePause
			}
			if err != nil {
				return fmt.Errorf("%s: %w", what, err)
			}
			return nil
		})
	}

	for _, id := range r.writer.cfg.Groups.Mail() {
		if r.isLeader(id) {
			run("handoff", id, r.retryHandoffs)
			run("purge", id, r.purgeBatch)
			run("trace", id, r.expireTrace)
		}
	}
	if r.isLeader(cluster.Directory) {
		run("purge", cluster.Directory, r.purgeBatch)
	}
	return result, groups.Err()
}

// ScanAccounts is the step of the directory's leader that finishes interrupted changes of accounts.
// It compares each account with its mail group after a change of either. A new leader compares all.
func (r *Driver) ScanAccounts(ctx context.Context) (job.Result, error) {
	return job.Result{}, r.finishPendingChanges(ctx, r.writer.cfg.Now())
}

// ForgetScans is called when this node no longer leads the directory.
func (r *Driver) ForgetScans() { r.agenda.Reset() }

func (r *Driver) isLeader(id cluster.GroupID) bool {
	g, ok := r.writer.cfg.Groups.Group(id)
	return ok && g.IsLeader()
}

// retryHandoffs repeats the deliveries that the group keeps for others and reports
// whether there are more. A group that does not answer is asked once a round.
func (r *Driver) retryHandoffs(ctx context.Context, id cluster.GroupID) (more bool, err error) {
	m, ok := r.writer.cfg.States.Mail(id)
	if !ok {
		return false, nil
	}
	silent := map[cluster.GroupID]error{}
	for {
		before := len(silent)
		rows, err := r.listOpenHandoffs(m, silent)
		if err != nil {
			return false, err
		}
		done, err := r.deliverHandoffs(ctx, id, rows, silent)
		if err != nil {
			return false, err
		}
		listWasFull := len(rows) == maxHandoffs
		more = listWasFull && done > 0
		// If these handoffs were all for silent groups, later ones may be for a group that responds.
		allSilent := done == 0 && len(silent) > before
		if !listWasFull || !allSilent || ctx.Err() != nil {
			break
		}
	}
	var failed []error
	for _, err := range silent {
		failed = append(failed, err)
	}
	return more, errors.Join(failed...)
}

// deliverHandoffs completes the given handoffs and adds unresponsive groups to silent.
func (r *Driver) deliverHandoffs(
	ctx context.Context, id cluster.GroupID, rows []state.HandoffRow, silent map[cluster.GroupID]error,
) (done int, err error) {
	var mu sync.Mutex
	var work errgroup.Group
	work.SetLimit(maxParallelHandoffs)
	for i := range rows {
		h := &rows[i]
		deliver := func() error {
			job.ReportProgress(ctx)
			mu.Lock()
			waits := isUnreachable(h, silent)
			mu.Unlock()
			if waits {
				return nil
			}
			g, err := r.deliverHandoff(ctx, id, h)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case errors.Is(err, ErrDeferred): // it waits alone, and the group's other handoffs go on
			case err != nil:
				silent[g] = err
			default:
				done++
			}
			return nil
		}
		work.Go(func() error { return boundary.Run(boundary.Job, deliver) })
	}
	err = work.Wait()
	return done, err
}

// isUnreachable reports whether a handoff is for a group that does not answer.
func isUnreachable(h *state.HandoffRow, silent map[cluster.GroupID]error) bool {
	return slices.ContainsFunc(h.Items, func(it state.HandoffItem) bool { return silent[it.Group] != nil })
}

// listOpenHandoffs reads the first handoffs that are neither for silent groups nor deferred, so that
// no snapshot is held while they are worked on.
func (r *Driver) listOpenHandoffs(
	m *state.Mail, silent map[cluster.GroupID]error,
) (rows []state.HandoffRow, err error) {
	rd := m.Read()
	defer func() { err = errors.Join(err, rd.Close()) }()
	enough := errors.New("enough")
	err = rd.Handoffs(func(h *state.HandoffRow) error {
		isDeferred := slices.ContainsFunc(h.Items, func(it state.HandoffItem) bool {
			return r.writer.isDeferred(it.Command)
		})
		if isDeferred || isUnreachable(h, silent) {
			return nil
		}
		rows = append(rows, *h)
		if len(rows) == maxHandoffs {
			return enough
		}
		return nil
	})
	if errors.Is(err, enough) {
		err = nil
	}
	return rows, err
}

// deliverHandoff completes one handoff, or returns the group that failed and its
// error. If the body is unavailable, that is the group that keeps the handoff.
func (r *Driver) deliverHandoff(
	ctx context.Context, kept cluster.GroupID, h *state.HandoffRow,
) (cluster.GroupID, error) {
	for i := range h.Items {
		it := &h.Items[i]
		failed, err := r.deliverItem(ctx, kept, h.Body, it)
		switch {
		case isPermanent(err), isForwardRefused(err), errors.Is(err, errBodyLost):
			// It can never be executed, so keeping it helps nobody.
			r.writer.stats.handoffsLost.Add(1)
			r.writer.cfg.Logger.Warn("pending delivery was refused by its mail group",
				"from", kept, "to", it.Group, "err", err)
		case err != nil:
			return failed, fmt.Errorf("pending delivery to group %v: %w", it.Group, err)
		}
	}
	c := &commandpb.Command{Op: &commandpb.Command_CloseHandoff{CloseHandoff: &commandpb.CloseHandoff{Id: h.ID[:]}}}
	_, err := r.writer.propose(ctx, kept, deriveOpID(h.ID, opClose, uint32(kept), 0), c, nil)
	if err != nil && !errors.Is(err, ErrNoSuch) {
		return kept, err
	}
	r.writer.stats.handoffsClosed.Add(1)
	return 0, nil
}

// deliverItem brings one kept Deliver or Enqueue, with its body, to its group, or returns the
// group that failed.
func (r *Driver) deliverItem(
	ctx context.Context, kept cluster.GroupID, ref cluster.BodyRef, it *state.HandoffItem,
) (cluster.GroupID, error) {
	ctx, cancel := r.writer.deadlineFor(ctx, int64(ref.Size))
	defer cancel()
	release, err := r.writer.memory.reserveBytes(ctx, int64(ref.Size))
	if err != nil {
		return it.Group, mapDeadlineError(err)
	}
	defer release()
	data, err := r.writer.readSealedBody(ctx, kept, ref)
	if errors.Is(err, cluster.ErrNotHere) && r.isBodyLost(kept, ref.ID) {
		return kept, errBodyLost
	}
	if err != nil {
		if ctx.Err() != nil {
			return it.Group, err // the next one would take as long
		}
		return kept, err
	}
	res, err := r.writer.proposeWithBodies(ctx, it.Group, it.Op, it.Command, []*sealed{{ref: ref, data: data}})
	if err != nil {
		return it.Group, err
	}
	for _, s := range res.Stored {
		// The message was acknowledged, and the account has been closed since.
		if s.Code != commandpb.Code_OK && s.Code != commandpb.Code_EXISTS {
			r.writer.stats.handoffsLost.Add(1)
			r.writer.cfg.Logger.Warn("pending delivery dropped: the account no longer accepts mail",
				"group", it.Group, "code", s.Code)
		}
	}
	return it.Group, nil
}

var errBodyLost = errors.New("the message body is lost")

// isBodyLost reports whether a group has recorded that a body is nowhere any more.
func (r *Driver) isBodyLost(g cluster.GroupID, id cluster.BodyID) bool {
	m, ok := r.writer.cfg.States.Mail(g)
	if !ok {
		return false
	}
	lost, err := m.BodyLost(id)
	return err == nil && lost
}

// readSealedBody reads a group's sealed body. If the local copy is damaged it uses another
// member's, because the bytes sent on must match their id.
func (w *Writer) readSealedBody(ctx context.Context, g cluster.GroupID, ref cluster.BodyRef) ([]byte, error) {
	data, err := w.readBody(ctx, g, ref)
	if !errors.Is(err, mailstore.ErrDamaged) {
		return data, err
	}
	// Verify sets a damaged copy aside, so that the next read fetches another.
	if err := w.cfg.Bodies.Verify(ctx, g, ref.ID); err != nil && !errors.Is(err, mailstore.ErrDamaged) {
		return nil, err
	}
	return w.readBody(ctx, g, ref)
}

// readBody reads a sealed body and checks it against its id.
func (w *Writer) readBody(ctx context.Context, g cluster.GroupID, ref cluster.BodyRef) ([]byte, error) {
	h, err := w.cfg.Bodies.Fetch(ctx, g, ref)
	if err != nil {
		return nil, err
	}
	data := make([]byte, h.Size())
	_, err = h.ReadAt(data, 0)
	if err := errors.Join(err, h.Close()); err != nil {
		return nil, err
	}
	if sha256.Sum256(data) != ref.ID {
		return nil, fmt.Errorf("body of a pending delivery: %w", mailstore.ErrDamaged)
	}
	return data, nil
}

// purgeBatch removes one batch of deleted rows or old directory records, and reports
// whether more remain.
func (r *Driver) purgeBatch(ctx context.Context, id cluster.GroupID) (more bool, err error) {
	needed, err := r.needsPurge(id)
	if err != nil {
		return false, err
	}
	if !needed {
		return false, nil
	}
	c := &commandpb.Command{Op: &commandpb.Command_Purge{Purge: &commandpb.Purge{Limit: purgeLimit}}}
	res, err := r.writer.propose(ctx, id, NewOp(), c, nil)
	if err != nil {
		return false, err
	}
	return res.More, nil
}

// needsPurge reports whether a Purge may find something to remove in a group.
func (r *Driver) needsPurge(id cluster.GroupID) (needed bool, err error) {
	if id == cluster.Directory {
		rd := r.writer.cfg.Directory.Read()
		defer func() { err = errors.Join(err, rd.Close()) }()
		return rd.NeedsPurge()
	}
	m, ok := r.writer.cfg.States.Mail(id)
	if !ok {
		return false, nil
	}
	rd := m.Read()
	defer func() { err = errors.Join(err, rd.Close()) }()
	needed, err = rd.NeedsPurge()
	if err != nil {
		return false, err
	}
	if needed {
		return true, nil
	}
	return r.isUndeleteDue(id, rd)
}
