package command

import pb "altmail.se/altmail/mailstore/command/commandpb"

// MaxOffload is the number of bodies that one Offload or Recall may name.
const MaxOffload = 1_000

// checkBodyCommand checks the commands that change where a body is.
func checkBodyCommand(c *pb.Command) (err error) {
	switch o := c.Op.(type) {
	case *pb.Command_BodyLost:
		err = checkLength("body id", o.BodyLost.GetBody(), 32)
	case *pb.Command_Offload:
		err = checkBetween("bodies", len(o.Offload.GetItems()), 1, MaxOffload)
		for _, it := range o.Offload.GetItems() {
			if it.GetSuffix() == 0 {
				return invalidError("suffix")
			}
			err = firstError(err, checkLength("content id", it.GetContent(), 16), checkLength("body id", it.GetBody(), 32))
		}
	case *pb.Command_Recall:
		err = checkBetween("bodies", len(o.Recall.GetBodies()), 1, MaxOffload)
		for _, id := range o.Recall.GetBodies() {
			err = firstError(err, checkLength("body id", id, 32))
		}
	}
	return err
}
