package commit

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxBatch is the number of commands at which a Batch is full.
	maxBatch = 256
	// maxBatched is the most UIDs of a change that shares its log entry with others.
	maxBatched = 100
	// batchFraming bounds the bytes that a batch adds to each of its commands.
	batchFraming = 16
)

// Batch commits consecutive changes of one account together, as one log entry if they fit.
// They take effect in order, and a refused one does not stop the others. Each method
// queues what the Writer's method of the same name does.
//
// A change that is large, needs several commands, or concerns another account runs alone
// after the others, as does one that adds messages while disk space is low.
// It makes the batch full.
//
// A Batch is not safe for concurrent use.
type Batch struct {
	w        *Writer
	account  *lookup.Account
	queue    []*write
	messages int  // how many the queued changes may change
	alone    bool // a change waits to run after the queue
	steps    int  // modification sequences that the committed changes have used
}

// Result waits for a change of a Batch and returns its outcome. The first call commits the
// batch. Call each Result once, in the order of the changes.
type Result[T any] func(context.Context) (T, error)

// write is a change that takes one command.
type write struct {
	messages int   // how many it may change
	octets   int64 // of new messages
	build    func(context.Context) (*commandpb.Command, []*sealed, error)

	cmd    *commandpb.Command
	bodies []*sealed
	result *commandpb.Result // valid only if err is nil
	err    error
	steps  int // Batch.steps before it
}

// NewBatch returns an empty batch for the changes of a user's own account.
func (w *Writer) NewBatch(a *lookup.Account) *Batch { return &Batch{w: w, account: a} }

// IsFull reports whether the batch must be committed before the next change.
func (b *Batch) IsFull() bool {
	return b.alone || len(b.queue) >= maxBatch || b.messages > maxPiece-maxBatched
}

// mayQueue reports whether a change to so many messages can share a log entry.
func (b *Batch) mayQueue(a *lookup.Account, messages uint64) bool {
	if a.CheckWritable() != nil {
		return false // alone, the change gets the error
	}
	return a == b.account && messages <= maxBatched
}

// isReserveInUse reports whether CheckReserve looks at the account, which earlier changes of
// the batch may grow or shrink.
func (b *Batch) isReserveInUse() bool {
	limit := b.w.cfg.AccountLimit
	return limit != nil && limit(b.account.Group()) != 0
}

// commitQueue commits the queued changes.
func (b *Batch) commitQueue(ctx context.Context) {
	b.w.commitWrites(ctx, b.account, b.queue)
	for _, x := range b.queue {
		x.steps = b.steps
		if x.hasUsedModSeq() {
			b.steps++
		}
		x.build = nil
		x.cmd = nil
		x.bodies = nil
	}
	b.queue, b.messages = nil, 0
}

// hasUsedModSeq reports whether a committed change has used a modification sequence.
func (x *write) hasUsedModSeq() bool {
	r := x.result
	if r == nil {
		return false
	}
	changedMessages := len(r.Stored) > 0 || len(r.Changed) > 0 || len(r.Expunged) > 0
	return changedMessages || x.cmd.GetCreateMailbox() != nil
}

// queueWrite queues a change. If the change succeeds, decode converts its result.
func queueWrite[T any](b *Batch, x *write, decode func(*commandpb.Result) (T, error)) Result[T] {
	b.queue = append(b.queue, x)
	b.messages += x.messages
	return func(ctx context.Context) (none T, err error) {
		b.commitQueue(ctx)
		if x.err != nil {
			return none, x.err
		}
		return decode(x.result)
	}
}

// runAlone returns a Result that runs a change after the queued ones.
func runAlone[T any](b *Batch, run Result[T]) Result[T] {
	b.alone = true
	return func(ctx context.Context) (T, error) {
		b.commitQueue(ctx)
		return run(ctx)
	}
}

// newWrite returns the write for a command without bodies. If err is set, the command could not be
// built, and the write fails with err when its turn comes.
func newWrite(messages uint64, c *commandpb.Command, err error) *write {
	return &write{
		messages: int(messages),
		build:    func(context.Context) (*commandpb.Command, []*sealed, error) { return c, nil, err },
	}
}

