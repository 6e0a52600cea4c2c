package commit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state"
)

// SendLimits bounds an account's outbound mail. A zero field means no limit.
type SendLimits struct {
	// Mail above a daily limit is accepted and held.
	Recipients, NewRecipients uint32
	// Mail above the queue's quota is refused with mailstore.ErrOverQuota.
	Entries uint32
	Bytes   uint64
}

// HasRoomToForward reports whether a number of further entries of a message, whose size is in bytes,
// fit into the share of the queue's quota that forwarded mail may fill. Above that, targets with a
// backlog get no copy.
func (l SendLimits) HasRoomToForward(s lookup.Sending, entries, size int) bool {
	entriesFit := l.Entries == 0 || uint64(s.Entries+entries) <= state.TakeForwardShare(uint64(l.Entries))
	bytesFit := l.Bytes == 0 || s.Bytes+uint64(size) <= state.TakeForwardShare(l.Bytes)
	return entriesFit && bytesFit
}

// Outgoing describes how a message is sent to other servers.
type Outgoing struct {
	Account mailstore.AccountID
	// Envelope may name recipients of several domains.
	mailstore.Envelope
	Limits SendLimits
	// Node sends first, unless Pass is set.
	Node cluster.NodeID
	Pass bool
	// Spam holds the message, and counts its recipients as refused. It is only for Send.
	Spam bool
	// Cause matters only for a message that is forwarded or automatic.
	Cause Cause
	// Exempt lists the addresses in To that the operator chose. They do not count.
	Exempt []string
	// Targets is lookup.Account.CountOwnTargets for the forward of an address, and otherwise 0.
	Targets int
	// Note explains in the trace why the message is sent. It quotes nothing of the message.
	Note string
	// Op, unless it is zero, is the operation id of a Recipient.Forward. Of several deliveries whose
	// forwards have the same Op, only the first one queues its copy (R13).
	Op cluster.OpID
	// Err is set by Deliver and Send if a Recipient.Forward was not queued.
	Err error

	entries   []mailstore.EntryID
	filtered  bool // it is an Effect of the recipient's Outcome
	untraced  bool
	submitted bool // Recipient.Submitted
}

// Cause says how the recipients of a message that the account did not write count towards its limits.
type Cause uint8

// The causes.
const (
	// CauseIncoming is for targets that the user chose: those of forwards, redirects and notifications.
	CauseIncoming = Cause(commandpb.Enqueue_INCOMING)
	// CauseReply is for a vacation reply, which is left out above a limit.
	CauseReply = Cause(commandpb.Enqueue_REPLY)
	// CauseWarning is for the provider's warning to such targets. They count, but neither a limit nor
	// the account's state stops it, because a restriction never blocks its own notice (H28). A user
	// must not be able to cause it at will.
	CauseWarning = Cause(commandpb.Enqueue_WARNING)
	// CauseComputed is for targets that a script took from the message. Like a reply, the mail is left
	// out above a limit and freezes no account, unless the account itself submitted the message.
	CauseComputed = Cause(commandpb.Enqueue_COMPUTED)
)

// findCause returns the cause of the Enqueue command.
func (out *Outgoing) findCause() commandpb.Enqueue_Cause {
	switch {
	case out.Cause == CauseReply, out.Cause == CauseWarning:
		return commandpb.Enqueue_Cause(out.Cause)
	case out.Report:
		return commandpb.Enqueue_EXEMPT
	case out.submitted:
		return commandpb.Enqueue_SUBMITTED
	}
	return commandpb.Enqueue_Cause(out.Cause)
}

// Queued describes an accepted message.
type Queued struct {
	Hold mailstore.Hold
	// Alert is set for the message that is spam, first exceeds a limit or freezes the account.
	Alert bool
}

func newQueued(res *commandpb.Result) Queued {
	return Queued{Hold: mailstore.Hold(res.GetHold()), Alert: res.GetAlert()}
}

