package server

import (
	"context"
	"encoding/hex"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/alert"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/publish"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/export"
	"altmail.se/altmail/frontend/provider/importjob"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/sweep"
)

// rules has the rules for accounts and domains, which the admin API and the user's page apply.
type rules struct {
	provision *provision.Rules
	courier   *alert.Courier
	domains   *domain.Service
	dnsCheck  *domain.Monitor
	publisher *publish.Publisher
	access    *access.Service
	billing   *billing.Service
	exporter  *export.Exporter
	sweeper   *sweep.Sweeper
	imports   *importjob.Runner
	recorder  *access.Recorder // of logins
}

// createDomains creates the rules for domains. The certificates and the publisher add themselves.
func (n *Node) createDomains() error {
	n.domains = &domain.Service{
		Lookup:      n.lookup,
		Commit:      n.commit,
		NewDKIM:     n.newDKIMPair,
		Resolver:    n.freshResolver,
		Log:         n.log,
		Provider:    n.describeProvider,
		StolenEpoch: n.newMemberStore().FindStolenEpoch,
		Members:     n.listPublicMembers,
		DNS:         n.readDNSSettings,
	}
	return nil
}

// createRules creates the rules for accounts and logins.
func (n *Node) createRules() error {
	n.dnsCheck = &domain.Monitor{Service: n.domains}
	n.courier = &alert.Courier{
		Lookup:  n.lookup,
		Commit:  n.commit,
		Domains: n.domains,
		Keys:    n.sender.keys,
		Queue:   n.sender.runner,
		Host:    n.cfg.Host(),
		Log:     n.log,
	}
	n.settings.Courier = n.courier
	n.provision = provision.New(provision.Config{
		Lookup:  n.lookup,
		Commit:  n.commit,
		Clients: n.clients,
		Domains: n.domains,
		Log:     n.log,
		Audit:   n.audit,
		Trace:   n.trace,
		Sieve:   n.sender.sieve,
		Keys:    n.sender.keys,
		Queue:   n.sender.runner,
		Settings: provision.Settings{
			Policy:     n.readAccountPolicy,
			SyncPolicy: n.settings.Sync,
			Clock:      n.readAccountClock,
			WallClock:  n.clock.now,
		},
	})
	n.provision.Notifier.Alert = n.alertContact
	n.access = access.New(n.provision, n.auth)
	n.billing = billing.New(n.provision, n.clock.now)
	n.exporter = export.New(n.provision, n.access, n.conns.Fair)
	n.sweeper = sweep.New(n.provision, n.billing)
	n.imports = n.newImportRunner()
	n.commit.OnGrant = n.access.AnnounceGrants
	n.commit.OnMail = n.access.ReleaseNotice

	var err error
	n.recorder, err = n.access.NewRecorder()
	if err != nil {
		return err
	}
	n.loginCounts.Record = n.recorder.RecordLogin
	return nil
}

func (n *Node) alertContact(ctx context.Context, op cluster.OpID, contact, subject, text string) error {
	mail := &alert.Mail{ID: hex.EncodeToString(op[:]), Date: n.clock.now().Unix(), Subject: subject, Body: text}
	return n.courier.QueueMail(ctx, contact, mail)
}

func (n *Node) readAccountPolicy() provision.Policy {
	c := n.currentConfig()
	a := c.Accounts
	page, pageErr := n.findPageURL()
	return provision.Policy{
		DefaultPlan:  a.DefaultPlan,
		DefaultQuota: uint64(c.Limits.DefaultQuota),
		SignUp:       a.SignUp,
		Aliases:      a.Aliases,
		AliasDomains: a.AliasDomains,
		Reserved:     a.Reserved,
		Reservation:  time.Duration(a.Reservation),
		UndoClose:    time.Duration(a.UndoClose),
		Contact:      c.Provider.Contact,
		RelayUser:    c.Outbound.SmarthostUser,
		Provider:     c.Provider.DescribeBrand(),
		Page:         page,
		PageErr:      pageErr,
		Schedule: provision.Schedule{
			RemindBefore:  time.Duration(a.RemindBefore),
			ReadOnlyAfter: time.Duration(a.ReadOnlyAfter),
			DeferAfter:    time.Duration(a.DeferAfter),
			CloseAfter:    time.Duration(a.CloseAfter),
		},
		ImportsPerDay: a.ImportsPerDay,
	}
}

// readAccountClock returns the time for the steps of accounts, and the cluster's incarnation.
func (n *Node) readAccountClock() (time.Time, string) {
	// A clock that is behind would shorten the waits that begin now.
	now := max(n.node.ClusterTime().UnixMilli(), int64(n.lookup.Time(cluster.Directory)))
	return time.UnixMilli(now), n.local.Identity().Cluster
}

// maySweepAccounts reports whether this node takes the automatic steps of accounts. After a skipped
// log entry, no step may overtake the pause of erasure, which stops all automatic steps (H25).
func (n *Node) maySweepAccounts() bool {
	return n.leadsDirectory() && !n.brake.HasNotes()
}
