// Package skipped keeps a retry of a skipped log entry from stopping the cluster again. It defers
// commands of that entry's kind (R26).
//
// altmail cluster skip notes the entry's kinds of command in a file of the stopped node. From its
// start, that node defers such commands. As soon as the cluster works, the node pauses erasure, records
// the skip in the audit log, adds the kinds to the cluster's setting, and removes the file.
package skipped

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cmd/altmail/server/settings"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
)

// Setting is the key of the setting that lists the deferred kinds of command.
const Setting = "store.deferred_commands"

// folder holds one file for each skipped entry. The file has the entry's name, and lists its kinds
// of command, one in a line.
const folder = "skipped"

// Note durably notes that an entry is about to be skipped.
func Note(dataDir, entry string, kinds []string) error {
	dir := filepath.Join(dataDir, folder)
	err := disk.MakeDir(disk.Private, dir)
	if err != nil {
		return err
	}
	path := filepath.Join(dir, entry)
	return disk.ReplaceFile(disk.Private, path, path+".tmp", []byte(strings.Join(kinds, "\n")+"\n"))
}

// Brake defers the commands that the notes and the setting name.
type Brake struct {
	dir      string
	settings *settings.Manager
	notes    map[string][]string // kinds by entry
	// published is set when the setting has taken the place of the notes.
	published atomic.Bool
}

// Open reads the notes of a data directory.
func Open(dataDir string, settings *settings.Manager) (*Brake, error) {
	b := &Brake{dir: filepath.Join(dataDir, folder), settings: settings, notes: map[string][]string{}}
	files, err := os.ReadDir(b.dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for _, file := range files {
		if filepath.Ext(file.Name()) != "" {
			continue // left by an interrupted Note
		}
		text, err := os.ReadFile(filepath.Join(b.dir, file.Name()))
		if err != nil {
			return nil, err
		}
		b.notes[file.Name()] = strings.Fields(string(text))
	}
	return b, nil
}

// listDeferred returns the kinds of command that this node does not propose.
func (b *Brake) listDeferred() []string {
	// The order matters: the setting is in effect before published is set.
	var kinds []string
	if !b.published.Load() {
		for _, noted := range b.notes {
			kinds = append(kinds, noted...)
		}
	}
	kinds = append(kinds, b.settings.Current().Store.DeferredCommands...)
	slices.Sort(kinds)
	return slices.Compact(kinds)
}

// AdmitCommand returns commit.ErrDeferred if an encoded command must not be proposed.
func (b *Brake) AdmitCommand(command []byte) error {
	deferred := b.listDeferred()
	if len(deferred) == 0 {
		return nil
	}
	kinds, err := commit.ListKinds(command)
	if err != nil {
		return err
	}
	for _, kind := range kinds {
		if slices.Contains(deferred, kind) {
			return commit.ErrDeferred
		}
	}
	return nil
}

// HasNotes reports whether this node knows of a skip that the cluster may not know of.
func (b *Brake) HasNotes() bool {
	return len(b.notes) > 0 && !b.published.Load()
}

// NewPublisher returns the step that pauses erasure, and moves the notes into the audit log and the
// setting. After a failure it continues where it was. If these very commands are deferred, the notes
// stay until the operator empties them. An empty note defers nothing, but still pauses erasure.
func (b *Brake) NewPublisher(pauseErasure func(context.Context) error, records *audit.Log, log *slog.Logger) job.Step {
	steps := []func(context.Context) error{pauseErasure}
	for entry, kinds := range b.notes {
		log.Warn("the operator has skipped a log entry; commands of its kind are deferred", "entry", entry, "kinds", kinds)
		event := audit.Event{
			Verb:    "cluster skip",
			Object:  "entry " + entry,
			Detail:  strings.Join(kinds, " "),
			Outcome: audit.Done,
		}
		steps = append(steps, func(ctx context.Context) error { return records.Write(ctx, event) })
	}
	steps = append(steps, b.extendSetting, b.removeNotes)
	return func(ctx context.Context) (job.Result, error) {
		for len(b.notes) > 0 && len(steps) > 0 {
			limited, cancel := context.WithTimeout(ctx, 10*time.Second)
			err := steps[0](limited)
			cancel()
			if errors.Is(err, commit.ErrDeferred) {
				return job.Result{}, job.Tolerate(err) // the notes have a condition of their own
			}
			if err != nil {
				return job.Result{}, err
			}
			steps = steps[1:]
		}
		return job.Result{}, nil
	}
}

func (b *Brake) extendSetting(ctx context.Context) error {
	_, err := b.settings.List(ctx, true)
	if err != nil {
		return err
	}
	kinds := b.listDeferred()
	if len(kinds) == 0 {
		return nil
	}
	_, err = b.settings.Change(ctx, map[string]string{Setting: strings.Join(kinds, ",")}, nil)
	if err != nil {
		return err
	}
	// This makes sure that the new value is in effect here.
	_, err = b.settings.List(ctx, true)
	return err
}

func (b *Brake) removeNotes(context.Context) error {
	b.published.Store(true)
	err := os.RemoveAll(b.dir)
	if err != nil {
		return err
	}
	return disk.SyncDir(disk.Private, filepath.Dir(b.dir))
}

// ListNodeWarnings returns a line for cluster status while this node has notes.
func (b *Brake) ListNodeWarnings() []condition.Condition {
	if !b.HasNotes() {
		return nil
	}
	return []condition.Condition{skipUnrecorded.New("",
		"it defers commands like a skipped log entry (%s) and could not record that in the cluster; "+
			"when all nodes run a corrected version, run truncate -s 0 %s/* and systemctl restart altmail", strings.Join(b.listDeferred(), ", "), b.dir)}
}

// ListWarnings returns a line for cluster status while the setting defers commands.
func (b *Brake) ListWarnings() []condition.Condition {
	kinds := b.settings.Current().Store.DeferredCommands
	if len(kinds) == 0 {
		return nil
	}
	return []condition.Condition{commandsDeferred.New("",
		"commands like a skipped log entry are deferred (%s); when all nodes run a corrected version, run altmail config unset %s",
		strings.Join(kinds, ", "), Setting)}
}