// Send queues a message for the outside and then delivers it to local recipients, as
// Deliver does. If it returns an error, no local recipient got the message, and only
// cluster.ErrUnavailable leaves it open whether the message was queued. Other errors
// are mailstore.ErrOverQuota, ErrNotPermitted (suspended), ErrBadName (a recipient's
// domain) and cluster.ErrNoSpace. The same op queues a message once.
func (w *Writer) Send(
	ctx context.Context, op cluster.OpID, m *Message, out *Outgoing, to []Recipient,
) (Queued, []error, error) {
	errs := make([]error, len(to))
	q, err := w.queueAndDeliver(ctx, op, m, out, to, errs)
	if err != nil {
		return q, errs, err
	}
	w.reportDeliveries(to, errs)
	return q, errs, nil
}

// RecordSpam counts a message that was refused as spam against its account, and leaves it in the
// queue's history with the given reply. If it fails halfway, the message stays held. Alert is
// set if it froze the account. The errors are those of Send.
func (w *Writer) RecordSpam(
	ctx context.Context, m *Message, out *Outgoing, reply mailstore.Reply,
) (q Queued, err error) {
	a, err := w.cfg.Lookup.Open(ctx, out.Account)
	if err != nil {
		return q, err
	}
	out.Spam = true
	out.untraced = true // the trace has the refusal
	q, _, err = w.Send(ctx, NewOp(), m, out, nil)
	if err != nil {
		return q, err
	}
	q.Alert = q.Alert && q.Hold == mailstore.HoldStolen
	for _, id := range out.entries {
		e, err := w.cfg.Lookup.Entry(ctx, a.Group(), id)
		if err != nil {
			return q, err
		}
		f := &Finished{}
		for i := range e.To {
			f.Results = append(f.Results, RecipientResult{Index: i, Status: mailstore.Failed, Reply: reply})
		}
		if _, err := w.Finish(ctx, NewOp(), e, f); err != nil {
			return q, err
		}
	}
	return q, nil
}

// buildEnqueuePart builds the Enqueue command of a submission (n is 0), or of the nth
// recipient's forwarded copy.
func (w *Writer) buildEnqueuePart(
	ctx context.Context, op cluster.OpID, s *sealed, out *Outgoing, n uint32,
) (*part, error) {
	a, err := w.cfg.Lookup.Open(ctx, out.Account)
	if err != nil {
		return nil, err
	}
	if n == 0 && out.Cause != CauseWarning { // a recipient that forwards was checked as a recipient
		if err := a.CheckWritable(); err != nil && !out.Report {
			return nil, err
		}
		if err := w.CheckReserve(ctx, a.Group(), a.ID()); err != nil {
			return nil, err
		}
	}
	c, err := w.sealQueueEntries(a, op, s, s, out)
	if err != nil {
		return nil, err
	}
	p := &part{group: a.Group(), op: cmp.Or(out.Op, deriveOpID(op, opEnqueue, n, 0))}
	p.command, err = encodeCommand(&commandpb.Command{Op: &commandpb.Command_Enqueue{Enqueue: c}})
	return p, err
}

// splitRecipients returns the recipients of each entry. They share a domain, and either all or
// none of them are exempt.
func (out *Outgoing) splitRecipients() (entries [][]mailstore.Addressee, err error) {
	groups := map[string][]mailstore.Addressee{}
	for _, to := range out.To {
		key := address.FindDomain(to.Address)
		if key == "" {
			return nil, fmt.Errorf("%w: a recipient has no valid domain", mailstore.ErrBadName)
		}
		if slices.Contains(out.Exempt, to.Address) {
			key += " exempt"
		}
		groups[key] = append(groups[key], to)
	}
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		entries = slices.AppendSeq(entries, slices.Chunk(groups[key], command.MaxEntryRecipients))
	}
	return entries, nil
}

