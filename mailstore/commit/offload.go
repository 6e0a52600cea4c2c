package commit

import (
	"context"
	"crypto/sha256"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/command/commandpb"
)

// SetOffload opens or closes a group for Offload. It returns mailstore.ErrConflict unless
// the generation exceeds the group's.
func (w *Writer) SetOffload(ctx context.Context, g cluster.GroupID, generation uint64, open bool) error {
	c := &commandpb.SetOffload{Generation: generation, Open: open}
	_, err := w.propose(ctx, g, NewOp(), &commandpb.Command{Op: &commandpb.Command_SetOffload{SetOffload: c}}, nil)
	return err
}

// Offload lets the nodes free bodies that the caller has read back from the bucket (O2).
// mailstore.ErrConflict means that the uploads no longer count.
func (w *Writer) Offload(ctx context.Context, g cluster.GroupID, c *commandpb.Offload) error {
	_, err := w.propose(ctx, g, NewOp(), &commandpb.Command{Op: &commandpb.Command_Offload{Offload: c}}, nil)
	return err
}

// Recall stores up to command.MaxOffload sealed bodies on a majority and makes them local,
// if they are offloaded or lost. It ignores a body that the group does not refer to.
func (w *Writer) Recall(ctx context.Context, g cluster.GroupID, data [][]byte) error {
	c := &commandpb.Recall{}
	size := 0
	bodies := make([]*sealed, len(data))
	for i, b := range data {
		bodies[i] = &sealed{ref: cluster.BodyRef{ID: sha256.Sum256(b), Size: uint32(len(b))}, data: b}
		c.Bodies = append(c.Bodies, bodies[i].ref.ID[:])
		size += len(b)
	}
	ctx, cancel := cluster.WithStallTimeout(ctx, w.timeoutForSize(int64(size)))
	defer cancel()
	cmd, err := encodeCommand(&commandpb.Command{Op: &commandpb.Command_Recall{Recall: c}})
	if err != nil {
		return err
	}
	_, err = w.proposeWithBodies(ctx, g, NewOp(), cmd, bodies)
	return err
}

// LoseObject records that an offloaded body is lost, which only the operator may declare (O8). It
// returns mailstore.ErrConflict if the body no longer has that suffix, and ErrNoSuch if it is dead.
func (w *Writer) LoseObject(ctx context.Context, g cluster.GroupID, id cluster.BodyID, suffix uint64) error {
	c := &commandpb.BodyLost{Body: id[:], Suffix: suffix}
	_, err := w.propose(ctx, g, NewOp(), &commandpb.Command{Op: &commandpb.Command_BodyLost{BodyLost: c}}, nil)
	return err
}
