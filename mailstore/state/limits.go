package state

import (
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// applyLimits counts the recipients of a message, and decides by the daily limits and the signs of
// theft whether it may leave. Every queued message passes it. The result has the hold, the limit and
// the alert, or the code LIMIT for a reply that must not be queued. The caller writes s.
func (m *Mail) applyLimits(t *machine.Tx, s *sender, c *pb.Enqueue, rows []EntryRow) (*pb.Result, error) {
	switch c.Cause {
	case pb.Enqueue_EXEMPT:
		return &pb.Result{Hold: uint32(s.Frozen)}, nil
	case pb.Enqueue_REPLY:
		return m.countReply(t, s, c, rows)
	}
	var limit mailstore.DailyLimit
	for i := range rows {
		for _, to := range rows[i].Recipients {
			if err := m.changeKnown(t, s.account, to.Hash, func(k *knownRow) {
				if !c.Forward {
					limit |= m.countRecipient(s, c, k)
					return
				}
				if to.Status == mailstore.Pending {
					limit |= s.countTarget(c, k)
				}
				k.forwards++
			}); err != nil {
				return nil, err
			}
		}
	}
	switch maxNew := c.Limits.GetNewRecipients(); {
	case c.Cause == pb.Enqueue_WARNING:
		return &pb.Result{}, nil
	case s.Frozen != mailstore.NotHeld:
		return &pb.Result{Hold: uint32(s.Frozen)}, nil
	case maxNew > 0 && (uint64(s.New) > 2*uint64(maxNew) || c.Spam && m.isOftenRefused(s)):
		s.Exceeded |= limit
		return &pb.Result{Hold: uint32(mailstore.HoldStolen), Limit: uint32(limit), Alert: true}, m.freezeSender(t, s, mailstore.HoldStolen)
	case c.Spam:
		return &pb.Result{Hold: uint32(mailstore.HoldSpam), Alert: true}, nil
	case limit != 0:
		isFirst := s.Exceeded == 0
		s.Exceeded |= limit
		return &pb.Result{Hold: uint32(mailstore.HoldLimit), Limit: uint32(limit), Alert: isFirst}, nil
	}
	return &pb.Result{}, nil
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
	if k.entries++; k.entries == 1 {
		s.New = saturatingAdd(s.New, 1)
	}
	if m.hasRefusals() {
		s.countAddress(k, c.Spam)
	}
	exceeded := s.findExceeded(c.Limits, 0, 0)
	if isNew && exceeded != 0 { // held mail must not open the way for a forward
		k.targetDay, k.late = s.Day, true
	}
	return exceeded
}

// countTarget counts a target of forwarded mail, and returns the limits that hold its copy. A new
// target counts like a recipient of the account's own mail. Of the others, the day's first ones
// are free, because strangers choose the volume. Each copy for the rest counts, so that nothing is
// gained by making many targets known.
func (s *sender) countTarget(c *pb.Enqueue, k *knownRow) mailstore.DailyLimit {
	if k.targetDay != s.Day {
		k.targetDay, k.free, k.late = s.Day, false, false
	}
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
	if exceeded := s.findExceeded(c.Limits, 0, 0); exceeded != 0 && (isDirect || k.late) {
		k.late = k.late || isNew
		return exceeded
	}
	if !k.free && s.FreeTargets < maxFreeTargets {
		k.free = true
		s.FreeTargets++
	}
	if k.free || isDirect {
		return 0
	}
	s.Indirect = saturatingAdd(s.Indirect, 1)
	return s.findExceeded(c.Limits, s.Indirect, 0) & mailstore.LimitRecipients
}

// countReply counts a vacation reply, unless it would exceed what the account's other mail has left
// of the limits. Any stranger can choose its recipient, so it neither makes an address known nor
// freezes the account.
func (m *Mail) countReply(t *machine.Tx, s *sender, c *pb.Enqueue, rows []EntryRow) (*pb.Result, error) {
	indirect, fresh := s.Indirect, s.NewReplies
	for i := range rows {
		for _, to := range rows[i].Recipients {
			known, err := t.Get(m.HashKey(nil, tabKnown, s.account, to.Hash[:]), nil)
			if err != nil {
				return nil, err
			}
			if indirect = saturatingAdd(indirect, 1); !known {
				fresh = saturatingAdd(fresh, 1)
			}
		}
	}
	exceeded := s.findExceeded(c.Limits, indirect, fresh)
	if fresh == s.NewReplies {
		exceeded &^= mailstore.LimitNewRecipients
	}
	if exceeded != 0 {
		s.RepliesStopped |= exceeded
		return machine.Code(pb.Code_LIMIT), nil
	}
	s.Indirect, s.NewReplies = indirect, fresh
	return &pb.Result{Hold: uint32(s.Frozen)}, nil
}