// sealQueueEntries seals the entries of a message. first is the message of the whole operation.
func (w *Writer) sealQueueEntries(
	a *lookup.Account, op cluster.OpID, s, first *sealed, out *Outgoing,
) (_ *commandpb.Enqueue, err error) {
	keys := a.Keys()
	recipients, err := out.splitRecipients()
	if err != nil {
		return nil, err
	}
	allowed, err := a.ReadAllowance()
	if err != nil {
		return nil, err
	}

	c := &commandpb.Enqueue{
		Account:  uint64(a.ID()),
		Body:     s.ref.ID[:],
		BodySize: s.ref.Size,
		Size:     uint32(len(s.m.Raw)),
		Limits: &commandpb.Enqueue_Limits{
			Recipients:    cmp.Or(allowed.Recipients, out.Limits.Recipients),
			NewRecipients: cmp.Or(allowed.NewRecipients, out.Limits.NewRecipients),
			Entries:       out.Limits.Entries,
			Bytes:         out.Limits.Bytes,
		},
		Node:      out.Node[:],
		Pass:      out.Pass,
		Forward:   out.Forwarded != "" || out.Report || out.Automatic,
		Automatic: out.Automatic,
		Spam:      out.Spam,
		Cause:     out.findCause(),
		Targets:   uint32(out.Targets),
	}

	now := w.stateTime(a.Group())
	envelope := out.Envelope
	for _, addressees := range recipients {
		envelope.To = addressees
		id := mailstore.NewEntryID(now, op, uint16(first.entries.Add(1)))
		e := &commandpb.Enqueue_Entry{Id: id[:], Exempt: slices.Contains(out.Exempt, envelope.To[0].Address)}
		out.entries = append(out.entries, id)
		for _, to := range envelope.To {
			h := keys.RecipientHash(to.Address)
			e.Recipients = append(e.Recipients, h[:])
		}
		e.Envelope, err = keys.SealQueued(id, rowseal.PartEnvelope, &envelope)
		if err != nil {
			return nil, err
		}
		e.Key, err = keys.SealQueued(id, rowseal.PartKey, s.key[:])
		if err != nil {
			return nil, err
		}
		c.Entries = append(c.Entries, e)
	}
	w.traceEntries(a, c, first.m, out, recipients)
	return c, nil
}

// buildForwardParts builds the parts that forward the recipients' copies.
func (w *Writer) buildForwardParts(
	ctx context.Context, op cluster.OpID, s *sealed, to []Recipient, errs []error,
) (parts []*part, err error) {
	for i := range to {
		out := to[i].Forward
		if out == nil || out.filtered || errs[i] != nil {
			continue
		}
		out.submitted = to[i].Submitted
		p, err := w.buildEnqueuePart(ctx, op, s, out, uint32(i+1))
		if errors.Is(err, cluster.ErrUnavailable) {
			return nil, err
		}
		out.Err = err
		if err != nil {
			continue
		}
		p.forward = out
		p.forwarder = i
		parts = append(parts, p)
	}
	return parts, nil
}

// isForwardRefused reports whether apply refused an Enqueue, so that a retry cannot
// help.
func isForwardRefused(err error) bool {
	return errors.Is(err, mailstore.ErrOverQuota) ||
		errors.Is(err, mailstore.ErrNotPermitted) ||
		errors.Is(err, mailstore.ErrNoAccount)
}

// proposeQueue proposes a command of the queue. An entry that is gone is
// lookup.ErrNoEntry.
func (w *Writer) proposeQueue(
	ctx context.Context, g cluster.GroupID, op cluster.OpID, c *commandpb.Command,
) (*commandpb.Result, error) {
	res, err := w.propose(ctx, g, op, c, nil)
	return res, mapNoEntry(err)
}

func mapNoEntry(err error) error {
	if errors.Is(err, ErrNoSuch) {
		return lookup.ErrNoEntry
	}
	return err
}

func millis(d time.Duration) uint64 { return uint64(max(d.Milliseconds(), 0)) }

