package command

import (
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

func checkKeywords(ks []*pb.Keyword) error {
	if len(ks) > MaxKeywords {
		return invalidError("too many keywords")
	}
	for _, k := range ks {
		err := firstError(checkLength("keyword hash", k.GetHash(), 16), atMost("keyword", k.GetSealed(), MaxSealedName))
		if err != nil {
			return err
		}
	}
	return nil
}

func checkFlags(f uint32) error {
	if f&^uint32(mailstore.AllFlags) != 0 {
		return invalidError("flags")
	}
	return nil
}

// checkRanges must be non-empty, ascending and apart from each other, so that the
// machine walks the mailbox once.
func checkRanges(rs []*pb.UIDRange) error {
	if len(rs) == 0 || len(rs) > MaxRanges {
		return invalidError("number of ranges")
	}
	last := uint64(0)
	for _, r := range rs {
		if uint64(r.GetFirst()) <= last || r.GetLast() < r.GetFirst() {
			return invalidError("ranges not sorted and merged")
		}
		last = uint64(r.GetLast())
	}
	return nil
}

func checkContent(c *pb.Content) error {
	if c == nil {
		return invalidError("no content")
	}
	err := firstError(checkLength("content id", c.Id, 16), checkLength("body id", c.Body, 32),
		atMost("wrapped key", c.WrappedKey, MaxWrapped), atMost("summary", c.Summary, MaxSummary))
	if err != nil {
		return err
	}
	if c.BodySize == 0 {
		return invalidError("body size")
	}
	if len(c.Subject) != 0 && len(c.Subject) != 16 {
		return invalidError("subject hash")
	}
	if len(c.Threads) > MaxThreads {
		return invalidError("too many thread hashes")
	}
	for i, t := range c.Threads {
		if len(t) != 16 && (i != 0 || len(t) != 0) {
			return invalidError("thread hash")
		}
	}
	return nil
}

func checkPlaced(p *pb.Placed) error {
	if p == nil {
		return invalidError("no message")
	}
	if p.InternalDate < minDate || p.InternalDate > maxDate || p.Zone < -1439 || p.Zone > 1439 {
		return invalidError("internal date")
	}
	return firstError(checkContent(p.Content), checkFlags(p.Flags), checkKeywords(p.Keywords))
}

func checkDeliver(d *pb.Deliver) error {
	if err := checkBetween("recipients", len(d.GetTo()), 1, MaxRecipients); err != nil {
		return err
	}
	for _, t := range d.To {
		if len(t.GetMailbox()) != 0 && len(t.GetMailbox()) != 16 {
			return invalidError("mailbox hash")
		}
		if err := checkPlaced(t.GetMessage()); err != nil {
			return err
		}
	}
	return nil
}

func appendTo(a *pb.Append) error {
	if err := checkBetween("messages", len(a.GetMessages()), 1, MaxAppend); err != nil {
		return err
	}
	for _, m := range a.Messages {
		if err := checkPlaced(m); err != nil {
			return err
		}
	}
	if len(a.SourceUids) == 0 {
		if a.KeepUids {
			return invalidError("no UIDs to keep")
		}
		return nil
	}
	if len(a.SourceUids) != len(a.Messages) || a.Replace != 0 {
		return invalidError("source UIDs")
	}
	last := uint32(0)
	for _, u := range a.SourceUids {
		if u <= last {
			return invalidError("source UIDs not ascending")
		}
		last = u
	}
	return atMostUID(last)
}

func storeFlags(s *pb.StoreFlags) error {
	if m := s.GetMode(); m < pb.StoreFlags_SET || m > pb.StoreFlags_REMOVE {
		return invalidError("mode")
	}
	return firstError(checkRanges(s.GetUids()), checkFlags(s.GetFlags()), checkFlags(s.GetKeep()), checkKeywords(s.GetKeywords()))
}

func resealMail(r *pb.ResealMail) error {
	if err := checkBetween("messages to reseal", len(r.GetItems()), 1, MaxReseal); err != nil {
		return err
	}
	for _, it := range r.Items {
		if err := firstError(checkLength("content id", it.GetContent(), 16), checkBetween("key to replace", len(it.GetOldKey()), 1, MaxWrapped),
			checkBetween("wrapped key", len(it.GetWrappedKey()), 1, MaxWrapped), checkBetween("summary", len(it.GetSummary()), 1, MaxSummary)); err != nil {
			return err
		}
	}
	return nil
}

func openHandoff(h *pb.OpenHandoff) error {
	if err := firstError(checkLength("handoff id", h.GetId(), 16), checkLength("body id", h.GetBody(), 32),
		checkBetween("items", len(h.GetItems()), 1, MaxHandoff)); err != nil {
		return err
	}
	if h.BodySize == 0 {
		return invalidError("body size")
	}
	for _, it := range h.Items {
		if err := firstError(checkLength("operation id", it.GetOp(), 16), checkBetween("command", len(it.GetCommand()), 1, 64<<20)); err != nil {
			return err
		}
	}
	return nil
}
