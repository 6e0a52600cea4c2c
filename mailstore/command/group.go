package command

import pb "altmail.se/altmail/mailstore/command/commandpb"

// maxFirstVoters bounds the first configuration of a group.
const maxFirstVoters = 16

func checkGroup(c *pb.PutGroup) error {
	voters := c.GetVoters()
	isNewWithoutVoters := len(voters) == 0 && c.GetExpectNew()
	if isNewWithoutVoters || len(voters) > maxFirstVoters {
		return invalidError("voters")
	}
	seen := map[string]bool{}
	for _, id := range voters {
		if len(id) != idLen || seen[string(id)] {
			return invalidError("voters")
		}
		seen[string(id)] = true
	}
	return checkBetween("group", int(c.GetGroup()), 1, 1<<20)
}