// Store changes flags. StoreResult.Steps includes the earlier changes of the batch, except for
// subscriptions, whose results do not show whether they changed anything.
func (b *Batch) Store(
	a *lookup.Account, box mailstore.MailboxID, uids mailstore.UIDSet, ch FlagChange,
) Result[StoreResult] {
	if !b.mayQueue(a, uids.Count()) {
		return runAlone(b, func(ctx context.Context) (StoreResult, error) {
			done, err := b.w.Store(ctx, a, box, uids, ch)
			if a == b.account {
				done.Steps += b.steps
			}
			return done, err
		})
	}
	c, _, err := buildStore(a, box, ch)
	if err != nil {
		return queueWrite[StoreResult](b, newWrite(uids.Count(), nil, err), nil)
	}
	c.Uids = command.EncodeUIDs(uids)
	x := newWrite(uids.Count(), &commandpb.Command{Op: &commandpb.Command_StoreFlags{StoreFlags: c}}, nil)
	return queueWrite(b, x, func(res *commandpb.Result) (StoreResult, error) {
		done := StoreResult{Steps: x.steps}
		done.addPiece(res)
		return done, nil
	})
}

// Expunge removes the messages that have \Deleted set. Its result is their modification
// sequence, or 0 if there were none.
func (b *Batch) Expunge(a *lookup.Account, box mailstore.MailboxID, uids mailstore.UIDSet) Result[mailstore.ModSeq] {
	if !b.mayQueue(a, uids.Count()) {
		return runAlone(b, func(ctx context.Context) (mailstore.ModSeq, error) {
			gone, seq, err := b.w.Expunge(ctx, a, box, uids)
			if len(gone) == 0 {
				seq = 0
			}
			return seq, err
		})
	}
	c := &commandpb.Expunge{Account: uint64(a.ID()), Mailbox: uint32(box), Uids: command.EncodeUIDs(uids)}
	x := newWrite(uids.Count(), &commandpb.Command{Op: &commandpb.Command_Expunge{Expunge: c}}, nil)
	return queueWrite(b, x, func(res *commandpb.Result) (mailstore.ModSeq, error) {
		if len(res.Expunged) == 0 {
			return 0, nil
		}
		return mailstore.ModSeq(res.Modseq), nil
	})
}

// Copy copies or moves messages.
func (b *Batch) Copy(
	a *lookup.Account, box mailstore.MailboxID, uids mailstore.UIDSet, to Destination, move bool,
) Result[Copied] {
	canQueue := len(uids) > 0 && b.mayQueue(a, uids.Count())
	if !canQueue || (!move && b.isReserveInUse()) {
		return runAlone(b, func(ctx context.Context) (Copied, error) {
			return b.w.copyTo(ctx, a, box, uids, to, move)
		})
	}
	x := &write{
		messages: int(uids.Count()),
		build: func(ctx context.Context) (*commandpb.Command, []*sealed, error) {
			c, _, err := b.w.buildCopy(ctx, a, box, command.EncodeUIDs(uids), to, move)
			return c, nil, err
		},
	}
	return queueWrite(b, x, func(res *commandpb.Result) (Copied, error) { return decodeCopied(res), nil })
}

// Append adds messages to a mailbox. Their bytes must not change until the Result returns.
func (b *Batch) Append(a *lookup.Account, to Destination, msgs []AppendMessage) Result[Appended] {
	if !b.mayQueue(a, uint64(len(msgs))) || b.isReserveInUse() {
		return runAlone(b, func(ctx context.Context) (Appended, error) {
			return b.w.appendMessages(ctx, a, to, &commandpb.Append{}, msgs)
		})
	}
	x := b.w.newAppend(a, to, &commandpb.Append{}, msgs)
	return queueWrite(b, x, func(res *commandpb.Result) (Appended, error) { return decodeAppended(res, len(msgs)) })
}

