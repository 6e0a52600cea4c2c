package server

import (
	"context"
	"net"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/transport"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/backup/source"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/state/directory"
)

// newBackup creates the server that provides backups to grant holders.
func (n *Node) newBackup(id member.Identity, dir *directory.Machine) *source.Server {
	return source.New(source.Config{
		Cluster: id.Cluster,
		Node:    id.Node,
		Name:    id.Name,
		CACert:  id.CA,
		Ring:    n.ring,
		Groups:  n.node,
		Bodies:  n.offload,
		Machine: func(g cluster.GroupID) (source.Machine, bool) {
			if g == cluster.Directory {
				return dir, true
			}
			m, ok := n.states.Mail(g)
			return m, ok
		},
		FindBody: n.states.FindBody,
		Entries:  n.node.Entries,
		Members: func() wire.Members {
			return locateMembers(n.local.Identity().Peers, n.currentConfig().Provider.Host())
		},
		Directory: dir,
		Log:       n.log,
		Pulls:     n.pulls,
		Audit: func(ctx context.Context, name string, begins bool) error {
			e := audit.Event{Who: audit.Who{Grant: name}, Verb: "backup pull"}
			if begins {
				return n.audit.Limited(ctx, e)
			}
			return n.audit.Once(ctx, e)
		},
	})
}

// backupGuest admits backup clients on the cluster port.
func (n *Node) backupGuest() *transport.Guest {
	return &transport.Guest{
		Proto: wire.Proto,
		Admit: func(spki []byte) error { return n.backup.Admit(spki) },
		Serve: func(ctx context.Context, c net.Conn, spki []byte) { n.backup.Serve(ctx, c, spki) },
	}
}

// locateMembers returns the addresses at which a backup host finds the nodes. mailHost may be empty.
func locateMembers(nodes []member.Node, mailHost string) (m wire.Members) {
	for _, node := range nodes {
		m.Nodes = append(m.Nodes, node.Address)
		if _, port, err := net.SplitHostPort(node.Address); err == nil && mailHost != "" {
			m.MailHost = append(m.MailHost, net.JoinHostPort(mailHost, port))
		}
	}
	slices.Sort(m.MailHost)
	m.MailHost = slices.Compact(m.MailHost)
	return m
}

// describeBackups returns the part of cluster status about the last backup.
func (n *Node) describeBackups() admin.Overview {
	age, isPulled, err := n.pulls.ReadAge()
	if err != nil {
		return admin.Overview{Conditions: []condition.Condition{condition.Unreadable.New("backup",
			"the time of the last backup cannot be read; run: altmail check")}}
	}
	return admin.Overview{
		Backup:     &adminpb.BackupSummary{Pulled: isPulled, AgeSeconds: uint32(age.Seconds())},
		Conditions: source.ListAgeWarnings(age, time.Duration(n.currentConfig().Provider.BackupWithin)),
	}
}
