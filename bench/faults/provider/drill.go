package provider

import (
	"encoding/json"
	"fmt"
)

// drillBackup pulls a snapshot, and checks that a drill reads the mail of every account in it.
func (r *run) drillBackup(*account) error {
	err := r.pullBackup(nil)
	if err != nil {
		return err
	}
	return r.drillNewest()
}

// pruneBackup pulls a snapshot, removes the older ones, and checks that it is still complete.
func (r *run) pruneBackup(*account) error {
	err := r.pullBackup(nil)
	if err != nil {
		return err
	}
	maxUnused := pickOne(r, []string{"0", "5%", "50%"})
	r.noteStep("at most %s unused", maxUnused)
	for range 2 { // the second prune removes the packs that the first has replaced
		result, err := r.cluster.Run(r.ctx, "", "backup", "prune", "--repo", r.findRepository(),
			"--keep-daily", "1", "--max-unused", maxUnused)
		if err != nil {
			return err
		}
		err = expectCode(result, 0)
		if err != nil {
			return err
		}
	}
	b := &r.backups
	b.snapshots = b.snapshots[len(b.snapshots)-1:]
	b.moments = nil
	b.incomplete = nil
	return r.drillNewest()
}

// drillNewest checks that a drill of the newest snapshot reads all mail of the model.
func (r *run) drillNewest() error {
	result, err := r.cluster.Run(r.ctx, "", "backup", "drill", "--repo", r.findRepository(),
		"--identity", r.backups.identity, "--temp-dir", r.Dir, "--json")
	if err != nil {
		return err
	}
	err = expectCode(result, 0)
	if err != nil {
		return err
	}
	var read struct {
		Messages       int `json:"messages"`
		LockedMessages int `json:"locked_messages"`
	}
	err = json.Unmarshal([]byte(result.Stdout), &read)
	if err != nil {
		return fmt.Errorf("the result of the drill: %w", err)
	}
	// The model lacks the notices, so the drill may read more.
	if want := r.countCertainMail(); read.Messages+read.LockedMessages < want {
		return fmt.Errorf("the drill found %d messages and %d locked ones, want at least %d in all",
			read.Messages, read.LockedMessages, want)
	}
	return nil
}

// countCertainMail returns the number of messages that the open accounts certainly have in their folders.
func (m *model) countCertainMail() int {
	count := 0
	for _, a := range m.listLiving() {
		for _, message := range a.mail {
			if a.closedBy == "" && !message.unsure && message.deleted.IsZero() {
				count++
			}
		}
	}
	return count
}