// Create makes a mailbox and the superiors that it lacks.
func (b *Batch) Create(a *lookup.Account, name string, use mailstore.SpecialUse) Result[mailstore.MailboxID] {
	clean, err := lookup.CleanName(name)
	if err != nil || clean == lookup.Inbox || !b.mayQueue(a, 1) {
		return runAlone(b, func(ctx context.Context) (mailstore.MailboxID, error) {
			return b.w.Create(ctx, a, name, use)
		})
	}
	var parent parentMailbox
	queueLevel := func(name string, use mailstore.SpecialUse) Result[mailstore.MailboxID] {
		c := buildCreate(a, name, parent, use)
		parent.hash = c.GetCreateMailbox().Name.Hash
		return queueWrite(b, newWrite(1, c, nil), func(res *commandpb.Result) (mailstore.MailboxID, error) {
			return mailstore.MailboxID(res.Mailbox), nil
		})
	}
	// Only apply knows which superiors exist.
	var superiors []Result[mailstore.MailboxID]
	for _, up := range lookup.Superiors(clean) {
		superiors = append(superiors, queueLevel(up, 0))
	}
	created := queueLevel(clean, use)
	return func(ctx context.Context) (mailstore.MailboxID, error) {
		id, err := created(ctx)
		if !errors.Is(err, mailstore.ErrNoMailbox) {
			return id, err
		}
		// The parent is missing. Find out why.
		for _, superior := range superiors {
			if _, err := superior(ctx); err != nil && !errors.Is(err, mailstore.ErrMailboxExists) {
				return 0, fmt.Errorf("creating a parent mailbox: %w", err)
			}
		}
		return 0, mailstore.ErrConflict // it was deleted between two entries of the batch
	}
}

// Subscribe adds a name to the subscriptions of the batch's account, or removes it.
func (b *Batch) Subscribe(name string, on bool) func(context.Context) error {
	var result Result[struct{}]
	if b.mayQueue(b.account, 1) {
		c, err := buildSubscribe(b.account, name, on)
		result = queueWrite(b, newWrite(1, c, err), func(*commandpb.Result) (struct{}, error) {
			return struct{}{}, nil
		})
	} else {
		result = runAlone(b, func(ctx context.Context) (struct{}, error) {
			return struct{}{}, b.w.Subscribe(ctx, b.account, name, on)
		})
	}
	return func(ctx context.Context) error {
		_, err := result(ctx)
		if !on && errors.Is(err, ErrNoSuch) {
			return nil
		}
		return err
	}
}

// TouchRecent makes the messages that a mailbox has after the queued changes no longer
// \Recent. It saves Writer.TouchRecent its log entry, and does nothing unless it can share one.
func (b *Batch) TouchRecent(box mailstore.MailboxID) {
	if len(b.queue) == 0 || b.alone {
		return
	}
	c := &commandpb.TouchRecent{Account: uint64(b.account.ID()), Mailbox: uint32(box), Uid: math.MaxUint32}
	cmd := &commandpb.Command{Op: &commandpb.Command_TouchRecent{TouchRecent: c}}
	b.queue = append(b.queue, newWrite(0, cmd, nil))
}

// commitWrites commits changes in order, in the pieces that the pacer allows, and leaves each
// one's outcome in it.
func (w *Writer) commitWrites(ctx context.Context, a *lookup.Account, writes []*write) {
	for len(writes) > 0 {
		n, done, err := paceWrites(ctx, writes)
		if err != nil {
			failWrites(writes, mapDeadlineError(err))
			return
		}
		func() {
			defer done()
			w.commitPiece(ctx, a, writes[:n])
		}()
		if slices.ContainsFunc(writes[:n], (*write).hasStoredMail) {
			w.reportMail(a.ID())
		}
		writes = writes[n:]
	}
}

func (x *write) hasStoredMail() bool { return x.octets > 0 && x.err == nil }

// paceWrites waits until the next entry may be proposed, and returns how many of the changes it
// may hold. The first cannot be divided, so it waits for as many pieces as it is large.
func paceWrites(ctx context.Context, writes []*write) (n int, done func(), err error) {
	want := 0
	for _, x := range writes {
		want += x.messages
	}
	allowed := 0
	for {
		piece, done, err := nextPiece(ctx, want-allowed)
		if err != nil {
			return 0, nil, err
		}
		allowed += piece
		if allowed >= writes[0].messages {
			return countFittingWrites(writes, allowed), done, nil
		}
		done()
	}
}

// countFittingWrites returns how many of the first writes change at most limit messages together.
func countFittingWrites(writes []*write, limit int) int {
	total := 0
	for i, x := range writes {
		total += x.messages
		if total > limit {
			return i
		}
	}
	return len(writes)
}

