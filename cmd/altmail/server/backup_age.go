package server

import (
	"context"
	"fmt"
	"time"

	"altmail.se/altmail/mailstore/backup/grant"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// beginBackupPeriod stores the time from which a cluster without any backup counts.
func (n *Node) beginBackupPeriod(ctx context.Context) {
	for {
		p, err := lookup.ReadRecord[grant.Pulls](n.lookup, grant.PullsRecord)
		if p.Since != 0 {
			return
		}
		if err == nil && n.leadsDirectory() {
			err = commit.ChangeRecord(ctx, n.commit, grant.PullsRecord, func(p *grant.Pulls) error {
				if p.Since == 0 {
					p.Since = n.clusterTime().Unix()
				}
				return nil
			})
		}
		if err != nil && ctx.Err() == nil {
			n.log.Info("could not begin to watch the age of backups; will try again", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
	}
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

func (n *Node) backupWarnings() []string {
	limit := time.Duration(n.currentConfig().Provider.BackupWithin)
	if age, err := n.readBackupAge(); err != nil {
		return []string{"the time of the last backup cannot be read; run: altmail check"}
	} else if limit > 0 && age > limit {
		return []string{fmt.Sprintf("no backup has been pulled for %s; run systemctl start altmail-backup on the backup host. "+
			"altmail backup grants shows the last pulls, and docs/backup.md the setup", formatAge(age))}
	}
	return nil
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
