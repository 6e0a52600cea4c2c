package commit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// smallBody is the sealed size up to which a command is proposed while
	// its body is still on its way; a larger one would hold up the log.
	smallBody = body.MaxSmall
	// smallBodies is the same for all bodies of a command together.
	smallBodies = 1 << 20
	// maxPartBytes bounds the Deliver command of one part, so that a message
	// with many recipients in one group stays far below the entry limit.
	maxPartBytes = 256 << 10
	// The pause between two attempts to store a handoff doubles from firstHandoffWait to maxHandoffWait.
	firstHandoffWait = 20 * time.Millisecond
	maxHandoffWait   = time.Second
)

// part is the portion of a delivery that one command stores.
type part struct {
	group   cluster.GroupID
	number  uint32 // its position among the parts for this group
	op      cluster.OpID
	deliver *commandpb.Deliver
	size    int
	command []byte
	to      []int     // index in the call's recipients, as in deliver.To
	extra   []*sealed // the bodies that filters have added
	// forward is set if the command is the Enqueue of a forwarded copy.
	forward   *Outgoing
	forwarder int // the index of its recipient

	result *commandpb.Result
	err    error
}

// Deliver stores one message for one or more accounts and returns one error per
// recipient; nil means stored on a majority's disks. The same op may be retried after
// a failure without storing anything twice.
//
// A message for several groups gets one reply (H1), so there are two outcomes. Either nothing is
// known to be stored, and the errors are cluster.ErrUnavailable or one that every group returned.
// Or every recipient gets a result, and a group that responded keeps a handoff for each group that
// did not. Once a part is stored, Deliver continues past the caller's deadline, for at most
// Config.HandoffTimeout, to store or hand off the rest. It stops immediately if the caller is
// cancelled or the Writer is closed, because no client is waiting then.
func (w *Writer) Deliver(ctx context.Context, op cluster.OpID, m *Message, to []Recipient) []error {
	errs := make([]error, len(to))
	if len(to) == 0 {
		return errs
	}
	if _, err := w.queueAndDeliver(ctx, op, m, nil, to, errs); err != nil {
		return failAll(errs, err)
	}
	w.reportDeliveries(to, errs)
	return errs
}

// queueAndDeliver queues a message if out is not nil, and then delivers it. If it returns an
// error, no recipient got the message. Otherwise errs holds their results.
func (w *Writer) queueAndDeliver(
	ctx context.Context, op cluster.OpID, m *Message, out *Outgoing, to []Recipient, errs []error,
) (Queued, error) {
	caller := ctx
	ctx, cancel := w.deadlineFor(ctx, int64(len(m.Raw)))
	defer cancel()
	release, err := w.memory.reserveBytes(ctx, int64(len(m.Raw)))
	if err != nil {
		return Queued{}, mapDeadlineError(err)
	}
	defer release()

	s, err := w.sealBody(m)
	if err != nil {
		return Queued{}, err
	}
	defer func() {
		s.wipeKey()
		w.memory.releaseBytes(s.extra.Load())
	}()

	parts, err := w.buildParts(ctx, op, s, to, errs)
	if err != nil {
		return Queued{}, err
	}
	var enqueue *part
	if out != nil {
		enqueue, err = w.buildEnqueuePart(ctx, op, s, out, 0)
		if err != nil {
			return Queued{}, err
		}
	}
	// A deferral may last for days. In a handoff, the message would wait that long for all recipients
	// of the part, and neither they nor the sender would know.
	if slices.ContainsFunc(parts, func(p *part) bool { return w.isDeferred(p.command) }) {
		return Queued{}, ErrDeferred
	}

	var queued Queued
	var stored []cluster.GroupID
	if enqueue != nil {
		// This part goes first. Apply may refuse it, and the refusal must then cover all recipients.
		w.deliverPart(ctx, enqueue, s)
		if enqueue.err != nil {
			return Queued{}, enqueue.err
		}
		queued = newQueued(enqueue.result)
		stored = append(stored, enqueue.group)
	}

	w.deliverParts(ctx, op, parts, s, to, errs)
	w.resolveOutcomes(caller, parts, s, stored, errs)
	for _, p := range parts {
		p.recordAlerts(to)
	}
	return queued, nil
}