// Begin starts an attempt by a node and returns its number. Unless the attempt gets a permit,
// another one may begin after wait. It returns mailstore.ErrConflict if the
// entry is held or not due, and lookup.ErrNoEntry. now is the state time in
// milliseconds at which the command was applied, or 0.
func (w *Writer) Begin(
	ctx context.Context, g cluster.GroupID, id mailstore.EntryID, node cluster.NodeID, wait time.Duration,
) (attempt uint32, now uint64, err error) {
	c := &commandpb.Begin{Id: id[:], Node: node[:], Wait: millis(wait)}
	res, err := w.proposeQueue(ctx, g, NewOp(), &commandpb.Command{Op: &commandpb.Command_Begin{Begin: c}})
	if err != nil {
		return res.GetAttempt(), res.GetTime(), err // a refusal has the time too
	}
	if res.Attempt == 0 {
		return 0, res.Time, mailstore.ErrConflict
	}
	return res.Attempt, res.Time, nil
}

// RequestPermit asks for permission to send the final dot. After a nil error, no other attempt
// begins for wait, unless this one finishes. After any error the dot must not be sent.
func (w *Writer) RequestPermit(
	ctx context.Context, g cluster.GroupID, id mailstore.EntryID, attempt uint32, wait time.Duration,
) error {
	c := &commandpb.Claim{Id: id[:], Attempt: attempt, Wait: millis(wait)}
	_, err := w.proposeQueue(ctx, g, NewOp(), &commandpb.Command{Op: &commandpb.Command_Claim{Claim: c}})
	return err
}

// Renew keeps other attempts away from a slow one for another wait. It returns
// mailstore.ErrConflict if RequestPermit would, or if the attempt has its permit.
func (w *Writer) Renew(
	ctx context.Context, g cluster.GroupID, id mailstore.EntryID, attempt uint32, wait time.Duration,
) error {
	c := &commandpb.Claim{Id: id[:], Attempt: attempt, Wait: millis(wait), Renew: true}
	_, err := w.proposeQueue(ctx, g, NewOp(), &commandpb.Command{Op: &commandpb.Command_Claim{Claim: c}})
	return err
}

// Abandon lets another attempt begin at once, even if the given one has a permit. Only the node
// that began it may call Abandon, and only when it no longer runs. The attempt counts as one
// without a result. The errors are those of RequestPermit.
func (w *Writer) Abandon(ctx context.Context, g cluster.GroupID, id mailstore.EntryID, attempt uint32) error {
	return w.RequestPermit(ctx, g, id, attempt, 0)
}

// Finished is the result of an attempt.
type Finished struct {
	// Attempt is the number from Begin, or 0 for the operator.
	Attempt uint32
	Results []RecipientResult
	Wait    time.Duration // until the next attempt
	Pass    bool          // another node makes the next attempt
	// Notice, if not nil, is stored in the account's INBOX by the same log entry.
	Notice  *Message
	Delayed bool // the delay notice is not due any more
}

// RecipientResult is the result for the recipient at Index of the entry's envelope.
type RecipientResult struct {
	Index  int
	Status mailstore.SendStatus
	Reply  mailstore.Reply
	// Refused makes a failure count. Many refused addresses freeze the account, and many
	// refusals of forwarded mail end forwarding to that address.
	Refused bool
	// Note is the reply for the trace, without quotations of the message. If it is empty, the
	// result is not traced.
	Note string
}

// Finish records an attempt's results. After cluster.ErrUnavailable, repeat it with
// the same op. It returns mailstore.ErrConflict if a newer attempt has begun and no
// recipient was delivered, or if the operator meets a permit. Alert is set if the
// results froze the account (see Hold) or ended forwarding to a target.
func (w *Writer) Finish(ctx context.Context, op cluster.OpID, e *lookup.Entry, f *Finished) (q Queued, err error) {
	keys := e.Owner.Keys()
	c := &commandpb.Finish{Id: e.ID[:], Attempt: f.Attempt, Wait: millis(f.Wait), Pass: f.Pass, Delayed: f.Delayed}
	counts := func(r RecipientResult) bool { return r.Refused || r.Status == mailstore.Delivered }
	c.Neutral = e.Report || !slices.ContainsFunc(f.Results, counts)
	c.NullSender = e.From == "" || e.Automatic
	for _, r := range f.Results {
		reply, err := keys.SealQueued(e.ID, byte(r.Index), r.Reply)
		if err != nil {
			return q, err
		}
		c.Recipients = append(c.Recipients, &commandpb.Finish_Recipient{
			Index:   uint32(r.Index),
			Status:  uint32(r.Status),
			Reply:   reply,
			Refused: r.Refused,
		})
	}
	var bodies []*sealed
	if f.Notice != nil {
		s, err := w.sealBody(f.Notice)
		if err != nil {
			return q, err
		}
		c.Notice, err = w.placeMessage(keys, s, []byte("Return-Path: <>\r\n"), &Placement{})
		s.wipeKey()
		if err != nil {
			return q, err
		}
		bodies = append(bodies, s)
	}
	w.traceResults(c, e, f)
	cmd, err := encodeCommand(&commandpb.Command{Op: &commandpb.Command_Finish{Finish: c}})
	if err != nil {
		return q, err
	}
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	res, err := w.proposeWithBodies(ctx, e.Owner.Group(), op, cmd, bodies)
	return newQueued(res), mapNoEntry(err)
}

