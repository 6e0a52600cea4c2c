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
	// Every is the interval at which the state is polled for work; 2 s.
	Every time.Duration
	// AuditEvery is the time between two comparisons of every account in the
	// directory with its mail group; 10 min.
	AuditEvery time.Duration
	// PurgePause is the time between two Purge commands, so that a big purge
	// leaves the group to its users; 20 ms.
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
	// maxHandoffs limits the handoffs per group and round, and atOnce the concurrent
	// ones.
	maxHandoffs = 200
	atOnce      = 8
	// scanEvery is the interval between scans of the accounts for unfinished plans,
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
	for woken := false; ; {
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

func (r *Driver) runRound(ctx context.Context, woken bool) (more bool) {
	if r.led == nil {
		r.led = map[cluster.GroupID]bool{}
	}
	for _, id := range r.writer.cfg.Groups.Mail() {
		if !r.isLeader(id) {
			continue
		}
		again, err := r.retryHandoffs(ctx, id)
		if err != nil {
			r.logFailure("handoff", id, err)
		}
		more = more || again
		again, err = r.purgeBatch(ctx, id)
		if err != nil {
			r.logFailure("purge", id, err)
		}
		more = more || again
		again, err = r.expireTrace(ctx, id)
		if err != nil {
			r.logFailure("trace", id, err)
		}
		more = more || again
	}
	before := r.led[cluster.Directory]
	if !r.isLeader(cluster.Directory) {
		return more && ctx.Err() == nil
	}
	again, err := r.purgeBatch(ctx, cluster.Directory)
	if err != nil {
		r.logFailure("purge", cluster.Directory, err)
	}
	more = more || again
	now := r.writer.cfg.Now()
	audit := !before || now.Sub(r.audited) >= r.AuditEvery
	index := r.writer.cfg.Directory.LastChange()
	if audit || woken || (index != r.seen && now.Sub(r.scanned) >= scanEvery) {
		r.scanned = now
		if err := errors.Join(r.finishPlans(ctx, audit), r.resealAfterTheft()); err != nil {
			r.logFailure("accounts", cluster.Directory, err)
			r.seen = 0
		} else {
			r.seen = index
			if audit {
				r.audited = now
			}
		}
	}
	return more && ctx.Err() == nil
}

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
	for again := true; again; {
		before := len(silent)
		rows, err := r.listOpenHandoffs(m, silent)
		if err != nil {
			return false, err
		}
		done, err := r.deliverHandoffs(ctx, id, rows, silent)
		if err != nil {
			return false, err
		}
		more = len(rows) == maxHandoffs && done > 0
		// Later handoffs may be for a group that responds.
		again = len(rows) == maxHandoffs && done == 0 && len(silent) > before && ctx.Err() == nil
	}
	var failed []error
	for _, err := range silent {
		failed = append(failed, err)
	}
	return more, errors.Join(failed...)
}

// deliverHandoffs completes the given handoffs and adds unresponsive groups to silent.
func (r *Driver) deliverHandoffs(ctx context.Context, id cluster.GroupID, rows []state.HandoffRow, silent map[cluster.GroupID]error) (done int, err error) {
	var mu sync.Mutex
	var work errgroup.Group
	work.SetLimit(atOnce)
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
func (r *Driver) listOpenHandoffs(m *state.Mail, silent map[cluster.GroupID]error) (rows []state.HandoffRow, err error) {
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
func (r *Driver) deliverHandoff(ctx context.Context, kept cluster.GroupID, h *state.HandoffRow) (cluster.GroupID, error) {
	for i := range h.Items {
		it := &h.Items[i]
		failed, err := r.deliverItem(ctx, kept, h.Body, it)
		if err != nil && !isPermanent(err) && !refusedForward(err) && !errors.Is(err, errBodyLost) {
			return failed, fmt.Errorf("pending delivery to group %v: %w", it.Group, err)
		}
		if err != nil {
			// It can never be executed, so keeping it helps nobody.
			r.writer.stats.handoffsLost.Add(1)
			r.writer.cfg.Logger.Warn("pending delivery was refused by its mail group", "from", kept, "to", it.Group, "err", err)
		}
	}
	c := &commandpb.Command{Op: &commandpb.Command_CloseHandoff{CloseHandoff: &commandpb.CloseHandoff{Id: h.ID[:]}}}
	if _, err := r.writer.propose(ctx, kept, deriveOpID(h.ID, opClose, uint32(kept), 0), c, nil); err != nil && !errors.Is(err, ErrNoSuch) {
		return kept, err
	}
	r.writer.stats.handoffsClosed.Add(1)
	return 0, nil
}

// deliverItem brings one kept Deliver or Enqueue, with its body, to its group, or returns the
// group that failed.
func (r *Driver) deliverItem(ctx context.Context, kept cluster.GroupID, ref cluster.BodyRef, it *state.HandoffItem) (cluster.GroupID, error) {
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
		// The message was acknowledged, and the account has been closed since (H14).
		if s.Code != commandpb.Code_OK && s.Code != commandpb.Code_EXISTS {
			r.writer.stats.handoffsLost.Add(1)
			r.writer.cfg.Logger.Warn("pending delivery dropped: the account no longer accepts mail", "group", it.Group, "code", s.Code)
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
	if (err == nil && sha256.Sum256(data) != ref.ID) || errors.Is(err, mailstore.ErrDamaged) {
		if err := w.cfg.Bodies.Verify(ctx, g, ref.ID); err != nil && !errors.Is(err, mailstore.ErrDamaged) {
			return nil, err
		}
		data, err = w.readBody(ctx, g, ref)
	}
	if err != nil {
		return data, err
	}
	if sha256.Sum256(data) != ref.ID {
		return data, fmt.Errorf("body of a pending delivery: %w", mailstore.ErrDamaged)
	}
	return data, nil
}

func (w *Writer) readBody(ctx context.Context, g cluster.GroupID, ref cluster.BodyRef) ([]byte, error) {
	h, err := w.cfg.Bodies.Fetch(ctx, g, ref)
	if err != nil {
		return nil, err
	}
	data := make([]byte, h.Size())
	_, err = h.ReadAt(data, 0)
	return data, errors.Join(err, h.Close())
}

// purgeBatch removes one batch of deleted rows or old directory records, and reports
// whether more remain.
func (r *Driver) purgeBatch(ctx context.Context, id cluster.GroupID) (more bool, err error) {
	var rd interface {
		NeedsPurge() (bool, error)
		Close() error
	}
	if id == cluster.Directory {
		rd = r.writer.cfg.Directory.Read()
	} else if m, ok := r.writer.cfg.Mail(id); ok {
		rd = m.Read()
	} else {
		return false, nil
	}
	dying, err := rd.NeedsPurge()
	if mail, ok := rd.(*state.Reader); ok && err == nil && !dying {
		dying, err = r.isUndeleteDue(id, mail)
	}
	err = errors.Join(err, rd.Close())
	if err != nil || !dying {
		return false, err
	}
	res, err := r.writer.propose(ctx, id, NewOp(), &commandpb.Command{Op: &commandpb.Command_Purge{Purge: &commandpb.Purge{Limit: purgeLimit}}}, nil)
	if err != nil {
		return false, err
	}
	return res.More, nil
}