// deliverParts stores all parts at the same time, and leaves each one's outcome in it.
func (w *Writer) deliverParts(
	ctx context.Context, op cluster.OpID, parts []*part, s *sealed, to []Recipient, errs []error,
) {
	if len(parts) == 1 {
		w.deliverFresh(ctx, op, parts[0], s, to, errs)
		return
	}
	var wg boundary.Group
	for _, p := range parts {
		wg.Go(func() { w.deliverFresh(ctx, op, p, s, to, errs) })
	}
	wg.Wait()
}

// recordAlerts sets Recipient.Queued and LeftOut. A part that was handed off has no result, and so
// sets neither.
func (p *part) recordAlerts(to []Recipient) {
	if p.forward != nil && p.result.GetAlert() {
		to[p.forwarder].Queued = newQueued(p.result)
	}
	if p.forward != nil && p.result.GetLeftOut() {
		to[p.forwarder].LeftOut = true
	}
	for n, stored := range p.result.GetStored() {
		if n < len(p.to) && stored.LeftOut {
			to[p.to[n]].LeftOut = true
		}
		if n < len(p.to) && stored.AlertHold != 0 {
			to[p.to[n]].Queued = Queued{Hold: mailstore.Hold(stored.AlertHold), Alert: true}
		}
	}
}

func failAll(errs []error, err error) []error {
	for i := range errs {
		errs[i] = err
	}
	return errs
}

// buildParts seals the message for each recipient and groups the recipients. A refused recipient
// gets an error in errs and no part. If buildParts returns an error, nothing may be stored: a
// recipient that is temporarily unavailable here cannot be handed off, so the sender must retry for
// all. A message gets one reply for all its groups (H1).
func (w *Writer) buildParts(
	ctx context.Context, op cluster.OpID, s *sealed, to []Recipient, errs []error,
) ([]*part, error) {
	var parts []*part
	for i := range to {
		item, err := w.prepareRecipient(ctx, op, s, &to[i], false, maxFiltered)
		if errors.Is(err, cluster.ErrUnavailable) {
			return nil, err
		}
		if err != nil {
			errs[i] = err
			continue
		}
		group := item.group
		p := findLastPart(parts, group)
		if p == nil || !p.hasRoomFor(item) {
			number := uint32(0)
			if p != nil {
				number = p.number + 1
			}
			p = &part{
				group:   group,
				number:  number,
				op:      deriveOpID(op, opDeliver, uint32(group), number),
				deliver: &commandpb.Deliver{},
			}
			parts = append(parts, p)
		}
		p.add(i, item)
	}
	for _, p := range parts {
		command.UseNewestForm(p.deliver, w.featureLevel(p.group))
		if err := p.encode(); err != nil {
			return nil, err
		}
	}
	forwards, err := w.buildForwardParts(ctx, op, s, to, errs)
	if err != nil {
		return nil, err
	}
	return append(parts, forwards...), nil
}

// findLastPart returns the part of a group that is still being filled.
func findLastPart(parts []*part, g cluster.GroupID) *part {
	for i := len(parts) - 1; i >= 0; i-- {
		if parts[i].group == g {
			return parts[i]
		}
	}
	return nil
}

// item is one recipient's share of a part.
type item struct {
	to    *commandpb.Deliver_To
	group cluster.GroupID
	size  int // bytes of to.Filtered
	extra []*sealed
}

// countBytes returns about how many bytes the item takes in a command.
func (it item) countBytes() int {
	return placedSize(it.to.Message) + tracedSize(it.to) + it.size
}

// hasRoomFor reports whether the part's command can take another item.
func (p *part) hasRoomFor(it item) bool {
	return p.size+it.countBytes() <= maxPartBytes && len(p.extra)+len(it.extra) <= maxExtra
}

// add adds the item of the recipient with index i.
func (p *part) add(i int, it item) {
	p.size += it.countBytes()
	p.deliver.To = append(p.deliver.To, it.to)
	p.to = append(p.to, i)
	p.extra = append(p.extra, it.extra...)
}

func (p *part) encode() (err error) {
	c := &commandpb.Command{Op: &commandpb.Command_Deliver{Deliver: p.deliver}}
	p.command, err = encodeCommand(c)
	return err
}

