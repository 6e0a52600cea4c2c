package offload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/backup/bucket"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// SettingsRecord names the cluster's record that holds Settings.
const SettingsRecord = "bucket"

// Settings describes the attached bucket. It is JSON in the directory, sealed under the
// root key (O9). Without a bucket, only Generation is set.
type Settings struct {
	// Generation rises with every change that voids the uploads in progress. It is at least
	// the Unix time in milliseconds, so it also rises across a restore.
	Generation uint64      `json:"generation"`
	Address    string      `json:"address,omitempty"`
	Keys       bucket.Keys `json:"keys,omitzero"`
	// Prefix is the folder of all objects below Address. It is random for each attachment.
	Prefix   string `json:"prefix,omitempty"`
	Attached int64  `json:"attached,omitempty"` // Unix time in milliseconds
	After    int64  `json:"after,omitempty"`    // seconds for which a body stays on the nodes
	MinSize  uint32 `json:"min_size,omitempty"` // sealed bytes below which it always does

	Detaching   bool  `json:"detaching,omitempty"`
	KeepObjects bool  `json:"keep_objects,omitempty"` // the detach deletes nothing
	SweepAfter  int64 `json:"sweep_after,omitempty"`  // a sweep is due unless one began since, Unix ms

	// Marks are the latest marks of this cluster, oldest first. Those with a number up to Floor are
	// forgotten. Foreign is set once another cluster's was seen, because only one history may own a
	// prefix (O6).
	Marks   []Mark `json:"marks,omitempty"`
	Floor   uint64 `json:"floor,omitempty"`
	Foreign bool   `json:"foreign,omitempty"`
	// Recovered means that cluster recover has set Foreign, because the former cluster may run.
	Recovered bool `json:"recovered,omitempty"`
}

// IsAttached reports whether there is a bucket, which may be being detached.
func (s *Settings) IsAttached() bool { return s.Prefix != "" }

func (s *Settings) listLimits() [3]int64 {
	return [3]int64{s.After, int64(s.MinSize), int64(s.Generation)}
}

func (s *Settings) raiseGeneration(now time.Time) {
	s.Generation = max(s.Generation+1, uint64(max(now.UnixMilli(), 0)))
}

// MarkRecovered stops uploads and deletions until the operator claims the bucket. Only one history
// may own a prefix (O6).
func (s *Settings) MarkRecovered(now time.Time) {
	s.raiseGeneration(now)
	s.Foreign, s.Recovered = s.IsAttached(), s.IsAttached()
}

// Report is what the leaders of a mail group know about its objects. It is the cluster's
// record "bucket/GROUP", so it outlasts a leader.
type Report struct {
	Prefix string `json:"prefix,omitempty"` // the attachment that the report is about
	// Began is when the report was first written, in Unix milliseconds. That precedes the
	// group's first upload.
	Began int64 `json:"began,omitempty"`
	// Backlog counts the bodies that are old and large enough and still on the nodes. It is
	// nil before the first count.
	Backlog *Amount  `json:"backlog,omitempty"`
	Limits  [3]int64 `json:"limits,omitzero"` // After, MinSize and Generation, as the backlog was counted
	// Swept is when the last complete sweep began, in Unix milliseconds. The objects of bodies
	// that died earlier are deleted.
	Swept int64 `json:"swept,omitempty"`
	// Emptied is the generation of the detach in which a sweep found no object.
	Emptied  uint64 `json:"emptied,omitempty"`
	Scrubbed []byte `json:"scrubbed,omitempty"` // the id of the last body that was read back
	// Missing lists up to maxMissing objects that the store does not supply. The last sweep
	// counted MoreMissing beyond them.
	Missing     []Object `json:"missing,omitempty"`
	MoreMissing uint64   `json:"more_missing,omitempty"`
	// Failures holds, by task, the error with which it keeps failing.
	Failures map[string]string `json:"failures,omitempty"`
}

// Amount counts bodies and their sealed bytes.
type Amount struct {
	Bodies uint64 `json:"bodies"`
	Bytes  uint64 `json:"bytes"`
}

func reportRecord(g cluster.GroupID) string { return fmt.Sprintf("%s/%d", SettingsRecord, g) }

func (m *Manager) readSettings() (Settings, error) {
	return lookup.ReadRecord[Settings](m.lookup, SettingsRecord)
}

// syncSettings returns settings that are at least as new as the call.
func (m *Manager) syncSettings(ctx context.Context) (Settings, error) {
	if err := m.lookup.SyncDirectory(ctx); err != nil {
		return Settings{}, err
	}
	return m.readSettings()
}

var errChanged = errors.New("the bucket's settings changed meanwhile; try again")

// changeSettings applies edit, unless the generation is no longer that of s.
func (m *Manager) changeSettings(ctx context.Context, s *Settings, edit func(*Settings)) error {
	return commit.ChangeRecord(ctx, m.commit, SettingsRecord, func(now *Settings) error {
		if now.Generation != s.Generation {
			return errChanged
		}
		edit(now)
		return nil
	})
}

func (m *Manager) readReport(s *Settings, g cluster.GroupID) (Report, error) {
	r, err := lookup.ReadRecord[Report](m.lookup, reportRecord(g))
	r.startFor(s)
	return r, err
}

func (m *Manager) changeReport(ctx context.Context, s *Settings, g cluster.GroupID, edit func(*Report)) error {
	return commit.ChangeRecord(ctx, m.commit, reportRecord(g), func(r *Report) error {
		now, err := m.readSettings()
		if err != nil {
			return errors.Join(err, errChanged)
		}
		if now.Prefix != s.Prefix {
			return errChanged
		}
		r.startFor(s)
		if r.Began == 0 {
			r.Began = m.cfg.Groups.ClusterTime().UnixMilli()
		}
		edit(r)
		return nil
	})
}

// startFor empties a report of an earlier attachment.
func (r *Report) startFor(s *Settings) {
	if r.Prefix != s.Prefix {
		*r = Report{Prefix: s.Prefix}
	}
}
