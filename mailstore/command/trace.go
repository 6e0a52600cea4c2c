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
func checkTrace(c *pb.Command) error {
	switch o := c.Op.(type) {
	case *pb.Command_Deliver:
		return checkDeliverTrace(o.Deliver)
	case *pb.Command_Enqueue:
		return checkEnqueueTrace(o.Enqueue)
	case *pb.Command_Finish:
		return checkFinishTrace(o.Finish)
	case *pb.Command_AddTrace:
		return checkAddTrace(o.AddTrace)
	case *pb.Command_ExpireTrace:
		return checkBetween("purge limit", int(o.ExpireTrace.GetLimit()), 1, MaxPurge)
	}
	return nil
}

func checkDeliverTrace(d *pb.Deliver) error {
	for _, to := range d.GetTo() {
		if err := checkEventSize(to.GetTrace()); err != nil {
			return err
		}
		if to.GetSenderTrace() != nil {
			if err := checkEvent(to.SenderTrace); err != nil {
				return err
			}
		}
		for _, e := range to.GetFiltered().GetEffects() {
			if err := checkEnqueueTrace(e.GetSend()); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkEnqueueTrace(q *pb.Enqueue) error {
	for _, e := range q.GetEntries() {
		if err := checkEventSize(e.GetTrace()); err != nil {
			return err
		}
	}
	return nil
}

func checkFinishTrace(f *pb.Finish) error {
	if err := checkEventSize(f.GetNoticeTrace()); err != nil {
		return err
	}
	for _, r := range f.GetRecipients() {
		if err := checkEventSize(r.GetTrace()); err != nil {
			return err
		}
	}
	return nil
}

func checkAddTrace(a *pb.AddTrace) error {
	if err := checkBetween("trace events", len(a.GetEvents()), 1, MaxTraceEvents); err != nil {
		return err
	}
	for _, e := range a.GetEvents() {
		if err := checkEvent(e); err != nil {
			return err
		}
	}
	return nil
}

// checkEvent checks an event that names its own account and ring.
func checkEvent(e *pb.AddTrace_Event) error {
	if len(e.GetSealed()) == 0 || e.GetRing() >= mailstore.TraceRings {
		return invalidError("trace event")
	}
	return checkEventSize(e.GetSealed())
}

func checkEventSize(sealed []byte) error { return checkMaxLength("trace event", sealed, MaxTraceEvent) }
