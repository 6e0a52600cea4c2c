package commit

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
)

// ErrUnsupported means that the group's members do not all know a command yet
// (a rolling upgrade is on its way).
var ErrUnsupported = errors.New("not supported until every node is upgraded")

// NewOp returns a fresh operation id.
func NewOp() cluster.OpID {
	var op cluster.OpID
	fillRandom(op[:])
	return op
}

// deriveOpID returns the operation id of a part of an operation: the same one whenever the part is
// repeated. A handoff relies on these fixed ids (H1).
func deriveOpID(op cluster.OpID, what byte, a, b uint32) cluster.OpID {
	var buf [len("altmail op 1") + 16 + 1 + 8]byte
	n := copy(buf[:], "altmail op 1")
	n += copy(buf[n:], op[:])
	buf[n] = what
	binary.BigEndian.PutUint32(buf[n+1:], a)
	binary.BigEndian.PutUint32(buf[n+5:], b)
	sum := sha256.Sum256(buf[:])
	return cluster.OpID(sum[:16])
}

// These are the purposes of derived operation ids. They are frozen, because a stored handoff
// derives its ids again.
const (
	opDeliver byte = 1  // a Deliver to one group; numbers: group, part
	opHandoff byte = 2  // OpenHandoff; numbers: group it is kept in, part
	opClose   byte = 3  // CloseHandoff
	opEnqueue byte = 4  // Enqueue; numbers: 0 or the recipient that forwards, from 1
	opTrace   byte = 54 // AddTrace; numbers: group, part
)

// withDefaultTimeout gives ctx the default time limit when it has none.
func (w *Writer) withDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, w.cfg.Timeout)
}

// deadlineFor is like withDefaultTimeout, for storing messages of the given size. The time begins
// anew whenever their transfer makes progress.
func (w *Writer) deadlineFor(ctx context.Context, octets int64) (context.Context, context.CancelFunc) {
	if _, ok := cluster.FindDeadline(ctx); ok {
		return ctx, func() {}
	}
	return cluster.WithStallTimeout(ctx, w.timeoutForSize(octets))
}

// timeoutForSize returns how long storing the given size may show no progress. Sealing and the
// disks show none, so they get one extra second per MiB.
func (w *Writer) timeoutForSize(octets int64) time.Duration {
	return w.cfg.Timeout + time.Duration(octets>>20)*time.Second
}

// detachDeadline returns a context that outlasts the caller's deadline. It ends after
// HandoffTimeout, on Close, or when the caller is cancelled.
func (w *Writer) detachDeadline(caller context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(cluster.WithProgressTo(context.WithoutCancel(caller), w.ctx), w.cfg.HandoffTimeout)
	stopWriter := context.AfterFunc(w.ctx, cancel)
	stopCaller := context.AfterFunc(caller, func() {
		if errors.Is(caller.Err(), context.Canceled) {
			cancel()
		}
	})
	return ctx, func() {
		stopWriter()
		stopCaller()
		cancel()
	}
}

// maxCommand is the largest command that a group accepts.
const maxCommand = 512 << 10

// encodeCommand checks a command and returns its bytes.
func encodeCommand(c *commandpb.Command) ([]byte, error) {
	b, err := command.Encode(c)
	if err != nil {
		return nil, err
	}
	if len(b) > maxCommand {
		return nil, fmt.Errorf("%w: %w: a command of %d bytes", mailstore.ErrLimit, cluster.ErrTooLarge, len(b))
	}
	return b, nil
}

// propose offers one command to a group and returns its result. If apply refuses the command, it
// returns the result together with the error for its code. Other errors are those of package cluster.
func (w *Writer) propose(
	ctx context.Context, g cluster.GroupID, op cluster.OpID, c *commandpb.Command, bodies []cluster.BodyRef,
) (*commandpb.Result, error) {
	b, err := encodeCommand(c)
	if err != nil {
		return nil, err
	}
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	return w.proposeBytes(ctx, g, op, b, bodies)
}

