package source

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// The conditions of cluster status that this package detects.
var (
	backupOverdue = condition.Define(condition.Kind{
		Code:     "backup_overdue",
		Severity: condition.Warning,
		Meaning:  "No backup has been pulled within `provider.backup_within`.",
		Remedy:   "Run `systemctl start altmail-backup` on the backup host.",
	})
)

// PullLog records the complete backups of the whole cluster. All fields are required.
type PullLog struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Groups cluster.Groups
	Log    *slog.Logger
}

// BeginPeriod is a step that repeats until the cluster has stored the time from which it counts
// as being without any backup. The leader of the directory stores it.
func (l *PullLog) BeginPeriod(ctx context.Context) (job.Result, error) {
	begun, err := l.tryBeginPeriod(ctx)
	if err != nil || begun {
		return job.Result{}, err
	}
	return job.Result{Next: time.Second}, nil
}

func (l *PullLog) tryBeginPeriod(ctx context.Context) (begun bool, err error) {
	pulls, err := lookup.ReadRecord[grant.Pulls](l.Lookup, grant.PullsRecord)
	if err != nil {
		return false, err
	}
	if pulls.Since != 0 {
		return true, nil
	}
	if !cluster.LeadsDirectory(l.Groups) {
		return false, nil
	}
	err = commit.ChangeRecord(ctx, l.Commit, grant.PullsRecord, func(p *grant.Pulls) error {
		if p.Since == 0 {
			p.Since = l.Groups.ClusterTime().Unix()
		}
		return nil
	})
	return err == nil, err
}

// notePull records a complete backup for the whole cluster.
func (l *PullLog) notePull(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	err := commit.ChangeRecord(ctx, l.Commit, grant.PullsRecord, func(p *grant.Pulls) error {
		p.Note(name, l.Groups.ClusterTime())
		return nil
	})
	if err != nil {
		l.Log.Warn("could not save the time of a backup; cluster status may warn of its absence", "grant", name, "err", err)
	}
}

// ReadAge returns the time since the last complete backup. Without one, it is counted from the
// beginning of the period.
func (l *PullLog) ReadAge() (age time.Duration, isPulled bool, err error) {
	p, err := lookup.ReadRecord[grant.Pulls](l.Lookup, grant.PullsRecord)
	return p.Age(l.Groups.ClusterTime()), len(p.Last) > 0, err
}

// ListAgeWarnings returns a line of cluster status if the result of ReadAge exceeds a limit. A limit
// of 0 is none.
func ListAgeWarnings(age, limit time.Duration) []condition.Condition {
	if limit <= 0 || age <= limit {
		return nil
	}
	return []condition.Condition{backupOverdue.New("",
		"no backup has been pulled for %s; run systemctl start altmail-backup on the backup host. "+
			"altmail backup grant list shows the last pulls, and docs/backup.md the setup", formatAge(age))}
}

func formatAge(age time.Duration) string {
	if age < 2*time.Hour {
		return age.Round(time.Second).String()
	}
	return fmt.Sprintf("%.0f hours", age.Hours())
}
