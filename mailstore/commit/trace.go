package commit

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state"
)

const (
	// maxTracedAddresses bounds the addresses of one account that the event of a delivery names.
	maxTracedAddresses = 10
	// expireLimit is the number of events that one ExpireTrace removes.
	expireLimit = 1000
)

// TraceFor returns how long events are kept. It is 0 while the trace is off.
func (w *Writer) TraceFor() time.Duration {
	if w.cfg.TraceFor == nil {
		return 0
	}
	return w.cfg.TraceFor()
}

func (w *Writer) isTraced() bool { return w.TraceFor() > 0 }

// sealEvent completes and seals an event. The lock of an account hides the header of its mail,
// so its events have only the envelope.
func (w *Writer) sealEvent(a *lookup.Account, e mailstore.TraceEvent, messageID string) []byte {
	e.Node = w.cfg.NodeName
	if e.Time == 0 {
		e.Time = w.cfg.Now().UnixMilli()
	}
	if a.Locked() {
		e.Author = ""
	} else if messageID != "" {
		e.MessageHash = a.Keys().TraceHash(messageID)
	}
	return a.Keys().SealTrace(&e)
}

// traceDelivery adds the events to the part of a recipient. run is nil if no filter ran.
func (w *Writer) traceDelivery(
	ctx context.Context, to *commandpb.Deliver_To, a *lookup.Account, op cluster.OpID, m *Message, r *Recipient,
	run *FilterRun,
) {
	if !w.isTraced() {
		return
	}
	e := mailstore.TraceEvent{
		Arrival: m.Arrival,
		ID:      hex.EncodeToString(op[:6]),
		To:      r.Addresses[:min(len(r.Addresses), maxTracedAddresses)],
	}
	if len(e.To) == 0 {
		e.To = []string{a.Address()}
	}
	if r.Sender != 0 {
		w.traceForSender(ctx, to, a.Group(), r, e, m.MessageID)
	}
	e.Detail = r.Note
	if r.Junk {
		e.Outcome = mailstore.TraceJunk
	}
	if run != nil && run.Note != "" {
		e.Detail = strings.TrimSuffix(run.Note+"; "+r.Note, "; ")
	}
	if run != nil && run.redirects {
		e.Outcome = mailstore.TraceRedirected
	}
	to.Trace = w.sealEvent(a, e, m.MessageID)
}

// traceForSender adds the sender's event to a delivery, if the sender's account is in the same group.
// The sender learns only that the message was accepted. Where r.SenderTraced stays unset, the caller
// of Deliver records that.
func (w *Writer) traceForSender(
	ctx context.Context, to *commandpb.Deliver_To, g cluster.GroupID, r *Recipient, e mailstore.TraceEvent,
	messageID string,
) {
	sender, err := w.cfg.Lookup.Open(ctx, r.Sender)
	if err != nil || sender.Group() != g {
		return
	}
	e.Outgoing = true
	e.Mirror = true
	r.SenderTraced = true
	to.SenderTrace = &commandpb.AddTrace_Event{
		Account: uint64(r.Sender),
		Ring:    uint32(mailstore.RingSent),
		Sealed:  w.sealEvent(sender, e, messageID),
	}
}

func tracedSize(to *commandpb.Deliver_To) int { return len(to.Trace) + len(to.SenderTrace.GetSealed()) }

// traceEntries adds the events to the entries of a message. m is the submitted or the incoming
// message, and to has the recipients of each entry.
func (w *Writer) traceEntries(
	a *lookup.Account, c *commandpb.Enqueue, m *Message, out *Outgoing, to [][]mailstore.Addressee,
) {
	if out.untraced || !w.isTraced() {
		return
	}
	e := mailstore.TraceEvent{
		Arrival:  m.Arrival,
		Outcome:  mailstore.TraceQueued,
		Outgoing: true,
		Caused:   isCaused(&out.Envelope),
		Detail:   out.Note,
	}
	switch {
	case out.Automatic:
		e.Outcome = mailstore.TraceReplied
		e.Arrival = mailstore.Arrival{From: out.From}
	case out.Forwarded != "":
		e.Outcome = mailstore.TraceForwarded
		e.Remote = ""
		e.Detail = cmp.Or(out.Note, "by a rule of the address") + " for " + out.Forwarded
	default:
		e.From = out.From
	}
	for i, entry := range c.Entries {
		e.ID = mailstore.EntryID(entry.Id).QueueID()
		e.Entry = string(entry.Id)
		e.To = nil
		for _, r := range to[i] {
			e.To = append(e.To, r.Address)
		}
		entry.Trace = w.sealEvent(a, e, m.MessageID)
	}
	// The events must not make a message too large. Its results are still traced.
	if proto.Size(c) > maxCommand-maxFiltered/2 {
		for _, entry := range c.Entries {
			entry.Trace = nil
		}
	}
}

func isCaused(e *mailstore.Envelope) bool { return e.Automatic || e.Forwarded != "" }

