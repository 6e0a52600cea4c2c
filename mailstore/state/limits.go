package state

import (
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// applyLimits counts the recipients of a message, and decides by the daily limits and the signs of
// theft which of them get it. Every queued message passes it. It sets the hold of each row. The result
// has the strictest hold, the limit and the alert, or the code LIMIT for a reply that must not be
// queued. The caller writes s.
func (m *Mail) applyLimits(t *machine.Tx, s *sender, c *pb.Enqueue, rows []EntryRow) (*pb.Result, error) {
	if c.Cause == pb.Enqueue_REPLY || c.Cause == pb.Enqueue_COMPUTED {
		allowed, err := m.countReply(t, s, c, rows)
		if err != nil {
			return nil, err
		}
		if !allowed {
			return machine.Code(pb.Code_LIMIT), nil
		}
	}
	var limit mailstore.DailyLimit
	above := make([][]int, len(rows))
	canFreeze := false
	for i := range rows {
		var err error
		above[i], err = m.countEntry(t, s, c, &rows[i])
		if err != nil {
			return nil, err
		}
		limit |= rows[i].Limit
		canFreeze = canFreeze || rows[i].canFreeze()
	}
	res, err := m.findHold(t, s, c, limit, canFreeze)
	if err != nil {
		return nil, err
	}
	held := 0
	for i := range rows {
		e := &rows[i]
		e.setHold(res, above[i])
		if e.Hold == mailstore.NotHeld || !e.hasTargets() {
			continue
		}
		// Strangers choose the number of held copies, and the mailbox has the message.
		held++
		if !s.hasRoom(c, held, heldQuarters) {
			e.failPending()
		}
	}
	return res, nil
}

// countEntry counts the recipients of an entry, and returns the indexes of those that are above a
// limit. It sets e.Limit.
func (m *Mail) countEntry(t *machine.Tx, s *sender, c *pb.Enqueue, e *EntryRow) (above []int, err error) {
	if e.Forward && !e.hasTargets() {
		return nil, nil
	}
	for i, to := range e.Recipients {
		var limit mailstore.DailyLimit
		err := m.changeKnown(t, s.account, to.Hash, func(k *knownRow) {
			if !e.Forward {
				limit = m.countRecipient(s, c, k)
				return
			}
			if to.Status == mailstore.Pending && e.Cause != pb.Enqueue_COMPUTED {
				limit = s.countTarget(c, k)
			}
			k.forwards++
		})
		if err != nil {
			return nil, err
		}
		if limit != 0 {
			e.Limit |= limit
			above = append(above, i)
		}
	}
	return above, nil
}

// findHold returns the result for a message whose recipients are counted and exceed the given limits.
// It freezes the account if they are a sign of theft.
func (m *Mail) findHold(
	t *machine.Tx, s *sender, c *pb.Enqueue, limit mailstore.DailyLimit, canFreeze bool,
) (*pb.Result, error) {
	switch {
	case c.Cause == pb.Enqueue_WARNING:
		return &pb.Result{}, nil
	case s.Frozen != mailstore.NotHeld:
		return &pb.Result{Hold: uint32(s.Frozen)}, nil
	case canFreeze && s.looksStolen(c):
		s.Exceeded |= limit
		if err := m.freezeSender(t, s, mailstore.HoldStolen); err != nil {
			return nil, err
		}
		return &pb.Result{Hold: uint32(mailstore.HoldStolen), Limit: uint32(limit), Alert: true}, nil
	case c.Spam:
		return &pb.Result{Hold: uint32(mailstore.HoldSpam), Alert: true}, nil
	case limit != 0:
		isFirst := s.Exceeded == 0
		s.Exceeded |= limit
		return &pb.Result{Hold: uint32(mailstore.HoldLimit), Limit: uint32(limit), Alert: isFirst}, nil
	}
	return &pb.Result{}, nil
}

// looksStolen reports whether the day's counts are a sign of theft. Those of an account without a
// limit on new recipients never are.
func (s *sender) looksStolen(c *pb.Enqueue) bool {
	maxNew := uint64(c.Limits.GetNewRecipients())
	if maxNew == 0 {
		return false
	}
	if uint64(s.New) > 2*maxNew {
		return true
	}
	return c.Spam && s.isOftenRefused()
}

// setHold applies the result for a message to one of its entries. A daily limit holds forwarded mail
// only for the targets that are above it. An entry has only one hold. So if it also has other targets, it
// is sent to them, and those above the limit fail.
func (e *EntryRow) setHold(res *pb.Result, above []int) {
	hold := mailstore.Hold(res.Hold)
	if !e.Forward || hold != mailstore.HoldLimit {
		e.Hold = hold
		e.Limit = mailstore.DailyLimit(res.Limit)
		return
	}
	pending := 0
	for _, to := range e.Recipients {
		if to.Status == mailstore.Pending {
			pending++
		}
	}
	if len(above) == pending {
		e.Hold = mailstore.HoldLimit
		return
	}
	e.Limit = 0
	for _, i := range above {
		e.Recipients[i].Status = mailstore.Failed
	}
}

// findExceeded returns the limits that the day's counts exceed, with the given additions.
func (s *sender) findExceeded(l *pb.Enqueue_Limits, recipients, fresh uint32) (exceeded mailstore.DailyLimit) {
	if l.GetRecipients() > 0 && saturatingAdd(s.Recipients, recipients) > l.Recipients {
		exceeded |= mailstore.LimitRecipients
	}
	if l.GetNewRecipients() > 0 && saturatingAdd(s.New, fresh) > l.NewRecipients {
		exceeded |= mailstore.LimitNewRecipients
	}
	return exceeded
}

// countRecipient counts a recipient of the account's own mail, and returns the limits that hold it.
func (m *Mail) countRecipient(s *sender, c *pb.Enqueue, k *knownRow) mailstore.DailyLimit {
	isNew := k.isUnused()
	s.Recipients = saturatingAdd(s.Recipients, 1)
	k.entries++
	if k.entries == 1 {
		s.New = saturatingAdd(s.New, 1)
	}
	s.countAddress(k, c.Spam)
	exceeded := s.findExceeded(c.Limits, 0, 0)
	if isNew && exceeded != 0 { // held mail must not open the way for a forward
		k.targetDay = s.Day
		k.late = true
	}
	return exceeded
}

// countTarget counts a target of forwarded mail, and returns the limits that hold its copy. The copy
// is direct if the target is new or the account has submitted the message. It then counts like a
// recipient of the account's own mail.
func (s *sender) countTarget(c *pb.Enqueue, k *knownRow) mailstore.DailyLimit {
	k.beginTargetDay(s.Day)
	if c.Limits.GetNewRecipients() > 0 { // otherwise refusals do not freeze the account
		s.countAddress(k, false)
	}
	isNew := k.isUnused()
	if isNew {
		s.New = saturatingAdd(s.New, 1)
	}
	isDirect := isNew || c.Cause == pb.Enqueue_SUBMITTED
	if isDirect {
		s.Recipients = saturatingAdd(s.Recipients, 1)
	}

	// Above a limit, direct copies are held. A new target is then marked as late, so that its further
	// copies of the day are held too, although it is no longer new.
	if exceeded := s.findExceeded(c.Limits, 0, 0); exceeded != 0 {
		if isNew {
			k.late = true
		}
		if isDirect || k.late {
			return exceeded
		}
	}
	if c.Cause == pb.Enqueue_INCOMING {
		return s.countIncomingCopy(c, k, isNew)
	}
	return 0
}

// beginTargetDay clears the marks that a target got on another day.
func (k *knownRow) beginTargetDay(day uint32) {
	if k.targetDay != day {
		k.targetDay = day
		k.free = false
		k.late = false
	}
}

// countIncomingCopy counts a forwarded copy of incoming mail, and returns the limit that holds it.
// The day's first targets are free, because strangers choose the volume. Each copy for the others
// counts, so that nothing is gained by making many targets known.
func (s *sender) countIncomingCopy(c *pb.Enqueue, k *knownRow, isNew bool) mailstore.DailyLimit {
	if !k.free {
		k.free = s.takeFreePlace(c)
	}
	if k.free || isNew { // the copy for a new target is counted already
		return 0
	}
	s.Indirect = saturatingAdd(s.Indirect, 1)
	return s.findExceeded(c.Limits, s.Indirect, 0) & mailstore.LimitRecipients
}

// takeFreePlace takes one of the day's places for free targets, and reports whether there was one.
// Strangers choose which target gets mail first, so addresses have a place for each of their targets,
// and scripts have places of their own.
func (s *sender) takeFreePlace(c *pb.Enqueue) bool {
	taken := &s.FreeTargets
	if c.Targets == 0 {
		taken = &s.FreeScriptTargets
	}
	places := min(max(c.Targets, minFreeTargets), maxFreeTargets)
	if *taken >= places {
		return false
	}
	*taken++
	return true
}

// countReply counts a vacation reply, or mail for computed targets. It returns false, and counts
// nothing, if that would exceed what the account's other mail has left of the limits. Any stranger
// can choose the recipients, so they never freeze the account.
func (m *Mail) countReply(t *machine.Tx, s *sender, c *pb.Enqueue, rows []EntryRow) (bool, error) {
	indirect, fresh := s.Indirect, s.NewReplies
	for i := range rows {
		for _, to := range rows[i].Recipients {
			k, err := m.readKnown(t, s.account, to.Hash)
			if err != nil {
				return false, err
			}
			indirect = saturatingAdd(indirect, 1)
			isLateToday := k.late && k.targetDay == s.Day
			if k.isUnused() || isLateToday {
				fresh = saturatingAdd(fresh, 1)
			}
		}
	}
	exceeded := s.findExceeded(c.Limits, indirect, fresh)
	if fresh == s.NewReplies { // no recipient is new, so that limit does not apply
		exceeded &^= mailstore.LimitNewRecipients
	}
	if exceeded != 0 {
		s.RepliesStopped |= exceeded
		return false, nil
	}
	s.Indirect = indirect
	s.NewReplies = fresh
	return true, nil
}
