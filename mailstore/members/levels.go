package members

import (
	"context"

	"altmail.se/altmail/cluster"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/states"
)

// Levels implements member.Levels over the states on this node.
type Levels struct {
	Store  *Store
	States *states.Set
}

// Level returns a group's feature level, or 0 if this node does not host it.
func (l Levels) Level(g cluster.GroupID) uint32 {
	if g == cluster.Directory {
		return l.Store.dir.Level()
	}
	if m, ok := l.States.Mail(g); ok {
		return m.Level()
	}
	return 0
}

// Raise commits a feature level to a group.
func (l Levels) Raise(ctx context.Context, g cluster.GroupID, level uint32) error {
	now := l.Store.dir.Time()
	if m, ok := l.States.Mail(g); ok {
		now = m.Time()
	}
	return l.Store.propose(ctx, g, now, &pb.Command{Op: &pb.Command_SetLevel{SetLevel: &pb.SetLevel{Level: level}}})
}
