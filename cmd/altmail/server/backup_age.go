package server

import (
	"context"
	"fmt"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// beginBackupPeriod is a step that repeats until the cluster has stored the time from which it counts
// as being without any backup. The leader of the directory stores it.
func (n *Node) beginBackupPeriod(ctx context.Context) (job.Result, error) {
	begun, err := n.tryBeginBackupPeriod(ctx)
	if err != nil || begun {
		return job.Result{}, err
	}
	return job.Result{Next: time.Second}, nil
}

func (n *Node) tryBeginBackupPeriod(ctx context.Context) (begun bool, err error) {
	pulls, err := lookup.ReadRecord[grant.Pulls](n.lookup, grant.PullsRecord)
	if err != nil {
		return false, err
	}
	if pulls.Since != 0 {
		return true, nil
	}
	if !n.leadsDirectory() {
		return false, nil
	}
	err = commit.ChangeRecord(ctx, n.commit, grant.PullsRecord, func(p *grant.Pulls) error {
		if p.Since == 0 {
			p.Since = n.clusterTime().Unix()
		}
		return nil
	})
	return err == nil, err
}

// notePull records a complete backup for the whole cluster.
func (n *Node) notePull(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	err := commit.ChangeRecord(ctx, n.commit, grant.PullsRecord, func(p *grant.Pulls) error {
		p.Note(name, n.clusterTime())
		return nil
	})
	if err != nil {
		n.log.Warn("could not save the time of a backup; cluster status may warn of its absence", "grant", name, "err", err)
	}
}

func (n *Node) readBackupAge() (time.Duration, error) {
	p, err := lookup.ReadRecord[grant.Pulls](n.lookup, grant.PullsRecord)
	return p.Age(n.clusterTime()), err
}

// describeBackups returns the last backup for cluster status, or nil if that is unknown, and a warning
// if one is due.
func (n *Node) describeBackups() (*adminpb.BackupSummary, []condition.Condition) {
	pulls, err := lookup.ReadRecord[grant.Pulls](n.lookup, grant.PullsRecord)
	if err != nil {
		return nil, []condition.Condition{condition.Unreadable.New("backup",
			"the time of the last backup cannot be read; run: altmail check")}
	}
	age := pulls.Age(n.clusterTime())
	summary := &adminpb.BackupSummary{Pulled: len(pulls.Last) > 0, AgeSeconds: uint32(age.Seconds())}
	limit := time.Duration(n.currentConfig().Provider.BackupWithin)
	if limit <= 0 || age <= limit {
		return summary, nil
	}
	return summary, []condition.Condition{backupOverdue.New("",
		"no backup has been pulled for %s; run systemctl start altmail-backup on the backup host. "+
			"altmail backup grant list shows the last pulls, and docs/backup.md the setup", formatAge(age))}
}

func formatAge(age time.Duration) string {
	if age < 2*time.Hour {
		return age.Round(time.Second).String()
	}
	return fmt.Sprintf("%.0f hours", age.Hours())
}

// operatorMetrics reports the numbers behind the warnings about backups and DNS.
func (n *Node) operatorMetrics(gauge gaugeFunc) {
	if age, err := n.readBackupAge(); err == nil {
		gauge("altmail_backup_age_seconds", "Time since the last complete backup from any node, or since the cluster began to record backups.", age.Seconds())
	}
	gauge("altmail_backup_within_seconds", "Limit for that age (provider.backup_within); 0 is none.", time.Duration(n.currentConfig().Provider.BackupWithin).Seconds())
	if domains, err := n.domains.ListWrongDomains(); err == nil {
		gauge("altmail_dns_wrong_domains", "Domains with missing or wrong DNS records.", float64(len(domains)))
	}
}