// checkLevel returns ErrUnsupported if a group is below a feature level. A command
// of that level must not reach the log, because older members would stop at it.
func (w *Writer) checkLevel(ctx context.Context, gid cluster.GroupID, level uint32) error {
	if level <= 1 || level <= w.featureLevel(gid) {
		return nil
	}
	g, ok := w.cfg.Groups.Group(gid)
	if !ok {
		return fmt.Errorf("%w: group %v is not on this node", cluster.ErrUnavailable, gid)
	}
	if err := g.ReadIndex(ctx); err != nil {
		return mapDeadlineError(err)
	}
	if level > w.featureLevel(gid) {
		return ErrUnsupported
	}
	return nil
}

// featureLevel returns a group's feature level, or 0 if this node does not host it.
func (w *Writer) featureLevel(g cluster.GroupID) uint32 {
	if g == cluster.Directory {
		return w.cfg.Directory.Level()
	}
	if m, ok := w.cfg.States.Mail(g); ok {
		return m.Level()
	}
	return 0
}

// proposeBytes is propose for an encoded command. Every proposal of a Writer passes here.
func (w *Writer) proposeBytes(
	ctx context.Context, gid cluster.GroupID, op cluster.OpID, cmd []byte, bodies []cluster.BodyRef,
) (*commandpb.Result, error) {
	if err := w.checkLevel(ctx, gid, command.ReadLevel(cmd)); err != nil {
		return nil, err
	}
	g, ok := w.cfg.Groups.Group(gid)
	if !ok {
		return nil, fmt.Errorf("%w: group %v is not on this node", cluster.ErrUnavailable, gid)
	}
	caughtUp := false
	for {
		start := w.cfg.Now()
		out, err := g.Propose(ctx, cluster.Proposal{Op: op, First: w.stateTime(gid), Command: cmd, Bodies: bodies})
		w.stats.proposals.Add(1)
		if err != nil {
			w.stats.failures.Add(1)
			return nil, mapDeadlineError(err)
		}
		w.stats.proposeNanos.Add(uint64(w.cfg.Now().Sub(start)))
		res, err := command.DecodeResult(out.Value)
		if err != nil {
			return nil, err
		}
		if res.Code == commandpb.Code_EXPIRED && !caughtUp {
			// This node's state time was so far behind that the new operation counted as
			// expired. It was not executed, or its first result would have been returned.
			// Catch up and retry.
			if err := g.ReadIndex(ctx); err != nil {
				return nil, mapDeadlineError(err)
			}
			caughtUp = true
			continue
		}
		return res, codeError(res.Code)
	}
}

// mapDeadlineError maps the caller's expired deadline to cluster.ErrUnavailable, because the
// outcome is unknown.
func mapDeadlineError(err error) error {
	ended := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
	if ended && !errors.Is(err, cluster.ErrUnavailable) {
		return fmt.Errorf("%w: %w", cluster.ErrUnavailable, err)
	}
	return err
}

// codeError returns the error for a result's code, or nil for OK.
func codeError(c commandpb.Code) error {
	switch c {
	case commandpb.Code_NO_SUCH:
		return ErrNoSuch
	case commandpb.Code_LEVEL:
		return ErrUnsupported
	case commandpb.Code_STALE:
		return errStale
	}
	return command.Err(c)
}

// ErrNoSuch means that the directory does not have what a command names.
var ErrNoSuch = errors.New("no such object in the directory")

const (
	minDate = -62135596800 // 0001-01-01
	maxDate = 253402300799 // 9999-12-31
	maxZone = 24*60 - 1    // minutes
)

// newContentID returns a fresh content id: time for locality, then random bytes.
func (w *Writer) newContentID() (id mailstore.ContentID) {
	ms := uint64(max(w.cfg.Now().UnixMilli(), 0))
	var t [8]byte
	binary.BigEndian.PutUint64(t[:], ms)
	copy(id[:6], t[2:])
	fillRandom(id[6:])
	return id
}

// internalDate returns a date as commands carry it. The zero time stands for now.
func (w *Writer) internalDate(t time.Time) (seconds int64, zone int32) {
	if t.IsZero() {
		t = w.cfg.Now().UTC()
	}
	_, off := t.Zone()
	// Clamp years and zones to the range of date-time (RFC 9051 section 9).
	seconds = min(max(t.Unix(), minDate), maxDate)
	zone = int32(min(max(off/60, -maxZone), maxZone))
	return seconds, zone
}
