package command

import (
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
		err = firstError(err, atMost("trace event", sealed, MaxTraceEvent))
	}
	checkEntries := func(q *pb.Enqueue) {
		for _, e := range q.GetEntries() {
			checkEvent(e.GetTrace())
		}
	}
	checkOwnEvent := func(e *pb.AddTrace_Event) {
		checkEvent(e.GetSealed())
		if len(e.GetSealed()) == 0 || e.GetRing() >= mailstore.TraceRings {
			err = invalidError("trace event")
		}
	}
	switch o := c.Op.(type) {
	case *pb.Command_Deliver:
		for _, to := range o.Deliver.GetTo() {
			checkEvent(to.GetTrace())
			if to.GetSenderTrace() != nil {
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
		err = checkBetween("purge limit", int(o.ExpireTrace.GetLimit()), 1, MaxPurge)
	}
	return err
}
