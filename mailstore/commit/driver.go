package commit

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state"
)

// Driver completes work that takes more than one command: handoffs, purges and account
// changes that span two groups. Run one on every node. It works for the groups that
// this node leads, and it resumes an earlier leader's work because it relies only on
// the state.
type Driver struct {
	writer *Writer
	// Every is the interval at which the state is polled for work. Default: 2 s.
	Every time.Duration
	// AuditEvery is the time between two comparisons of every account in the
	// directory with its mail group. Default: 10 min.
	AuditEvery time.Duration
	// PurgePause is the time between two Purge commands, so that a big purge
	// leaves the group to its users. Default: 20 ms.
	PurgePause time.Duration

	led     map[cluster.GroupID]bool // what this node led at the last look
	audited time.Time                // when every account was compared last
	scanned time.Time                // when the accounts were looked through last
	seen    uint64                   // index of the directory that had nothing left to do

	clocks         map[cluster.GroupID]groupClock // see isUndeleteDue
	expiredNothing time.Time                      // when the clock was ahead of a trace's expiry

	resealing atomic.Bool // mail is being sealed again after a theft
}

const (
	purgeLimit = 200 // records of one Purge; the whole group waits while it is applied
	// maxHandoffs limits the handoffs per group and round.
	maxHandoffs = 200
	// maxParallelHandoffs limits the handoffs that are delivered at the same time.
	maxParallelHandoffs = 8
	// scanEvery is the interval between scans of the accounts for pending changes,
	// unless the driver is woken.
	scanEvery = 15 * time.Second
)

// NewDriver returns a driver for the Writer.
func (w *Writer) NewDriver() *Driver {
	return &Driver{writer: w, Every: 2 * time.Second, AuditEvery: 10 * time.Minute, PurgePause: 20 * time.Millisecond}
}

// Wake notifies the node's driver of possible work.
func (w *Writer) Wake() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// Run works until ctx ends.
func (r *Driver) Run(ctx context.Context) {
	woken := false
	for {
		var ready <-chan time.Time
		if r.runRound(ctx, woken) {
			ready = time.After(r.PurgePause)
		}
		woken = false
		select {
		case <-ctx.Done():
			return
		case <-cluster.Tick(r.Every):
		case <-ready:
		case <-r.writer.wake:
			woken = true
		}
	}
}

// Step does one round of work for the groups that this node leads and reports whether
// more remains. It must not run concurrently with itself or Run.
func (r *Driver) Step(ctx context.Context) (more bool) { return r.runRound(ctx, true) }

// runRound is Step. Unless woken is set, it looks through the accounts only when that is due.
func (r *Driver) runRound(ctx context.Context, woken bool) (more bool) {
	if r.led == nil {
		r.led = map[cluster.GroupID]bool{}
	}
	run := func(what string, id cluster.GroupID, work func(context.Context, cluster.GroupID) (bool, error)) {
		again, err := work(ctx, id)
		if err != nil {
			r.logFailure(what, id, err)
		}
		if again {
			more = true
		}
	}

	for _, id := range r.writer.cfg.Groups.Mail() {
		if r.isLeader(id) {
			run("handoff", id, r.retryHandoffs)
			run("purge", id, r.purgeBatch)
			run("trace", id, r.expireTrace)
		}
	}
	wasLeader := r.led[cluster.Directory]
	if r.isLeader(cluster.Directory) {
		run("purge", cluster.Directory, r.purgeBatch)
		r.scanAccounts(ctx, wasLeader, woken)
	}
	return more && ctx.Err() == nil
}

// scanAccounts finishes interrupted changes of accounts, if a scan is due. A new leader of the
// directory compares every account with its mail group, and does so again every AuditEvery.
func (r *Driver) scanAccounts(ctx context.Context, wasLeader, woken bool) {
	now := r.writer.cfg.Now()
	index := r.writer.cfg.Directory.LastChange()
	auditDue := !wasLeader || now.Sub(r.audited) >= r.AuditEvery
	scanDue := index != r.seen && now.Sub(r.scanned) >= scanEvery
	if !auditDue && !scanDue && !woken {
		return
	}

	r.scanned = now
	pendingErr := r.finishPendingChanges(ctx, auditDue)
	resealErr := r.resealAfterTheft()
	if err := errors.Join(pendingErr, resealErr); err != nil {
		r.logFailure("accounts", cluster.Directory, err)
		r.seen = 0
		return
	}
	r.seen = index
	if auditDue {
		r.audited = now
	}
}

// isLeader reports whether this node leads a group, and remembers the answer in r.led.
func (r *Driver) isLeader(id cluster.GroupID) bool {
	g, ok := r.writer.cfg.Groups.Group(id)
	leads := ok && g.IsLeader()
	r.led[id] = leads
	return leads
}

func (r *Driver) logFailure(what string, id cluster.GroupID, err error) {
	if !errors.Is(err, context.Canceled) {
		r.writer.cfg.Logger.Warn("background work failed and will be retried", "work", what, "group", id, "err", err)
	}
}

// retryHandoffs repeats the deliveries that the group keeps for others and reports
// whether there are more. A group that does not answer is asked once a round.
func (r *Driver) retryHandoffs(ctx context.Context, id cluster.GroupID) (more bool, err error) {
	m, ok := r.writer.cfg.Mail(id)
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
		work.Go(func() error {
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
		})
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
	m, ok := r.writer.cfg.Mail(g)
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
	m, ok := r.writer.cfg.Mail(id)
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
