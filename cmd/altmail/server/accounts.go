package server

import (
	"context"
	"encoding/hex"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/alert"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// connectAccountRules gives the rules for accounts their settings and clock.
func (n *Node) connectAccountRules() {
	s := n.provision
	s.Relay = n.relayNotice
	s.ListRedirects = func(ctx context.Context, a *lookup.Account, notice *commit.Message) ([]string, error) {
		return n.sender.sieve.ListNoticeRedirects(ctx, a, notice, n.clock.now())
	}
	s.Alert = func(ctx context.Context, op cluster.OpID, contact, subject, text string) error {
		return n.queueAlert(ctx, contact, &alert.Mail{ID: hex.EncodeToString(op[:]), Date: n.clock.now().Unix(), Subject: subject, Body: text})
	}
	s.SyncPolicy = n.settings.Sync
	s.Policy = func() provision.Policy {
		c := n.currentConfig()
		a := c.Accounts
		return provision.Policy{
			DefaultPlan: a.DefaultPlan, DefaultQuota: uint64(c.Limits.DefaultQuota), Aliases: a.Aliases, AliasDomains: a.AliasDomains,
			Reserved: a.Reserved, Hold: time.Duration(a.Hold), UndoClose: time.Duration(a.UndoClose), Contact: c.Provider.Contact,
			Schedule: provision.Schedule{
				RemindBefore: time.Duration(a.RemindBefore), ReadOnlyAfter: time.Duration(a.ReadOnlyAfter),
				DeferAfter: time.Duration(a.DeferAfter), CloseAfter: time.Duration(a.CloseAfter),
			},
		}
	}
	s.Clock = func() (time.Time, string) {
		// A clock that is behind would shorten the waits that begin now.
		now := max(n.clusterTime().UnixMilli(), int64(n.lookup.Time(cluster.Directory)))
		return time.UnixMilli(now), n.local.Identity().Cluster
	}
	s.WallClock = n.clock.now
	n.onDirectory = append(n.onDirectory, s.NoteChange)
}

// maySweepAccounts reports whether this node takes the automatic steps of accounts. After a skipped
// log entry, no step may overtake the pause of erasure (H25).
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
	e := mailstore.Envelope{From: from, Report: true, Forwarded: a.Address(), EightBit: facts.EightBit, UTF8: facts.UTF8}
	for _, address := range to {
		e.To = append(e.To, mailstore.Addressee{Address: address})
	}
	out := n.sender.runner.Outgoing(a.ID(), e)
	out.Cause, out.Note = commit.CauseWarning, "as a warning of the provider"
	_, _, err = n.commit.Send(ctx, op, &m, out, nil)
	return err
}
