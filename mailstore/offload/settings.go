package offload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/bucket"
)

// The defaults of Change, and the bounds of its values.
const (
	DefaultAfter   = 30 * 24 * time.Hour
	DefaultMinSize = 32 << 10

	maxAfter = 100 * 365 * 24 * time.Hour
	maxText  = 2000 // bytes of an address or a key
)

// Errors of the operator's changes. ErrInvalid is about a value, and ErrUnsuitable about the
// store at an address.
var (
	ErrInvalid    = errors.New("invalid setting")
	ErrUnsuitable = errors.New("cannot use the bucket")
)

// Change holds the settings that the operator gives. Nil and empty values change nothing.
type Change struct {
	Address string
	Keys    bucket.Keys
	After   *time.Duration
	MinSize *uint64
	// AcceptMissing allows a new address that lacks the objects.
	AcceptMissing bool
}

func (c *Change) applyTo(s *Settings) error {
	if c.After != nil {
		if *c.After < 0 || *c.After > maxAfter {
			return fmt.Errorf("%w: the age must be between 0s and 100 years", ErrInvalid)
		}
		s.After = int64(*c.After / time.Second)
	}
	if c.MinSize != nil {
		if *c.MinSize < 1 || *c.MinSize > 1<<30 {
			return fmt.Errorf("%w: the size must be between 1 byte and 1 GiB", ErrInvalid)
		}
		s.MinSize = uint32(*c.MinSize)
	}
	s.Address = cmp.Or(c.Address, s.Address)
	s.Keys = cmp.Or(c.Keys, s.Keys)
	longest := max(len(s.Address), len(s.Keys.Access), len(s.Keys.Secret))
	if s.Keys.Access == "" || s.Keys.Secret == "" || longest > maxText {
		return fmt.Errorf("%w: the address and both keys must have 1 to %d bytes", ErrInvalid, maxText)
	}
	return nil
}

// NewSettings returns the settings of a new attachment, under a prefix of its own, after it
// has checked the bucket. They follow those of the given generation.
func NewSettings(ctx context.Context, c Change, generation uint64, now time.Time) (Settings, error) {
	s := Settings{
		Generation: generation,
		Prefix:     fmt.Sprintf("%016x", newRandom()),
		Attached:   now.UnixMilli(),
		After:      int64(DefaultAfter / time.Second),
		MinSize:    DefaultMinSize,
	}
	s.raiseGeneration(now)
	if err := c.applyTo(&s); err != nil {
		return s, err
	}
	_, err := checkBucket(ctx, &s)
	return s, err
}

func checkBucket(ctx context.Context, s *Settings) (*Folder, error) {
	f, err := OpenFolder(s)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if err := f.Check(ctx); err != nil {
		return nil, fmt.Errorf("%w %s: %w", ErrUnsuitable, f.at.Name, addAdvice(err))
	}
	return f, nil
}

func (m *Manager) syncFolder(ctx context.Context) (Settings, *Folder, error) {
	if err := m.lookup.SyncDirectory(ctx); err != nil {
		return Settings{}, nil, err
	}
	return m.findFolder()
}

// Attach begins to offload to a bucket. With the address of the attached bucket it is Set, and
// cancels a detach. The caller checks that there is a backup (O11). It returns
// mailstore.ErrExists for another bucket.
func (m *Manager) Attach(ctx context.Context, c Change) error {
	was, err := m.syncSettings(ctx)
	if err != nil {
		return err
	}
	if was.IsAttached() {
		if was.Address != c.Address {
			return fmt.Errorf("%w: %s is attached. altmail bucket set --address moves to a copy of it, and altmail bucket detach ends it",
				mailstore.ErrExists, was.Address)
		}
		return m.applyChange(ctx, &was, c, false)
	}
	s, err := NewSettings(ctx, c, was.Generation, m.cfg.Groups.ClusterTime())
	if err != nil {
		return err
	}
	return m.changeSettings(ctx, &was, func(now *Settings) { *now = s })
}

// Set changes the settings of the attached bucket. A new address must hold the same objects.
func (m *Manager) Set(ctx context.Context, c Change) error {
	was, _, err := m.syncFolder(ctx)
	if err != nil {
		return err
	}
	return m.applyChange(ctx, &was, c, was.Detaching)
}

