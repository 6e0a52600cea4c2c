//go:build !nextlevel

package command

import pb "altmail.se/altmail/mailstore/command/commandpb"

// Level is the newest feature level that this build understands. A command carries the level
// that a machine needs to execute it. A machine that meets a higher one stops (R22).
//
// Level 2 adds no command. It says that all members read the longer payment references.
// Level 3 adds the site of a node.
const Level = 3

func operationLevel(c *pb.Command) uint32 { return findReleasedLevel(c) }

// UseNewestForm rewrites a delivery in the newest form that a group at the given level knows.
// So far there is one form.
func UseNewestForm(*pb.Deliver, uint32) {}