// prepareRecipient seals the message for a recipient and runs its filter, whose outcome may take
// the available bytes of the command. again becomes FilterRun.Again.
func (w *Writer) prepareRecipient(
	ctx context.Context, op cluster.OpID, s *sealed, r *Recipient, again bool, available int,
) (it item, err error) {
	a, err := w.cfg.Lookup.Open(ctx, r.Account)
	if err != nil {
		return item{}, err
	}
	msg, err := w.placeMessage(a.Keys(), s, r.Prefix, &r.Placement)
	if err != nil {
		return item{}, err
	}
	it = item{
		to:    &commandpb.Deliver_To{Account: uint64(r.Account), Mailbox: hashTarget(a, r.Mailbox), Message: msg},
		group: a.Group(),
	}
	var run *FilterRun
	if r.Filter != nil {
		run = &FilterRun{Account: a, Again: again, writer: w, op: op, s: s, r: r}
		if err := run.run(ctx, &it, available); err != nil {
			return item{}, err
		}
	}
	w.traceDelivery(ctx, it.to, a, op, s.m, r, run)
	return it, nil
}

// hashTarget returns the hash of a mailbox's name. It treats an invalid name like a missing mailbox,
// so the message goes to INBOX.
func hashTarget(a *lookup.Account, mailbox string) []byte {
	target := a.InboxHash()
	if mailbox == "" {
		return target[:]
	}
	clean, err := lookup.CleanName(mailbox)
	if err != nil {
		return target[:]
	}
	target = a.Keys().NameHash(clean)
	return target[:]
}

// deliverPart stores one part and leaves its outcome in it.
func (w *Writer) deliverPart(ctx context.Context, p *part, s *sealed) {
	p.result, p.err = w.proposeWithBodies(ctx, p.group, p.op, p.command, append(p.extra, s))
}

// isPermanent reports whether an error is permanent, so that a handoff would not help.
// ErrUnsupported is temporary, because the group will reach the others' level.
func isPermanent(err error) bool {
	return errors.Is(err, cluster.ErrTooLarge) || errors.Is(err, command.ErrInvalid)
}

// resolveOutcomes turns the parts' outcomes into per-recipient errors. If any part was stored,
// it hands off the missing ones. stored lists groups that have the message already.
func (w *Writer) resolveOutcomes(
	ctx context.Context, parts []*part, s *sealed, stored []cluster.GroupID, errs []error,
) {
	var missing []*part
	for _, p := range parts {
		switch {
		case p.forward != nil && isForwardRefused(p.err):
			p.forward.Err = p.err
		case p.err == nil:
			if p.recordResults(errs) && !slices.Contains(stored, p.group) {
				stored = append(stored, p.group)
			}
		case isPermanent(p.err):
			p.fail(errs)
		default:
			missing = append(missing, p)
		}
	}
	if len(missing) == 0 {
		return
	}
	if len(stored) == 0 {
		for _, p := range missing {
			p.fail(errs)
		}
		return
	}
	// The message is now stored for some recipient, who would get a duplicate if the
	// sender retried. So ignore the caller's deadline.
	ctx, cancel := w.detachDeadline(ctx)
	defer cancel()
	for _, p := range missing {
		p.err = w.storeHandoff(ctx, p, s, stored)
		if p.err != nil {
			p.fail(errs)
			continue
		}
		if p.result != nil {
			p.recordResults(errs)
		}
	}
}

// recordResults gives the recipients of a committed part their errors and reports whether it
// stored anything.
func (p *part) recordResults(errs []error) (stored bool) {
	for n, i := range p.to {
		if n >= len(p.result.Stored) {
			errs[i] = fmt.Errorf("%w: %d results for %d recipients",
				command.ErrInvalid, len(p.result.Stored), len(p.to))
			continue
		}
		// EXISTS is no error. The content is there already, from an execution whose
		// operation id has been forgotten.
		if code := p.result.Stored[n].Code; code != commandpb.Code_EXISTS {
			errs[i] = codeError(code)
		}
		if errs[i] == nil {
			stored = true
		}
	}
	return stored
}

// fail gives the part's error to all its recipients.
func (p *part) fail(errs []error) {
	if p.forward != nil {
		p.forward.Err = p.err
	}
	for _, i := range p.to {
		errs[i] = p.err
	}
}