func failWrites(writes []*write, err error) {
	for _, x := range writes {
		x.err = err
	}
}

// commitPiece builds the commands of changes and proposes them in as few entries as hold them.
func (w *Writer) commitPiece(ctx context.Context, a *lookup.Account, writes []*write) {
	octets := int64(0)
	for _, x := range writes {
		octets += x.octets
	}
	ctx, cancel := w.deadlineFor(ctx, octets)
	defer cancel()
	if octets > 0 {
		release, err := w.memory.reserveBytes(ctx, octets)
		if err != nil {
			failWrites(writes, mapDeadlineError(err))
			return
		}
		defer release()
	}
	var entry []*write
	size := 0
	for _, x := range writes {
		x.cmd, x.bodies, x.err = x.build(ctx)
		if x.err != nil {
			continue
		}
		if len(writes) > 1 {
			n := proto.Size(x.cmd) + batchFraming
			size += n
			if size > maxCommand && len(entry) > 0 {
				w.proposeWrites(ctx, a, entry)
				entry, size = nil, n
			}
		}
		entry = append(entry, x)
	}
	if len(entry) > 0 {
		w.proposeWrites(ctx, a, entry)
	}
}

// joinWrites returns the one command that makes all the built changes, and its bodies.
func joinWrites(writes []*write) (*commandpb.Command, []*sealed) {
	if len(writes) == 1 {
		return writes[0].cmd, writes[0].bodies
	}
	batch := &commandpb.Batch{Commands: make([]*commandpb.Command, len(writes))}
	var bodies []*sealed
	for i, x := range writes {
		batch.Commands[i] = &commandpb.Command{Op: x.cmd.Op}
		bodies = append(bodies, x.bodies...)
	}
	return &commandpb.Command{Op: &commandpb.Command_Batch{Batch: batch}}, bodies
}

// proposeEntry proposes a command with its bodies to an account's group. If that succeeds, this
// node's state of the group is current.
func (w *Writer) proposeEntry(
	ctx context.Context, a *lookup.Account, c *commandpb.Command, bodies []*sealed,
) (*commandpb.Result, error) {
	start := w.cfg.Lookup.Now()
	cmd, err := encodeCommand(c)
	if err != nil {
		return nil, err
	}
	res, err := w.proposeWithBodies(ctx, a.Group(), NewOp(), cmd, bodies)
	if err != nil {
		return res, err // a refusal has a result too
	}
	w.cfg.Lookup.RecordSync(a.Group(), start)
	return res, nil
}

// proposeWrites proposes built changes as one entry, and leaves each one's outcome in it.
func (w *Writer) proposeWrites(ctx context.Context, a *lookup.Account, writes []*write) {
	c, bodies := joinWrites(writes)
	res, err := w.proposeEntry(ctx, a, c, bodies)
	switch {
	case len(writes) == 1:
		writes[0].result, writes[0].err = res, err
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, cluster.ErrStopped):
		failWrites(writes, err) // all may have happened
	case len(bodies) > 0 && (errors.Is(err, cluster.ErrNoSpace) || errors.Is(err, cluster.ErrDiskFull)):
		// Nothing took effect, and the changes without bodies can go on. Full disks stop only new
		// bodies (R10).
		failWrites(writes, err)
		writes = slices.DeleteFunc(slices.Clone(writes), func(x *write) bool { return len(x.bodies) > 0 })
		if len(writes) > 0 {
			w.proposeWrites(ctx, a, writes)
		}
	case isPermanent(err):
		// Nothing took effect. Find the change that is at fault.
		w.proposeWrites(ctx, a, writes[:len(writes)/2])
		w.proposeWrites(ctx, a, writes[len(writes)/2:])
	case err != nil:
		failWrites(writes, err)
	case len(res.Results) != len(writes):
		failWrites(writes, fmt.Errorf("%w: %d results for %d commands",
			command.ErrInvalid, len(res.Results), len(writes)))
	default:
		for i, x := range writes {
			x.err = codeError(res.Results[i].Code)
			if x.err != nil {
				continue
			}
			x.result = res.Results[i]
		}
	}
}
