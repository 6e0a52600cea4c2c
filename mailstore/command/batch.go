package command

import pb "altmail.se/altmail/mailstore/command/commandpb"

// MaxBatch bounds the commands of one Batch.
const MaxBatch = 512

// checkBatch checks a Batch and the commands in it.
func checkBatch(b *pb.Batch) error {
	if err := checkBetween("commands", len(b.GetCommands()), 1, MaxBatch); err != nil {
		return err
	}
	for _, c := range b.Commands {
		switch c.GetOp().(type) {
		case *pb.Command_Append, *pb.Command_StoreFlags, *pb.Command_Expunge, *pb.Command_Copy,
			*pb.Command_CreateMailbox, *pb.Command_Subscribe, *pb.Command_TouchRecent:
		default:
			return invalidError("operation in a batch")
		}
		if hasEntryFields(c) {
			return invalidError("level, actor or previous operation in a batch")
		}
		if err := checkOperation(&pb.Command{Op: c.Op}); err != nil {
			return err
		}
	}
	return nil
}

// hasEntryFields reports whether a command has a field that only the outermost command of an entry
// may have.
func hasEntryFields(c *pb.Command) bool { return c.Level != 0 || c.As != nil || len(c.After) > 0 }

// checkDestination checks the destination of an Append or a Copy, or the parent of a new
// mailbox. An actor cannot give a name, because its needs refer to ids.
func checkDestination(c *pb.Command, id uint32, name []byte) error {
	if len(name) == 0 {
		return nil
	}
	if c.As != nil || id != 0 {
		return invalidError("destination by name")
	}
	return checkLength("name hash", name, idLen)
}
