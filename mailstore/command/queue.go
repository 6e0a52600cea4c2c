package command

import (
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// The bounds of the outbound queue's commands.
const (
	MaxEntries         = 1_000     // of one Enqueue or ChangeQueue
	MaxEntryRecipients = 50        // of one entry
	MaxEnvelope        = 128 << 10 // bytes of a sealed envelope
	MaxReply           = 8 << 10   // bytes of a sealed reply
	MaxSendDelay       = 24 * 3600 // seconds of an account's sending delay

	maxWait = 365 * 24 * 3600 * 1000 // ms
)

func checkQueueCommand(c *pb.Command) error {
	switch o := c.Op.(type) {
	case *pb.Command_Enqueue:
		return checkEnqueue(o.Enqueue)
	case *pb.Command_Begin:
		if err := checkAttempt(o.Begin.GetId(), o.Begin.GetWait()); err != nil {
			return err
		}
		return checkLength("node id", o.Begin.GetNode(), idLen)
	case *pb.Command_Claim:
		return checkAttempt(o.Claim.GetId(), o.Claim.GetWait())
	case *pb.Command_Finish:
		return checkFinish(o.Finish)
	case *pb.Command_ChangeQueue:
		action := int(o.ChangeQueue.GetAction())
		if err := checkBetween("action", action, int(pb.ChangeQueue_HOLD), int(pb.ChangeQueue_DROP)); err != nil {
			return err
		}
		return checkIDs("entries", o.ChangeQueue.GetIds(), MaxEntries)
	}
	return checkBetween("delay", int(c.GetSetSending().GetDelay()), 0, MaxSendDelay)
}

func checkAttempt(id []byte, wait uint64) error {
	if wait > maxWait {
		return invalidError("wait")
	}
	return checkLength("entry id", id, idLen)
}

// checkIDs checks a list of 1 to limit ids or hashes of 16 bytes.
func checkIDs(what string, list [][]byte, limit int) error {
	for _, id := range list {
		if len(id) != idLen {
			return invalidError(what)
		}
	}
	return checkBetween(what, len(list), 1, limit)
}

func checkEnqueue(c *pb.Enqueue) error {
	if c.GetBodySize() == 0 {
		return invalidError("body size")
	}
	if c.Spam && c.Forward {
		return invalidError("forwarded spam")
	}
	if c.Cause < 0 || c.Cause > pb.Enqueue_COMPUTED {
		return invalidError("cause")
	}
	if !c.Forward && c.Cause != 0 {
		return invalidError("cause")
	}
	last := ""
	for _, e := range c.Entries {
		if string(e.GetId()) <= last {
			return invalidError("entry ids not ascending")
		}
		last = string(e.Id)
		if err := checkQueueEntry(e, c.Forward); err != nil {
			return err
		}
	}
	if err := checkBetween("entries", len(c.Entries), 1, MaxEntries); err != nil {
		return err
	}
	if err := checkLength("body id", c.Body, bodyIDLen); err != nil {
		return err
	}
	return checkLength("node id", c.Node, idLen)
}

func checkQueueEntry(e *pb.Enqueue_Entry, forward bool) error {
	if e.Exempt && !forward {
		return invalidError("exempt entry")
	}
	if err := checkLength("entry id", e.Id, idLen); err != nil {
		return err
	}
	if err := checkBetween("envelope", len(e.Envelope), 1, MaxEnvelope); err != nil {
		return err
	}
	if err := checkBetween("message key", len(e.Key), 1, MaxWrapped); err != nil {
		return err
	}
	return checkIDs("recipients", e.Recipients, MaxEntryRecipients)
}

func checkFinish(c *pb.Finish) error {
	if err := checkAttempt(c.GetId(), c.GetWait()); err != nil {
		return err
	}
	if err := checkBetween("recipients", len(c.GetRecipients()), 0, MaxEntryRecipients); err != nil {
		return err
	}
	for _, r := range c.Recipients {
		if err := checkBetween("status", int(r.GetStatus()), 0, int(mailstore.Failed)); err != nil {
			return err
		}
		if err := checkMaxLength("reply", r.GetReply(), MaxReply); err != nil {
			return err
		}
	}
	if c.Notice != nil {
		return checkPlaced(c.Notice)
	}
	return nil
}
