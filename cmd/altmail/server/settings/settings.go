// Package settings keeps a running node's configuration: its file, merged with the settings of
// the cluster. Those are one record of the directory. The file wins, and cluster status warns
// where that makes nodes differ.
package settings

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/admin/alert"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const recordName = lookup.RecordSettings

// record holds the settings that the operator has set.
type record struct {
	Version uint64            `json:"version"` // counts the changes
	Values  map[string]string `json:"values"`  // TOML, by key
}

// state is an immutable result of merging.
type state struct {
	file, merged *config.Config
	record       record
	overrides    map[string]string // see member.Settings
	warnings     []condition.Condition
}

// Manager holds the configuration in effect. Set its exported fields, then call Load, and run Step as a job.
type Manager struct {
	Lookup  *lookup.Reader
	Commit  *commit.Writer
	Audit   *audit.Log
	Members *member.Manager
	// Directory finds out whether an address exists, and Courier whether it would miss alerts.
	Directory smtp.Directory
	Courier   *alert.Courier
	Log       *slog.Logger

	loaded       bool // Load was called
	appliers     []func(*config.Config) error
	wake         job.Signal
	reloadWanted atomic.Bool
	// updating is a lock that can be waited for with a context. It guards pending, which is a file
	// that is not fully applied yet.
	updating chan struct{}
	pending  *config.Config

	merged    atomic.Pointer[config.Config]
	applied   atomic.Pointer[state] // follows merged when the appliers have returned
	badFile   atomic.Bool           // the last reload failed
	badRecord atomic.Bool           // the last read of the cluster's settings failed
}

// New returns a Manager whose configuration is the file alone.
func New(file *config.Config) *Manager {
	m := &Manager{wake: job.NewSignal(), updating: make(chan struct{}, 1)}
	m.merged.Store(file)
	m.applied.Store(&state{file: file, merged: file})
	return m
}

// Current returns the configuration in effect. The caller must not modify it.
func (m *Manager) Current() *config.Config { return m.merged.Load() }

// Follow has apply called with the configuration in effect, and again after each change. The first
// call is made by Load, or at once if that has run. The calls of all such functions are made one
// at a time, in the order of Follow. Their errors become warnings of the node. Follow must not be
// called once Step or Sync may run.
func (m *Manager) Follow(apply func(*config.Config) error) {
	m.appliers = append(m.appliers, apply)
	if m.loaded {
		m.applyCurrent(apply)
	}
}

// applyCurrent calls apply with the configuration in effect, and adds its error to the warnings.
func (m *Manager) applyCurrent(apply func(*config.Config) error) {
	if err := apply(m.Current()); err != nil {
		next := *m.applied.Load()
		next.warnings = append(slices.Clone(next.warnings), describeFailure(err))
		m.applied.Store(&next)
	}
}

func describeFailure(err error) condition.Condition {
	return settingFailed.New("", "a setting does not work here: %v; correct that, then run systemctl reload altmail", err)
}

// Load applies the cluster's settings as this node knows them. If it cannot read them, it applies
// the file alone and returns the error.
func (m *Manager) Load() error {
	m.loaded = true
	err := m.update(m.applied.Load().file, true)
	if err != nil {
		for _, apply := range m.appliers {
			m.applyCurrent(apply)
		}
	}
	return err
}

// update merges the cluster's settings into file and applies the result. Without force, it does
// nothing if the cluster's settings are unchanged.
func (m *Manager) update(file *config.Config, force bool) error {
	old := m.applied.Load()
	rec, err := lookup.ReadRecord[record](m.Lookup, recordName)
	m.badRecord.Store(err != nil)
	if err != nil {
		return err
	}
	unchanged := rec.Version == old.record.Version && maps.Equal(rec.Values, old.record.Values)
	if unchanged && !force {
		return nil
	}
	next := merge(file, rec)
	m.logChanges(old.merged, next.merged)
	m.merged.Store(next.merged)
	for _, apply := range m.appliers {
		if err := apply(next.merged); err != nil {
			next.warnings = append(next.warnings, describeFailure(err))
		}
	}
	for _, w := range next.warnings {
		m.Log.Warn(w.Text)
	}
	m.applied.Store(next)
	return nil
}

// merge returns the state of a node with this file, in a cluster with these settings.
func merge(file *config.Config, rec record) *state {
	merged, refused := file.Merge(rec.Values)
	next := &state{file: file, merged: merged, record: rec, overrides: map[string]string{}}
	for _, key := range slices.Sorted(maps.Keys(refused)) {
		next.warnings = append(next.warnings, settingIgnored.New(key,
			"it ignores the cluster's %s (%v); correct its file, or run altmail config unset %[1]s", key, refused[key]))
	}
	for _, s := range config.ListSettings() {
		if s.Shared && merged.Origin(s) == config.FromFile && !slices.Contains(file.IntendedOverrides, s.Key) {
			next.overrides[s.Key] = merged.Get(s)
		}
	}
	return next
}

