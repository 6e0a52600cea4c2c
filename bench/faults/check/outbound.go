package check

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Submission is one message that a client submitted for the outside. Every recipient
// address occurs in one Submission only.
type Submission struct {
	Msg     string
	To      []string
	Outcome Outcome
}

// Dot is a transaction whose final dot reached the sink, the server at the outside.
type Dot struct {
	Node, Msg, QueueID string
	To                 []string
	Begin              time.Duration // before the reply to DATA, so before the permit
	At                 time.Duration
	Accepted           bool   // the sink kept the message, even if the node missed the reply
	Intact             bool   // the body is the submitted one
	Sum                string // hash of all bytes
}

// LogLine is a line "claimed" or "sent" of a node's mail log.
type LogLine struct {
	Node, Event, QueueID, To string
	At                       time.Duration
}

// Outbound is the history of a run with mail for the outside, after the queue has
// become empty. The text of a fault names the nodes that it affects.
type Outbound struct {
	Submissions []Submission
	Dots        []Dot
	Rejected    map[string]bool // recipients that the sink refused with 5xx
	Bounces     map[string]int  // failure reports in the senders' INBOXes, by recipient
	Log         []LogLine
	Faults      []Fault
	PermitLife  time.Duration // how long a permit without a result blocks other attempts
}

// OutboundCounts summarizes an Outbound history.
type OutboundCounts struct {
	Messages, Delivered, Bounced int // messages answered 250, and their recipients
	Duplicates                   int // further copies for a recipient that a fault explains
	// Slow counts further copies after a node without a fault needed most of PermitLife
	// to record its result. An overloaded machine causes them.
	Slow int
}

// skew bounds the difference between the times in a log and those of the history.
const skew = 100 * time.Millisecond

// Check applies the rules for outbound mail.
func (h *Outbound) Check() (n OutboundCounts, out []Violation) {
	report := func(rule, msg string, at time.Duration, format string, a ...any) {
		out = append(out, Violation{Rule: rule, Msg: msg, At: at, Text: msg + ": " + fmt.Sprintf(format, a...)})
	}
	permits := map[[2]string]int{}
	sent := map[string][]LogLine{}
	for _, l := range h.Log {
		switch l.Event {
		case "claimed":
			permits[[2]string{l.Node, l.QueueID}]++
		case "sent":
			sent[l.To] = append(sent[l.To], l)
		}
	}
	copies := map[string][]Dot{}
	sums := map[string]string{}
	for _, d := range h.Dots {
		if sums[d.Msg] == "" {
			sums[d.Msg] = d.Sum
		}
		if !d.Intact || d.Sum != sums[d.Msg] {
			report("octets", d.Msg, d.At, "%s sent other bytes", d.Node)
		}
		if slices.ContainsFunc(h.Faults, func(f Fault) bool {
			return slices.Contains(f.Silent, d.Node) && f.From < d.Begin && d.At < f.To
		}) {
			report("silence", d.Msg, d.At, "%s sent the final dot without a majority", d.Node)
		}
		key := [2]string{d.Node, d.QueueID}
		permits[key]--
		if permits[key] < 0 {
			report("permit", d.Msg, d.At, "%s sent the final dot without a line \"claimed\"", d.Node)
		}
		for _, to := range d.To {
			if d.Accepted {
				copies[to] = append(copies[to], d)
			}
			if slices.ContainsFunc(sent[to], func(l LogLine) bool { return l.At+skew < d.Begin }) {
				report("duplicate", d.Msg, d.At, "%s sent to %s after the delivery was recorded", d.Node, to)
			}
		}
	}
	for _, s := range h.Submissions {
		seen := slices.ContainsFunc(s.To, func(to string) bool { return len(copies[to])+h.Bounces[to] > 0 })
		if s.Outcome == Refused && seen {
			report("refused", s.Msg, 0, "the message left although its submission was refused")
		}
		if s.Outcome != Answered && !seen {
			continue
		}
		for _, to := range s.To {
			c, b := len(copies[to]), h.Bounces[to]
			switch {
			case c+b == 0:
				report("lost", s.Msg, 0, "%s was neither delivered nor bounced", to)
			case b > 1, b == 1 && (c > 0 || !h.Rejected[to]):
				report("bounce", s.Msg, 0, "%s has %d bounces and %d copies; rejected by the sink: %t", to, b, c, h.Rejected[to])
			case c > 1:
				faulty, slow := h.explainDuplicates(copies[to], sent[to])
				if faulty+slow < c-1 {
					report("duplicate", s.Msg, copies[to][c-1].At, "%s has %d copies, and faults explain %d", to, c, faulty)
				}
				n.Duplicates += min(faulty, c-1)
				n.Slow += min(slow, max(c-1-faulty, 0))
			}
			if s.Outcome == Answered {
				n.Delivered += min(c, 1)
				n.Bounced += min(b, 1)
			}
		}
		if s.Outcome == Answered {
			n.Messages++
		}
	}
	return n, out
}

// explainDuplicates counts the copies whose node had a fault between the permit and the recorded
// result, and those whose node had none but recorded the result late.
func (h *Outbound) explainDuplicates(copies []Dot, sent []LogLine) (faulty, slow int) {
	for _, d := range copies {
		end := d.At + h.PermitLife
		i := slices.IndexFunc(sent, func(l LogLine) bool { return l.Node == d.Node && l.At+skew >= d.At })
		if i >= 0 {
			end = sent[i].At
		}
		switch {
		case slices.ContainsFunc(h.Faults, func(f Fault) bool {
			return f.From <= end+skew && d.Begin <= f.To && slices.Contains(strings.Fields(f.Text), d.Node)
		}):
			faulty++
		case i >= 0 && end-d.Begin > h.PermitLife*3/4 && !slices.ContainsFunc(copies, func(o Dot) bool {
			return o.Node == d.Node && o.At > d.At && o.At < end // the line belongs to that copy
		}):
			slow++
		}
	}
	return faulty, slow
}
