package command

import pb "altmail.se/altmail/mailstore/command/commandpb"

// The bounds of an account's record, in bytes.
const (
	maxRecordName    = 32
	MaxAccountRecord = 512 << 10
)

func checkRecord(level uint32, c *pb.PutRecord) error {
	if level < LevelAccounts {
		return invalidError("level")
	}
	return firstError(checkBetween("record name", len(c.GetName()), 1, maxRecordName), atMost("record", c.GetValue(), MaxAccountRecord))
}
