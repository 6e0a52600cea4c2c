package command

import (
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// The bounds of the trace.
const (
	MaxTraceEvent  = 32 << 10 // bytes of a sealed event
	MaxTraceEvents = 1_000    // of one AddTrace
)

// checkTrace checks the commands of the trace, and the events that other commands carry.
func checkTrace(c *pb.Command) (err error) {
	checkEvent := func(sealed []byte) {
		if len(sealed) > 0 && c.Level < LevelAccounts {
			err = invalidError("level")
		}
		err = firstError(err, atMost("trace event", sealed, MaxTraceEvent))
	}
	checkEntries := func(q *pb.Enqueue) {
		for _, e := range q.GetEntries() {
			checkEvent(e.GetTrace())
		}
	}
	checkOwnEvent := func(e *pb.AddTrace_Event) {
		if checkEvent(e.GetSealed()); len(e.GetSealed()) == 0 || e.GetRing() >= mailstore.TraceRings {
			err = invalidError("trace event")
		}
	}
	switch o := c.Op.(type) {
	case *pb.Command_Deliver:
		for _, to := range o.Deliver.GetTo() {
			if checkEvent(to.GetTrace()); to.GetSenderTrace() != nil {
				checkOwnEvent(to.SenderTrace)
			}
			for _, e := range to.GetFiltered().GetEffects() {
				checkEntries(e.GetSend())
			}
		}
	case *pb.Command_Enqueue:
		checkEntries(o.Enqueue)
	case *pb.Command_Finish:
		checkEvent(o.Finish.GetNoticeTrace())
		for _, r := range o.Finish.GetRecipients() {
			checkEvent(r.GetTrace())
		}
	case *pb.Command_AddTrace:
		err = checkBetween("trace events", len(o.AddTrace.GetEvents()), 1, MaxTraceEvents)
		for _, e := range o.AddTrace.GetEvents() {
			checkOwnEvent(e)
		}
	case *pb.Command_ExpireTrace:
		if c.Level < LevelAccounts {
			return invalidError("level")
		}
		err = checkBetween("purge limit", int(o.ExpireTrace.GetLimit()), 1, MaxPurge)
	}
	return err
}

// IsTraced reports whether a recipient of a Deliver carries an event, and so needs LevelAccounts.
func IsTraced(to *pb.Deliver_To) bool {
	return len(to.GetTrace()) > 0 || slices.ContainsFunc(to.GetFiltered().GetEffects(), func(e *pb.Filtered_Effect) bool { return HasTrace(e.GetSend()) })
}

// HasTrace is IsTraced for an Enqueue.
func HasTrace(c *pb.Enqueue) bool {
	return slices.ContainsFunc(c.GetEntries(), func(e *pb.Enqueue_Entry) bool { return len(e.GetTrace()) > 0 })
}
