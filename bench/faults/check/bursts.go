package check

import (
	"fmt"
	"slices"
)

// FormatTag returns the IMAP tag of the command at position seq of a burst.
func FormatTag(burst, seq int) string { return fmt.Sprintf("b%d.%d", burst, seq) }

// precedes reports whether a is acknowledged and must take effect before b: it ended
// before b began, or it was sent earlier in the same burst.
func precedes(a, b *Op) bool {
	return a.Outcome == Answered && !a.Later && (a.End < b.Start || (a.Burst != 0 && a.Burst == b.Burst && a.Seq < b.Seq))
}

// checkReplies checks that each tagged response of a burst belongs to its command, and that
// an invalid command fails, and fails alone.
func checkReplies(x *index) (out []Violation) {
	for i := range x.h.Ops {
		op := &x.h.Ops[i]
		if op.Reply == nil {
			continue
		}
		if problem := describeWrongReply(op); problem != "" {
			out = append(out, Violation{
				Rule:  "replies",
				Place: op.From,
				Msg:   op.Msg,
				At:    op.Start,
				Text:  fmt.Sprintf("%s %s (op %d at %s) got %+v: %s", FormatTag(op.Burst, op.Seq), op.Kind, op.ID, op.Node, *op.Reply, problem),
			})
		}
	}
	return out
}

// describeWrongReply returns what is wrong with the reply to op, or "".
func describeWrongReply(op *Op) string {
	r := op.Reply
	invalid := []string{"TRYCREATE", "NONEXISTENT", "ALREADYEXISTS"}
	var source uint32
	if op.Kind == Copy || op.Kind == Move {
		source = op.UID
	}
	switch blamed := r.Status == "BAD" || slices.Contains(invalid, r.Code); {
	case r.Tag != FormatTag(op.Burst, op.Seq):
		return "the tag of another command"
	case op.Kind == Invalid && (r.Status == "OK" || (blamed && r.Code != op.Want)):
		return "it must fail with " + op.Want
	case op.Kind != Invalid && blamed:
		return "the command is valid"
	case r.Status != "OK":
	case (op.ToUID != 0) != (len(op.To) > 0) || r.Source != source:
		return "APPENDUID or COPYUID is missing or belongs to another command"
	case op.Kind == Status && op.Counts == nil:
		return "the counts are missing"
	case op.Kind == Modified && op.Since == 0:
		return "the STORE has no condition"
	}
	return ""
}

// checkBurstOrder checks that the UIDs which a burst creates in a mailbox ascend in the order
// of its commands. Only a command with an unknown outcome may come later.
func checkBurstOrder(x *index) (out []Violation) {
	for place, list := range x.births {
		highest := map[int]birth{} // by burst
		list = slices.DeleteFunc(slices.Clone(list), func(b birth) bool { return b.op.Burst == 0 || b.uid == 0 })
		slices.SortFunc(list, func(a, b birth) int { return a.op.Seq - b.op.Seq })
		for _, b := range list {
			if before := highest[b.op.Burst]; b.uid <= before.uid {
				out = append(out, Violation{
					Rule:  "burst order",
					Place: place,
					Msg:   b.op.Msg,
					UID:   b.uid,
					At:    b.op.Start,
					Text:  fmt.Sprintf("%s (op %d) got UID %d, but was sent after %s (op %d), which got UID %d", b.op.Msg, b.op.ID, b.uid, before.op.Msg, before.op.ID, before.uid),
				})
			} else if b.op.Outcome == Answered {
				highest[b.op.Burst] = b
			}
		}
	}
	return out
}

// checkStatus checks that a pipelined read shows everything that precedes it, on any
// connection, and nothing that follows it.
func checkStatus(x *index) (out []Violation) {
	for place, reads := range x.statuses {
		for _, s := range reads {
			if problem := x.describeWrongCounts(place, s); problem != "" {
				out = append(out, Violation{
					Rule:  "status",
					Place: place,
					At:    s.Start,
					Text:  fmt.Sprintf("op %d at %s got %+v, but %s", s.ID, s.Node, *s.Counts, problem),
				})
			}
		}
	}
	return out
}

// describeWrongCounts returns the first fact that contradicts the counts of s, or "".
func (x *index) describeWrongCounts(place Place, s *Op) string {
	c := s.Counts
	least, most := 0, 0
	for _, b := range x.births[place] {
		if b.op.Outcome == Refused {
			continue
		}
		before := precedes(b.op, s)
		after := precedes(s, b.op)
		switch {
		case before && b.uid >= c.Next:
			return fmt.Sprintf("the earlier op %d at %s got UID %d", b.op.ID, b.op.Node, b.uid)
		case after && b.uid != 0 && b.uid < c.Next:
			return fmt.Sprintf("the later op %d at %s got UID %d", b.op.ID, b.op.Node, b.uid)
		}
		message := copyOf{place, b.op.Msg}
		for _, w := range x.stores[message] {
			if w.Reported != nil && w.End < s.Start && w.Reported.ModSeq > c.Highest {
				return fmt.Sprintf("the earlier op %d at %s showed mod-sequence %d", w.ID, w.Node, w.Reported.ModSeq)
			}
		}
		if before && !x.mayBeRemoved(message, s) {
			least++
		}
		if !after && !slices.ContainsFunc(x.remove[message], func(r *Op) bool { return precedes(r, s) }) {
			most++
		}
	}
	if c.Messages < least || c.Messages > most {
		return fmt.Sprintf("there were %d to %d messages", least, most)
	}
	for _, l := range x.looks[place] {
		if precedes(l, s) && (l.View.Next > c.Next || l.View.Highest > c.Highest) {
			return fmt.Sprintf("the earlier look %d at %s showed UIDNEXT %d and HIGHESTMODSEQ %d", l.ID, l.Node, l.View.Next, l.View.Highest)
		}
	}
	for _, e := range x.statuses[place] {
		if precedes(e, s) && (e.Counts.Next > c.Next || e.Counts.Highest > c.Highest) {
			return fmt.Sprintf("the earlier op %d at %s got %+v", e.ID, e.Node, *e.Counts)
		}
	}
	return ""
}

// mayBeRemoved reports whether a removal of the message may have taken effect before op.
func (x *index) mayBeRemoved(message copyOf, op *Op) bool {
	return slices.ContainsFunc(x.remove[message], func(r *Op) bool {
		return r.Outcome != Refused && r.Start < op.End && !precedes(op, r)
	})
}
