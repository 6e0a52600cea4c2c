package state

import (
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// isFilterStale reports whether a recipient's script ran on a state that has changed since.
func (m *Mail) isFilterStale(t *machine.Tx, to *pb.Deliver_To) (bool, error) {
	if to.Scripts == nil && to.Filtered == nil {
		return false, nil
	}
	a, err := m.loadAccount(t, mailstore.AccountID(to.Account))
	if err != nil {
		return false, err
	}
	if a == nil || a.Closed {
		return false, nil
	}
	if a.scripts == nil {
		row, _, err := m.readScripts(t, a.ID)
		if err != nil {
			return false, err
		}
		a.scripts = new(row.Changes)
	}
	if to.Scripts != nil && *to.Scripts != *a.scripts {
		return true, nil
	}
	for _, c := range to.Filtered.GetChecks() {
		expires, err := m.readMarkExpiry(t, a.ID, c.Key)
		if err != nil {
			return false, err
		}
		seen := expires > m.EntryTime()
		if c.Seen != nil && *c.Seen != seen {
			return true, nil
		}
	}
	return false, nil
}

// filtering is the application of one script's outcome.
type filtering struct {
	*Mail
	t   *machine.Tx
	a   *hotAccount
	to  *pb.Deliver_To
	use *memoryUse
	// boxes lists the mailboxes that have the message.
	boxes []mailstore.MailboxID
	out   *pb.Stored
	held  bool // the queue holds a redirect
}

// deliverFiltered delivers a message as the recipient's script has decided.
func (m *Mail) deliverFiltered(t *machine.Tx, a *hotAccount, to *pb.Deliver_To, out *pb.Stored) error {
	f := &filtering{Mail: m, t: t, a: a, to: to, out: out}
	if err := f.applyOutcome(); err != nil {
		return err
	}
	if err := m.preserveUnstored(t, a, to.Message); err != nil {
		return err
	}
	return m.traceDelivery(t, to, f.boxes...)
}

// applyOutcome stores the script's copies, remembers its keys and applies its effects.
func (f *filtering) applyOutcome() error {
	m := f.Mail
	t := f.t
	a := f.a
	to := f.to
	for _, c := range to.Filtered.Copies {
		if err := f.storeCopy(c, true); err != nil {
			return err
		}
	}
	if len(to.Filtered.Checks)+len(to.Filtered.Effects) == 0 {
		return nil
	}
	var err error
	f.use, err = m.readMemoryUse(t, a.ID)
	if err != nil {
		return err
	}
	for _, c := range to.Filtered.Checks {
		if err := m.writeMark(t, f.use, c, MaxDuplicateKeys); err != nil {
			return err
		}
	}
	for _, e := range to.Filtered.Effects {
		if err := f.applyEffect(e); err != nil {
			return err
		}
	}
	return f.use.put(t)
}

// applyEffect sends or stores a further message. The mailbox keeps the message if any target of a
// redirect is left out. It also does if a redirect is held, because the operator may delete it.
func (f *filtering) applyEffect(e *pb.Filtered_Effect) error {
	redirect := e.Send != nil && !e.Send.Automatic
	done, err := f.enqueueEffect(e, redirect)
	if err != nil {
		return err
	}
	if !done {
		if err := f.traceSkipped(e); err != nil {
			return err
		}
	}
	if redirect {
		if !done {
			f.out.LeftOut = true
		}
		if err := f.keepIfUndelivered(); err != nil {
			return err
		}
	}
	if !done {
		return nil
	}
	if e.Copy != nil {
		if err := f.storeCopy(e.Copy, false); err != nil {
			return err
		}
	}
	return f.writeMark(f.t, f.use, e.Once, MaxMemoryKeys)
}

// keepIfUndelivered stores the message if no mailbox has it and a redirect was left out or is held.
func (f *filtering) keepIfUndelivered() error {
	atRisk := f.out.LeftOut || f.held
	if !atRisk || len(f.boxes) > 0 {
		return nil
	}
	return f.storeCopy(&pb.Filtered_Copy{
		Mailbox:  f.to.Mailbox,
		Flags:    f.to.Message.Flags,
		Keywords: f.to.Message.Keywords,
	}, true)
}

// enqueueEffect queues an effect's message, if it has one. It returns false if the effect must be
// skipped, because its key is remembered or a limit is reached.
func (f *filtering) enqueueEffect(e *pb.Filtered_Effect, redirect bool) (bool, error) {
	if e.Once != nil {
		remembered, err := f.isRemembered(e.Once.Key)
		if err != nil {
			return false, err
		}
		if remembered {
			return false, nil
		}
		// Without room for its key, a reply would be repeated for every message.
		if !redirect && f.use.keys >= MaxMemoryKeys {
			return false, nil
		}
	}
	if e.Send == nil {
		return true, nil
	}
	return f.enqueueWithinLimit(e.Send, redirect)
}

// isRemembered reports whether the account's memory has a key that has not expired.
func (f *filtering) isRemembered(key []byte) (bool, error) {
	expires, err := f.readMarkExpiry(f.t, f.a.ID, key)
	if err != nil {
		return false, err
	}
	return expires > f.EntryTime(), nil
}

// enqueueWithinLimit queues a message of a script. It returns false if MaxAutomatic is reached or
// the queue refuses the message.
func (f *filtering) enqueueWithinLimit(c *pb.Enqueue, redirect bool) (bool, error) {
	// A script can take the target from the message. So a new target counts like a reply,
	// also for an account without sending limits.
	var target *pb.Filtered_Mark
	counted := true
	if redirect && len(c.Entries) > 0 && len(c.Entries[0].Recipients) > 0 {
		target = &pb.Filtered_Mark{Key: c.Entries[0].Recipients[0], Seconds: targetMemory}
		known, err := f.isRemembered(target.Key)
		if err != nil {
			return false, err
		}
		counted = !known
	}
	if counted && f.use.sent >= MaxAutomatic {
		return false, nil
	}

	res, err := f.enqueue(f.t, c)
	if err != nil {
		return false, err
	}
	if res.Code != pb.Code_OK {
		return false, nil
	}
	f.recordQueued(res, redirect)
	if counted {
		f.use.sent++
	}
	return true, f.writeMark(f.t, f.use, target, MaxMemoryKeys)
}

// recordQueued notes whether the queue has held a message or left out one of its targets.
func (f *filtering) recordQueued(res *pb.Result, redirect bool) {
	if redirect && mailstore.Hold(res.Hold) != mailstore.NotHeld {
		f.held = true
	}
	if redirect && res.LeftOut {
		f.out.LeftOut = true
	}
	if res.Alert {
		f.out.AlertHold = res.Hold
	}
}

// createMailboxes makes the missing mailboxes of a list. If one is refused, the rest stay missing.
// One with a special use inherits no shares, because an app password may have stored the script. A
// weak credential leaves no right behind (H31).
func (f *filtering) createMailboxes(list []*pb.CreateMailbox) error {
	var above mailstore.MailboxID
	for _, c := range list {
		id, found, err := f.findMailboxID(f.t, f.a.ID, c.Name.Hash)
		if err != nil {
			return err
		}
		if !found {
			if c.SpecialUse == 0 {
				c.Inherit = uint32(above)
			}
			res, err := f.createMailbox(f.t, c)
			if err != nil {
				return err
			}
			if res.Code != pb.Code_OK {
				return nil
			}
			id = mailstore.MailboxID(res.Mailbox)
		}
		above = id
	}
	return nil
}

// storeCopy adds a copy. incoming is set for the delivered message, of which a mailbox gets
// one copy even if several missing mailboxes fall back to it.
func (f *filtering) storeCopy(c *pb.Filtered_Copy, incoming bool) error {
	if err := f.createMailboxes(c.Create); err != nil {
		return err
	}
	t, a := f.t, f.a
	b, err := f.findBoxOrInbox(t, a, c.Mailbox)
	if err != nil || b == nil {
		return err
	}
	if incoming {
		if slices.Contains(f.boxes, b.ID) {
			return nil
		}
		f.boxes = append(f.boxes, b.ID)
	}
	p := &pb.Placed{
		Content:      f.to.Message.Content,
		Flags:        c.Flags,
		Keywords:     c.Keywords,
		InternalDate: f.to.Message.InternalDate,
		Zone:         f.to.Message.Zone,
	}
	if c.Content > 0 {
		p.Content = f.to.Filtered.Contents[c.Content-1]
	}
	// Further copies share the content, as after COPY.
	shared := ContentRow{ID: mailstore.ContentID(p.Content.Id)} // decode derives Thread from it
	known, err := t.Get(f.HashKey(nil, tabContent, a.ID, p.Content.Id), shared.decode)
	if err != nil {
		return err
	}
	seq := f.nextModSeq(a)
	if !known {
		_, err := f.addMessage(t, a, b, p, seq)
		return err
	}
	row := MessageRow{
		UID:          b.UIDNext,
		ModSeq:       seq,
		Flags:        mailstore.Flags(p.Flags),
		InternalDate: p.InternalDate,
		Zone:         p.Zone,
		SaveDate:     f.now(),
		Size:         shared.Size,
		Content:      shared.ID,
		Thread:       shared.Thread,
	}
	row.Keywords, err = f.registerKeywords(t, a, p.Keywords)
	if err != nil {
		return err
	}
	if _, err := f.refContent(t, a.ID, row.Content, 1); err != nil {
		return err
	}
	return f.insertMessageRow(t, a, b, &row)
}