func (m *Manager) applyChange(ctx context.Context, was *Settings, c Change, detaching bool) error {
	s := *was
	if err := c.applyTo(&s); err != nil {
		return err
	}
	if s.Address != was.Address || s.Keys != was.Keys {
		f, err := checkBucket(ctx, &s)
		if err != nil {
			return err
		}
		if s.Address != was.Address && !c.AcceptMissing {
			if err := m.checkCopy(ctx, f); err != nil {
				return err
			}
		}
	}
	return m.changeSettings(ctx, was, func(now *Settings) {
		if s.Address != was.Address || detaching != was.Detaching {
			now.raiseGeneration(m.cfg.Groups.ClusterTime())
			now.SweepAfter = m.cfg.Groups.ClusterTime().UnixMilli()
		}
		now.Address = s.Address
		now.Keys = s.Keys
		now.After = s.After
		now.MinSize = s.MinSize
		now.Detaching = detaching
		now.KeepObjects = detaching && was.KeepObjects
	})
}

// checkCopy looks for a sample of each group's objects in another folder: those of one page,
// whose ids are as good as random. The sweep that follows the change looks for all.
func (m *Manager) checkCopy(ctx context.Context, f *Folder) error {
	s, err := m.readSettings()
	if err != nil {
		return err
	}
	for _, g := range m.cfg.Groups.Mail() {
		p, err := m.comparePage(ctx, f, g, cluster.BodyID{})
		if err != nil {
			return err
		}
		known, _, err := m.readMissing(&s, g)
		if err != nil {
			return err
		}
		for _, b := range p.unlisted {
			if !slices.Contains(known, b) {
				return fmt.Errorf("%w %s: it lacks the object %s%s. Copy the folder %s there first, or add --accept-risk=missing-objects",
					ErrUnsuitable, f.at.Name, f.at.Prefix, objectKey(g, Object{b.ID, b.Suffix}), s.Prefix)
			}
		}
	}
	return nil
}

// TakeOwnership declares that no other copy of the cluster is running, because only one history may own a
// prefix (O6). If one is, its next mark stops both again, before either deletes anything.
func (m *Manager) TakeOwnership(ctx context.Context) error {
	s, f, err := m.syncFolder(ctx)
	if err != nil {
		return err
	}
	listed, err := f.listMarks(ctx)
	if err != nil {
		return fmt.Errorf("%w %s: %w", ErrUnsuitable, f.at.Name, err)
	}
	return m.changeSettings(ctx, &s, func(s *Settings) {
		s.raiseGeneration(m.cfg.Groups.ClusterTime())
		s.Floor = s.findHighest(listed)
		s.Recovered = false
		s.Foreign = false
		s.Marks = []Mark{{s.Floor + 1, newRandom()}}
		s.SweepAfter = m.cfg.Groups.ClusterTime().UnixMilli()
	})
}

// Detach begins to bring all bodies back. The objects are then deleted, unless keepObjects is
// set, and the bucket is forgotten. It returns cluster.ErrNoSpace if a node lacks the room.
func (m *Manager) Detach(ctx context.Context, keepObjects bool) error {
	s, _, err := m.syncFolder(ctx)
	if err != nil {
		return err
	}
	if s.Detaching && s.KeepObjects == keepObjects {
		return nil
	}
	if s.Recovered && !keepObjects {
		return fmt.Errorf("%w: the cluster was recovered, so nothing may be deleted. Add --keep-objects, or run altmail bucket claim first",
			mailstore.ErrNotPermitted)
	}
	if s.Foreign && !keepObjects {
		return fmt.Errorf("%w: %w, so nothing may be deleted. Add --keep-objects, or stop the other cluster and run altmail bucket claim",
			mailstore.ErrNotPermitted, errForeign)
	}
	status, err := m.Status(ctx)
	if err != nil {
		return err
	}
	var bytes uint64
	for _, g := range status.Groups {
		bytes += g.Offloaded.Bytes
	}
	if err := m.checkSpace(ctx, bytes); err != nil {
		return err
	}
	return m.changeSettings(ctx, &s, func(s *Settings) {
		s.raiseGeneration(m.cfg.Groups.ClusterTime())
		s.Detaching, s.KeepObjects = true, keepObjects
	})
}