// traceResults adds the events to the results of an attempt.
func (w *Writer) traceResults(c *commandpb.Finish, entry *lookup.Entry, f *Finished) {
	a := entry.Owner
	if !w.isTraced() {
		return
	}
	outcomes := [...]mailstore.TraceOutcome{
		mailstore.Pending:   mailstore.TraceDeferred,
		mailstore.Delivered: mailstore.TraceDelivered,
		mailstore.Failed:    mailstore.TraceBounced,
	}
	for i, r := range f.Results {
		if r.Note != "" {
			c.Recipients[i].Trace = w.sealEvent(a, mailstore.TraceEvent{
				Arrival:  mailstore.Arrival{Service: "queue", Remote: r.Reply.Remote, From: entry.From},
				ID:       entry.ID.QueueID(),
				Outcome:  outcomes[r.Status],
				Outgoing: true,
				Caused:   isCaused(&entry.Envelope),
				To:       []string{entry.To[r.Index].Address},
				Detail:   r.Note,
			}, "")
		}
	}
	if f.Notice != nil {
		e := mailstore.TraceEvent{
			ID:     entry.ID.QueueID(),
			To:     []string{a.Address()},
			Detail: "a notice about the message that was sent",
		}
		c.NoticeTrace = w.sealEvent(a, e, f.Notice.MessageID)
	}
}

// Traced is an event that no other command carries, such as a refusal.
type Traced struct {
	mailstore.TraceEvent
	Account   mailstore.AccountID // 0 if the event concerns no account
	Ring      mailstore.TraceRing
	MessageID string // without angle brackets; only its hash is stored
}

// AddTrace stores events, as a rule with one log entry for each group that they concern. After an
// error, repeat it with the same arguments. It skips the events of accounts that are gone, and all
// while the trace is off.
func (w *Writer) AddTrace(ctx context.Context, op cluster.OpID, events []Traced) error {
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	key, err := w.cfg.Ring.AuditKey()
	if err != nil {
		return err
	}
	groups := w.cfg.Groups.Mail()
	if len(groups) == 0 {
		return fmt.Errorf("%w: this node has no mail group yet", cluster.ErrUnavailable)
	}
	byGroup := map[cluster.GroupID][]*commandpb.AddTrace_Event{}
	for _, e := range events {
		g := slices.Min(groups)
		row := &commandpb.AddTrace_Event{Account: uint64(e.Account), Ring: uint32(e.Ring)}
		if e.Account == 0 {
			e.Node = w.cfg.NodeName
			row.Sealed = rowseal.SealUnowned(key, &e.TraceEvent)
		} else {
			a, err := w.cfg.Lookup.Open(ctx, e.Account)
			if errors.Is(err, mailstore.ErrNoAccount) {
				continue
			}
			if err != nil {
				return err
			}
			g = a.Group()
			row.Sealed = w.sealEvent(a, e.TraceEvent, e.MessageID)
		}
		if row.Sealed != nil && w.isTraced() {
			byGroup[g] = append(byGroup[g], row)
		}
	}
	for g, rows := range byGroup {
		if err := w.proposeEvents(ctx, g, op, rows); err != nil {
			return err
		}
	}
	return nil
}

// proposeEvents stores sealed events in a group, with as many commands as they need.
func (w *Writer) proposeEvents(
	ctx context.Context, g cluster.GroupID, op cluster.OpID, rows []*commandpb.AddTrace_Event,
) error {
	for part := uint32(0); len(rows) > 0; part++ {
		n, size := 0, 0
		for n < len(rows) && n < command.MaxTraceEvents && size < maxPartBytes {
			size += len(rows[n].Sealed)
			n++
		}
		c := &commandpb.Command{Op: &commandpb.Command_AddTrace{AddTrace: &commandpb.AddTrace{Events: rows[:n]}}}
		if _, err := w.propose(ctx, g, deriveOpID(op, opTrace, uint32(g), part), c, nil); err != nil {
			return err
		}
		rows = rows[n:]
	}
	return nil
}

// expireTrace removes one batch of old events, and reports whether more remain.
func (r *Driver) expireTrace(ctx context.Context, g cluster.GroupID) (more bool, err error) {
	w := r.writer
	m, ok := w.cfg.States.Mail(g)
	now := w.cfg.Now()
	if !ok || w.cfg.TraceFor == nil || now.Sub(r.expiredNothing).Abs() < time.Minute {
		return false, nil
	}
	keepSeconds := uint64((w.cfg.TraceFor() + time.Second - 1) / time.Second) // rounded up
	rd := m.Read()
	hour, found, err := rd.OldestTraceHour()
	if err := errors.Join(err, rd.Close()); err != nil {
		return false, fmt.Errorf("find the oldest event: %w", err)
	}
	// The state time stands still in an idle group, so ask the clock. Apply decides by entry time,
	// which ignores clock jumps (H21).
	if !found || !state.IsTraceExpired(hour, uint64(now.UnixMilli()), keepSeconds*1000) {
		return false, nil
	}

	c := &commandpb.ExpireTrace{Keep: uint32(keepSeconds), Limit: expireLimit}
	res, err := w.propose(ctx, g, NewOp(), &commandpb.Command{Op: &commandpb.Command_ExpireTrace{ExpireTrace: c}}, nil)
	if err != nil {
		return false, err
	}
	if res.Version == 0 {
		r.expiredNothing = now
	}
	return res.More, nil
}