// QueueAction is an operator's change to queue entries.
type QueueAction uint8

// The actions.
const (
	QueueHold    = QueueAction(commandpb.ChangeQueue_HOLD)
	QueueRelease = QueueAction(commandpb.ChangeQueue_RELEASE) // also makes the entry due, with a new lifetime
	QueueTry     = QueueAction(commandpb.ChangeQueue_TRY)     // skips held entries and running attempts
	QueueDrop    = QueueAction(commandpb.ChangeQueue_DROP)    // no bounce; skips entries with a permit
)

// ChangeQueue applies an action to the unfinished entries that match a filter. It
// returns how many matched and how many changed, also after an error.
func (w *Writer) ChangeQueue(
	ctx context.Context, action QueueAction, f lookup.QueueFilter,
) (matched, changed int, err error) {
	c := &commandpb.ChangeQueue{Action: commandpb.ChangeQueue_Action(action)}
	var g cluster.GroupID
	flush := func() error {
		if len(c.Ids) == 0 {
			return nil
		}
		cmd := &commandpb.Command{Op: &commandpb.Command_ChangeQueue{ChangeQueue: c}}
		res, err := w.proposeQueue(ctx, g, NewOp(), cmd)
		changed += int(res.GetVersion())
		c.Ids = nil
		return err
	}
	f.History = false
	err = w.cfg.Lookup.Queue(ctx, f, func(e *lookup.Entry) error {
		if e.Owner.Group() != g || len(c.Ids) == purgeLimit {
			if err := flush(); err != nil {
				return err
			}
		}
		g = e.Owner.Group()
		c.Ids = append(c.Ids, e.ID[:])
		matched++
		return nil
	})
	if err != nil {
		return matched, changed, err
	}
	if err := flush(); err != nil {
		return matched, changed, err
	}
	return matched, changed, nil
}

// MaxSendDelay bounds an account's sending delay.
const MaxSendDelay = command.MaxSendDelay * time.Second

// SetSending changes how an account sends; a nil argument changes nothing. delay
// postpones the first attempt of new mail, in whole seconds. frozen holds all present
// and future entries; false resets today's counters and releases no entry.
func (w *Writer) SetSending(ctx context.Context, id mailstore.AccountID, delay *time.Duration, frozen *bool) error {
	c := &commandpb.SetSending{Frozen: frozen}
	if delay != nil {
		if *delay < 0 || *delay > MaxSendDelay {
			return fmt.Errorf("%w: the delay must be between 0s and %v", mailstore.ErrLimit, MaxSendDelay)
		}
		c.Delay = new(uint32(*delay / time.Second))
	}
	return w.setSending(ctx, id, c)
}

func (w *Writer) setSending(ctx context.Context, id mailstore.AccountID, c *commandpb.SetSending) error {
	a, err := w.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	c.Account = uint64(id)
	cmd := &commandpb.Command{Op: &commandpb.Command_SetSending{SetSending: c}}
	_, err = w.proposeQueue(ctx, a.Group(), NewOp(), cmd)
	return err
}
