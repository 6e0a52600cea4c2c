package restore

import (
	"errors"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
)

// Bucket is what the states of a stopped node say about offloading. The directory may be older
// or newer than the mail groups, so bodies can be offloaded although no bucket is attached.
type Bucket struct {
	offload.Settings // with the highest generation of any group
	Offloaded        offload.Amount
}

// ReadBucket reads the bucket's record and the sums of the mail groups.
func ReadBucket(ring *keyring.Ring, d *directory.Machine, mails []*state.Mail) (b Bucket, err error) {
	records := lookup.New(lookup.Config{Ring: ring, Directory: d})
	b.Settings, err = lookup.ReadRecord[offload.Settings](records, offload.SettingsRecord)
	if err != nil {
		return b, err
	}
	for _, m := range mails {
		r := m.Read()
		row, err := r.Offload()
		if err := errors.Join(err, r.Close()); err != nil {
			return b, err
		}
		b.Generation = max(b.Generation, row.Generation)
		b.Offloaded.Bodies += row.Bodies
		b.Offloaded.Bytes += row.Bytes
	}
	return b, nil
}

// SuspendBucket keeps a recovered cluster from uploading and deleting until the operator claims the
// bucket, because the former cluster may still use it. Only one history may own a prefix (O6).
func SuspendBucket(ring *keyring.Ring, d *directory.Machine, mails []*state.Mail, now time.Time) error {
	b, err := ReadBucket(ring, d, mails)
	if err != nil {
		return err
	}
	if b.Generation == 0 {
		return nil
	}
	b.MarkRecovered(now)
	return writeBucket(ring, d, &b.Settings, now)
}

// ReplaceBucket makes restored states forget the snapshot's bucket. With next, that folder takes
// its place, with the former age and size, and the caller stores the offloaded bodies there.
// With nil, all bodies become local, and the caller stores them on the node.
func ReplaceBucket(
	ring *keyring.Ring, d *directory.Machine, mails []*state.Mail, next *offload.Settings, now time.Time,
) error {
	former, err := ReadBucket(ring, d, mails)
	if err != nil {
		return err
	}
	var s offload.Settings
	switch {
	case next == nil && former.Generation == 0:
		return nil
	case next == nil:
		for _, m := range mails {
			if err := RecallBodies(m, now, func(b state.Body) bool { return b.Suffix != 0 }); err != nil {
				return err
			}
		}
	default:
		s = *next
		if former.IsAttached() {
			s.After = former.After
			s.MinSize = former.MinSize
		}
		// The cluster's time ignores clock jumps (H21), so it may stay behind the clock for long.
		s.Attached, s.SweepAfter = int64(d.Time()), int64(d.Time())
	}
	s.Generation = max(s.Generation, former.Generation+1)
	return writeBucket(ring, d, &s, now)
}

// RecallBodies calls choose for each body of a stopped group, and makes the rows of the chosen ones local.
func RecallBodies(m *state.Mail, now time.Time, choose func(state.Body) bool) error {
	const commandsPerSync = 64
	var cmds []*pb.Command
	var c *pb.Recall
	for b, err := range m.AllBodiesAfter(cluster.BodyID{}) {
		if err != nil {
			return err
		}
		if !choose(b) {
			continue
		}
		if c == nil || len(c.Bodies) == command.MaxOffload {
			if len(cmds) == commandsPerSync {
				if err := applyCommands(m, cmds, now); err != nil {
					return err
				}
				cmds = nil
			}
			c = &pb.Recall{}
			cmds = append(cmds, &pb.Command{Op: &pb.Command_Recall{Recall: c}})
		}
		c.Bodies = append(c.Bodies, b.ID[:])
	}
	return applyCommands(m, cmds, now)
}

func writeBucket(ring *keyring.Ring, d *directory.Machine, s *offload.Settings, now time.Time) error {
	c, err := buildRecord(ring, offload.SettingsRecord, s)
	if err != nil {
		return err
	}
	return applyCommands(d, []*pb.Command{c}, now)
}