// storeHandoff makes a part durable that its own group did not take. Until ctx ends, it tries two
// ways in turn: a group that has the message keeps the part as a handoff, or the part's own group
// takes it after all. On success, p.result is nil in the first case and set in the second.
func (w *Writer) storeHandoff(ctx context.Context, p *part, s *sealed, stored []cluster.GroupID) error {
	if err := p.prepareHandoff(s); err != nil {
		return err
	}
	handoff, err := p.encodeHandoff(s)
	if err != nil {
		return err
	}

	lastErr := p.err
	wait := firstHandoffWait
	for {
		for _, keeper := range stored {
			lastErr = w.proposeHandoff(ctx, keeper, p, s, handoff)
			if lastErr == nil {
				p.result = nil
				w.stats.handoffs.Add(1)
				w.Wake()
				return nil
			}
		}

		res, err := w.retryPart(ctx, p, s)
		isRefused := p.forward != nil && isForwardRefused(err)
		if err == nil || isRefused { // the part's own group has decided
			p.result = res
			return err
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("stored for some recipients, not for these: %w", mapDeadlineError(lastErr))
		case <-time.After(wait):
			wait = min(2*wait, maxHandoffWait)
		}
	}
}

// encodeHandoff returns the command that makes another group keep the part.
func (p *part) encodeHandoff(s *sealed) ([]byte, error) {
	open := &commandpb.OpenHandoff{
		Id:       p.op[:],
		Body:     s.ref.ID[:],
		BodySize: s.ref.Size,
		Items:    []*commandpb.OpenHandoff_Item{{Group: uint32(p.group), Op: p.op[:], Command: p.command}},
	}
	return encodeCommand(&commandpb.Command{Op: &commandpb.Command_OpenHandoff{OpenHandoff: open}})
}

// proposeHandoff makes one attempt to store a part's handoff in the group keeper. The operation id
// derives from the part's, because different parts may be missing when the message is retried.
func (w *Writer) proposeHandoff(ctx context.Context, keeper cluster.GroupID, p *part, s *sealed, handoff []byte) error {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Timeout)
	defer cancel()
	op := deriveOpID(p.op, opHandoff, uint32(keeper), p.number)
	_, err := w.proposeBytes(ctx, keeper, op, handoff, []cluster.BodyRef{s.ref})
	if errors.Is(err, mailstore.ErrExists) { // it is kept there already
		return nil
	}
	return err
}

// retryPart makes one more attempt to store a part in its own group.
func (w *Writer) retryPart(ctx context.Context, p *part, s *sealed) (*commandpb.Result, error) {
	ctx, cancel := cluster.WithStallTimeout(ctx, w.timeoutForSize(int64(len(s.data))))
	defer cancel()
	return w.proposeWithBodies(ctx, p.group, p.op, p.command, []*sealed{s})
}

// proposeWithBodies stores bodies in a group and proposes the command that
// names them.
func (w *Writer) proposeWithBodies(
	ctx context.Context, g cluster.GroupID, op cluster.OpID, cmd []byte, bodies []*sealed,
) (*commandpb.Result, error) {
	if len(bodies) == 0 {
		return w.proposeBytes(ctx, g, op, cmd, nil)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	refs := make([]cluster.BodyRef, 0, len(bodies))
	large := false
	size := 0
	for _, s := range bodies {
		refs = append(refs, s.ref)
		size += len(s.data)
		if len(s.data) > smallBody || size > smallBodies {
			large = true
		}
	}
	spread := w.distributeBodies(ctx, g, bodies)
	if large {
		if err := w.checkMajority(ctx, g); err != nil {
			return nil, err
		}
		if err := spread.waitMajority(ctx); err != nil {
			return nil, mapDeadlineError(err) // nothing was proposed
		}
	}
	res, err := w.proposeBytes(ctx, g, op, cmd, refs)
	if err != nil {
		// The command cannot be acknowledged without its body. Report the disk error,
		// which is more useful than a timeout.
		cancel()
		putErr := spread.waitLocal()
		if putErr != nil && !errors.Is(putErr, context.Canceled) && !errors.Is(err, putErr) {
			err = fmt.Errorf("%w: %w", err, putErr)
		}
		return nil, err
	}
	// The command is committed, so a majority has the bodies, whatever became of the write here.
	if err := spread.waitLocal(); err != nil {
		w.stats.lateBodies.Add(1)
	}
	return res, nil
}

// checkMajority checks that a group has a majority, so that a large body's long timeout is
// not spent waiting for one.
func (w *Writer) checkMajority(ctx context.Context, gid cluster.GroupID) error {
	g, ok := w.cfg.Groups.Group(gid)
	if !ok {
		return fmt.Errorf("%w: group %v is not on this node", cluster.ErrUnavailable, gid)
	}
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Timeout)
	defer cancel()
	return mapDeadlineError(g.ReadIndex(ctx))
}
