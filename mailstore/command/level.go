package command

import (
	"google.golang.org/protobuf/encoding/protowire"

	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// requiredLevel returns the feature level that a machine needs to execute c and the commands in it.
func requiredLevel(c *pb.Command) uint32 {
	level := operationLevel(c)
	if audited := c.GetAudit().GetCommand(); audited != nil {
		level = max(level, operationLevel(audited))
	}
	for _, batched := range c.GetBatch().GetCommands() {
		level = max(level, operationLevel(batched))
	}
	return level
}

// findReleasedLevel returns the feature level that introduced c's operation and the fields that it
// uses. This is the only place with that rule: Encode applies it to every command.
func findReleasedLevel(c *pb.Command) uint32 {
	if c.GetPutNode().GetSite() != "" {
		return 3
	}
	return 1
}

// ReadLevel returns the feature level of an encoded command without decoding the rest. Encode
// writes the level first. ReadLevel returns 0 if b does not begin with a level.
func ReadLevel(b []byte) uint32 {
	field, kind, n := protowire.ConsumeTag(b)
	if field != 1 || kind != protowire.VarintType {
		return 0
	}
	level, _ := protowire.ConsumeVarint(b[n:]) // 0 if it is malformed
	return uint32(level)
}
