package server

import (
	"context"
	"encoding/hex"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/alert"
	"altmail.se/altmail/frontend/billing"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/export"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/frontend/provision/access"
	"altmail.se/altmail/frontend/sweep"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// rules has the rules for accounts and domains, which the admin API and the user's page apply.
type rules struct {
	provision *provision.Rules
	domains   *domain.Service
	dnsCheck  *domain.Monitor
	access    *access.Service
	billing   *billing.Service
	exporter  *export.Exporter
	sweeper   *sweep.Sweeper
	recorder  *access.Recorder // of logins
}

// createRules creates the rules for domains, accounts and logins.
func (n *Node) createRules() error {
	n.domains = &domain.Service{
		Lookup:       n.lookup,
		Commit:       n.commit,
		NewDKIM:      n.newDKIMPair,
		Resolver:     n.freshResolver,
		Log:          n.log,
		Provider:     n.describeProvider,
		Certificates: n.acme.DescribeForDNS,
		StolenEpoch:  n.findStolenEpoch,
		Members:      n.listPublicMembers,
		DNS:          n.readDNSSettings,
	}
	n.dnsCheck = &domain.Monitor{Service: n.domains, Leads: n.leadsDirectory}
	n.provision = provision.New(provision.Config{
		Lookup:        n.lookup,
		Commit:        n.commit,
		Clients:       n.clients,
		Domains:       n.domains,
		Log:           n.log,
		Audit:         n.audit,
		Trace:         n.trace,
		Relay:         n.relayNotice,
		ListRedirects: n.listNoticeRedirects,
		Alert:         n.alertContact,
		Policy:        n.readAccountPolicy,
		SyncPolicy:    n.settings.Sync,
		Clock:         n.readAccountClock,
		WallClock:     n.clock.now,
		FindPage:      n.findPageURL,
	})
	n.exporter = export.New(n.provision, n.imap.Fair)
	n.sweeper = sweep.New(n.provision)
	n.access = access.New(n.provision, n.auth, n.clusterTime)
	n.exporter.ExportAccess = n.access.DescribeAccess
	n.billing = billing.New(n.provision, n.clock.now)
	n.exporter.ExportPayments = billing.DescribeLedger
	n.sweeper.SweepPayments = n.billing.SweepItems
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

func (n *Node) listNoticeRedirects(ctx context.Context, a *lookup.Account, notice *commit.Message) ([]string, error) {
	return n.sender.sieve.ListNoticeRedirects(ctx, a, notice, n.clock.now())
}

func (n *Node) alertContact(ctx context.Context, op cluster.OpID, contact, subject, text string) error {
	mail := &alert.Mail{ID: hex.EncodeToString(op[:]), Date: n.clock.now().Unix(), Subject: subject, Body: text}
	return n.queueAlert(ctx, contact, mail)
}

func (n *Node) readAccountPolicy() provision.Policy {
	c := n.currentConfig()
	a := c.Accounts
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
		Provider:     c.Provider.DescribeBrand(),
		Schedule: provision.Schedule{
			RemindBefore:  time.Duration(a.RemindBefore),
			ReadOnlyAfter: time.Duration(a.ReadOnlyAfter),
			DeferAfter:    time.Duration(a.DeferAfter),
			CloseAfter:    time.Duration(a.CloseAfter),
		},
	}
}

// readAccountClock returns the time for the steps of accounts, and the cluster's incarnation.
func (n *Node) readAccountClock() (time.Time, string) {
	// A clock that is behind would shorten the waits that begin now.
	now := max(n.clusterTime().UnixMilli(), int64(n.lookup.Time(cluster.Directory)))
	return time.UnixMilli(now), n.local.Identity().Cluster
}

// maySweepAccounts reports whether this node takes the automatic steps of accounts. After a skipped
// log entry, no step may overtake the pause of erasure, which stops all automatic steps (H25).
func (n *Node) maySweepAccounts() bool {
	return n.leadsDirectory() && !n.brake.HasNotes()
}

// relayNotice queues a warning for an account's targets. The default postmaster is its sender, but it
// counts against the account and waits in its queue, so that it delays nobody else.
func (n *Node) relayNotice(ctx context.Context, op cluster.OpID, a *lookup.Account, raw []byte, to []string) error {
	from, err := n.reportFrom()
	if err != nil {
		return err
	}
	facts := sign.Inspect(raw)
	fields, err := n.sender.keys.Sign(facts.Domain, raw)
	if err != nil {
		return err
	}
	m, err := ingest.Message(slices.Concat(fields, raw))
	if err != nil {
		return err
	}
	e := mailstore.Envelope{
		From:      from,
		Report:    true,
		Forwarded: a.Address(),
		EightBit:  facts.EightBit,
		UTF8:      facts.UTF8,
	}
	for _, address := range to {
		e.To = append(e.To, mailstore.Addressee{Address: address})
	}
	out := n.sender.runner.Outgoing(a.ID(), e)
	out.Cause = commit.CauseWarning
	out.Note = "as a warning of the provider"
	_, _, err = n.commit.Send(ctx, op, &m, out, nil)
	return err
}