func (m *Manager) logChanges(old, next *config.Config) {
	for _, s := range config.ListSettings() {
		value := next.Get(s)
		if value == old.Get(s) {
			continue
		}
		if strings.Contains(value, "@") { // the log is not encrypted
			value = "(has an address)"
		}
		m.Log.Info("a setting has a new value", "key", s.Key, "value", describeValue(s, value), "from", next.Origin(s))
	}
}

func describeValue(s config.Setting, value string) string {
	if s.Secret {
		return "(hidden)"
	}
	return value
}

// Kick makes Step look for new settings. It does not block.
func (m *Manager) Kick() {
	m.wake.Send()
}

// RequestReload makes Step read the node's file again. It does not block.
func (m *Manager) RequestReload() {
	m.reloadWanted.Store(true)
	m.Kick()
}

// Wakeups returns the channel that signals work for Step.
func (m *Manager) Wakeups() <-chan struct{} { return m.wake }

// Step applies changes of the cluster's settings, and of the file after RequestReload. After an
// error, the old settings stay in effect.
func (m *Manager) Step(ctx context.Context) error {
	select {
	case m.updating <- struct{}{}:
		defer func() { <-m.updating }()
	case <-ctx.Done():
		return ctx.Err()
	}
	file := m.applied.Load().file
	if m.reloadWanted.Swap(false) {
		if next, ok := m.reloadFile(file); ok {
			m.pending = next
		}
	}
	force := m.pending != nil
	m.pending = cmp.Or(m.pending, file)
	if err := m.update(m.pending, force); err != nil {
		return job.Tolerate(err) // badRecord has a condition of its own
	}
	m.pending = nil
	return nil
}

// reloadFile reads the node's file again, and logs the outcome.
func (m *Manager) reloadFile(file *config.Config) (next *config.Config, ok bool) {
	next, needRestart, err := file.Reload()
	m.badFile.Store(err != nil)
	if err != nil {
		m.Log.Error("could not reload the configuration; the old one stays in effect", "err", err)
		return nil, false
	}
	m.Log.Info("reloaded the configuration")
	if len(needRestart) > 0 {
		m.Log.Warn("some changes in the file need systemctl restart altmail", "keys", strings.Join(needRestart, " "))
	}
	return next, true
}

// Report returns this node's part of member.NodeReport.
func (m *Manager) Report() member.Settings {
	s := m.applied.Load()
	return member.Settings{Version: s.record.Version, Overrides: s.overrides, Warnings: condition.ListTexts(s.warnings)}
}

// ListWarnings returns the lines of cluster status about settings that this node cannot apply.
func (m *Manager) ListWarnings() []condition.Condition {
	lines := slices.Concat(m.applied.Load().warnings, m.listAuditWarnings())
	if m.badRecord.Load() {
		lines = append(lines, condition.Unreadable.New("settings",
			"it cannot read the cluster's settings, and keeps the old ones; run there: altmail check"))
	}
	if m.badFile.Load() { // the reason may quote a secret from the file
		return append(lines, fileInvalid.New("",
			"it could not reload its file, and may not start again; run there: altmail config check && systemctl reload altmail"))
	}
	return lines
}

// Compare returns a line of cluster status for each setting on which the nodes disagree with
// each other, or with the value that was set for the cluster.
func (m *Manager) Compare(reports map[cluster.NodeID]member.NodeReport) (out []condition.Condition) {
	set := m.applied.Load().record.Values
	defaults := config.Default()
	for _, s := range config.ListSettings() {
		if !s.Shared {
			continue
		}
		want, isSet := set[s.Key]
		if want == "" {
			want = defaults.Get(s)
		}
		var deviating []string
		inEffect := map[string]bool{}
		for _, r := range reports {
			value, overridden := r.Settings.Overrides[s.Key]
			if !overridden {
				value = want
			}
			inEffect[value] = true
			if value != want {
				deviating = append(deviating, r.Name+" has "+describeValue(s, value))
			}
		}
		// Files that agree with each other may deviate from a mere default.
		if len(deviating) > 0 && (isSet || len(inEffect) > 1) {
			slices.Sort(deviating)
			out = append(out, settingDiffers.New(s.Key,
				"%s is %s in the cluster, but %s in its file; remove that line or list the key in intended_overrides, "+
					"then run systemctl reload altmail there", s.Key, describeValue(s, want), strings.Join(deviating, " and ")))
		}
	}
	return out
}
